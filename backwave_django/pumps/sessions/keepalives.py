"""How long the connections of a pump's process wait during a network outage.

By default, TCP gives a connection up after 15 min, and never if it is only waiting for data.
"""

from django.db import connections

from backwave_django.store.backends import behind


def limit_waits() -> None:
    """Give all connections of this process timeouts, where the project sets none.

    This includes the connections of threads that job functions start, and of Django's pool.
    """
    for alias in connections:
        wrapper = connections[alias]
        if database := behind(wrapper):
            for name, value in database.timeouts.items():
                wrapper.settings_dict["OPTIONS"].setdefault(name, value)
