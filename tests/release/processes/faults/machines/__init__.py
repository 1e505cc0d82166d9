"""Faults of processes and their machines."""
