"""The end of a job, and all that follows from it.

A job that has a lease ends in a report. For speed, ``store.report`` writes that end itself. Every
other job ends through ``finish.finish_jobs``, because it was cancelled, has passed its deadline,
has lost its lease, or has turned out to be a duplicate. The same three things follow each end:

1. An outcome is added to the job's history; see ``history``.
2. Its observers are enqueued, and Sentry is told; see ``follow_ups``. Anything else that must be
   committed together with the end belongs there too.
3. Its children stop waiting for it; see ``settling``. That may be left to the ``sweep``.

To end a job from outside this package, call ``settling.end_jobs`` or ``settling.cancel_jobs``,
which do all of this.
"""
