"""The claim: how a pump gets its next jobs.

A *level* is the scheduled jobs of one queue and priority. A *subqueue* is the jobs of a level that
have one share and one limit key. Jobs with neither are *plain*, and all others are *keyed*.

1. **Survey.** One statement finds the levels that have due jobs, with a few index lookups each. The
   claim visits them in order, so priorities hold for any number of keys. A level with only plain
   jobs is first in, first out, and needs nothing more.
2. **Discover.** For a level with keyed jobs, the pump keeps a *backlog*: the subqueues that have
   due jobs. It adds the ones that have become due since its last claim, and rescans now and then.
3. **Plan.** The claim reads the first jobs and the limits of the subqueues whose turn is next. A
   subqueue with a full key is set aside behind that key, and costs nothing until the key opens.
4. **Lock and lease.** The claim locks the keys of its plan, counts their running jobs again, leases
   what still fits, and charges the rates, all in one transaction. Only this step enforces limits.
   The backlog merely says where to look, and a new pump rebuilds it from the jobs.
5. **Reserve.** Jobs that other queues or other keys would starve reserve a key's next slot.

``core.claim`` makes these decisions, and this package runs its SQL: start with ``tables``. While a
pump finds only plain jobs, it skips the survey: see ``fast_path``. For paused job types, see
``paused_types``.

Why the backlog is in memory: reading jobs by due time alone passes a full key's backlog in each
claim, and reading them by key alone visits keys that have nothing due. Marking blocked jobs in
their rows costs an update per job. A shared table of subqueues makes enqueues wait for each other.
"""
