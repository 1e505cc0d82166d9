"""What the monitor says about jobs."""
