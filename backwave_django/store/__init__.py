"""The storage contract over Django: PostgreSQL, MySQL, MariaDB and SQLite.

``store.py`` lists the operations. Three terms recur in them:

- Session: one connection, together with what the store remembers between calls. Its executor runs
  the SQL statements.
- Fence: the rule that a pump can write an outcome or a checkpoint only while its lease row exists.
- Stepwise: the form of a statement for MySQL, which often needs several statements instead of one.
"""

from backwave_django.store.opening import (
    PumpStore,
    default_store,
    load_database_backend,
    open_pump_store,
    with_declarations,
)

__all__ = [
    "PumpStore",
    "default_store",
    "load_database_backend",
    "open_pump_store",
    "with_declarations",
]
