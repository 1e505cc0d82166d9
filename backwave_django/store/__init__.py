"""The storage contract over Django: PostgreSQL, MySQL, MariaDB and SQLite."""

from backwave_django.store.opening import (
    PumpStore,
    default_store,
    load_database,
    open_pump_store,
    with_observers,
)

__all__ = ["PumpStore", "default_store", "load_database", "open_pump_store", "with_observers"]
