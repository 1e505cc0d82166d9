"""The purge, which deletes rows that are past their retention. Start with ``sweep``.

An old job passes through these modules:

1. ``targets`` finds that its state, queue and type have jobs to purge.
2. ``candidates`` chooses it, once its children and its workflow have ended.
3. ``needed_jobs`` checks that no job which may still run would miss it.
4. ``jobs`` deletes it, or else keeps it for another day.

``snoozes`` deletes the old attempts of unfinished jobs. ``records`` and ``limit_state`` delete the
rows that belong to no job.
"""
