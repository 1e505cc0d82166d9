"""The storage contract over Django: PostgreSQL, MySQL, MariaDB and SQLite.

- Session: one connection, together with what the store remembers between calls. Its executor runs
  the SQL statements.
- Fence: the rule that a pump can write an outcome or a checkpoint only while its lease row exists.
- Cursor: the scheduled time after which the next call for a schedule continues.
- Short: a claim that looked everywhere, and found fewer jobs than it wanted.
- Withheld: a due job that a claim skipped, because of a limit or a lock.
- Cap: the concurrency limit and the rate limit of a queue or a limit key.
- Registry: the table of pumps.
- Audit: to write an entry in the operator log.
- Stepwise: the form of a statement for MySQL, which often needs several statements instead of one.
"""

from backwave_django.store.opening import (
    PumpStore,
    default_store,
    load_database,
    open_pump_store,
    with_observers,
)

__all__ = ["PumpStore", "default_store", "load_database", "open_pump_store", "with_observers"]
