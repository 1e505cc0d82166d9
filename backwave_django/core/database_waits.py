"""How long a pump waits for the database."""

from datetime import timedelta


def max_database_wait(lease_duration: timedelta) -> timedelta:
    """Return how long a pump waits for the database before it gives up on a call."""
    return lease_duration / 6
