"""How long the connections of a pump's process wait during a network outage.

By default a connection waits for a quarter of an hour until it is given up, and one that only
listens waits forever.
"""

from __future__ import annotations

from typing import Final

from django.db import connections

#: For libpq. Nothing here limits how long a statement takes: a server that works on it answers.
TIMEOUTS: Final = {
    "connect_timeout": 10,
    "keepalives": 1,
    "keepalives_idle": 30,
    "keepalives_interval": 10,
    "keepalives_count": 3,
    "tcp_user_timeout": 30_000,
}


def limit_waits() -> None:
    """Give all PostgreSQL connections of this process timeouts, where the project sets none.

    Also those of threads that job functions start, and of Django's pool.
    """
    for alias in connections:
        wrapper = connections[alias]
        if wrapper.vendor == "postgresql":
            for name, value in TIMEOUTS.items():
                wrapper.settings_dict["OPTIONS"].setdefault(name, value)
