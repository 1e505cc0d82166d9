"""Every decision of the system, free of I/O, threads, clocks, randomness and frameworks.

The code uses these words about jobs, besides those in ``docs/glossary.md``. The packages ``pumps``
and ``store`` explain their own.

- Live, terminal: a job that is unfinished, and one that has ended. A live pump is running.
- Edge: the stored fact that one job, the child or dependent, waits for a parent. Its mode says
  whether the parent must succeed. An edge is open until its parent ends, and is then settled.
- Settle queue: a table of parents whose edges a later sweep must settle.
- Member: a job of a workflow.
- Setbacks: a job's used attempts (``spent``), and its losses and crashes in a row.
- Position: the saved place from which a long job continues.
- Mark: a saved fact that a replay needs besides the results of steps, such as a step's exception.
- Unroutable: a pump could not run the job's type, version or arguments.
- Lapsed: the lease ended without a report, so the attempt was lost.
- Refile: to give a stored job the limit key that its job type has got since the enqueue.
- Tick: one scheduled time of a schedule. To mint a tick is to enqueue its job.
"""
