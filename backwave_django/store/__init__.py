"""The storage contract over Django: PostgreSQL, MySQL, MariaDB and SQLite.

- Session: one connection, together with what the store remembers between calls. Its executor runs
  the SQL statements.
- Fence: the rule that a pump can write an outcome or a checkpoint only while its lease row exists.
- Lane, subqueue: the scheduled jobs with one queue, priority, limit key and share: one index range.
- Survey: a claim's search for the lanes that have jobs.
- Floor: the last job that a pump claimed in a lane. The pump's next claim starts there.
- Cursor: where the next call continues. For a claim, that is after a limit key or a share. For a
  schedule, it is after a scheduled time.
- Short: a claim that looked everywhere, and found fewer jobs than it wanted.
- Withheld: a due job that a claim skipped, because of a limit or a lock.
- Cap: the concurrency limit and the rate limit of a queue or a limit key.
- Reservation: the next place of a limit key, kept for jobs that would otherwise starve.
- Family: the jobs with several limit keys that have their first keys in common. A family is a crowd
  while these keys are full, and it has too many lanes for one survey.
- Bucket: the stored state of a rate limit. Each start takes one token, and the bucket refills.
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
