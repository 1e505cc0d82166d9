"""Measurements for people to read, which assert no thresholds except in the soak."""
