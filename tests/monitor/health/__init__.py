"""What the monitor says about the whole system."""
