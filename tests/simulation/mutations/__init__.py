"""Deliberate bugs for mutation testing. The simulation must find each of them."""
