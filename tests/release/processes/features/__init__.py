"""Each feature that needs real processes."""
