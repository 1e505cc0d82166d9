"""How long the connections of a pump's process wait during a network outage.

By default a connection waits for a quarter of an hour until it is given up, and one that only
listens waits forever.
"""

from __future__ import annotations

from django.db import connections

from backwave_django.store.backends import behind


def limit_waits() -> None:
    """Give all connections of this process timeouts, where the project sets none.

    Also those of threads that job functions start, and of Django's pool.
    """
    for alias in connections:
        wrapper = connections[alias]
        if database := behind(wrapper):
            for name, value in database.timeouts.items():
                wrapper.settings_dict["OPTIONS"].setdefault(name, value)
