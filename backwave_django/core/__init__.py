"""Every decision of the system, free of I/O, threads, clocks, randomness and frameworks.

``docs/glossary.md`` defines the terms that users see. This package adds these:

- Edge: a dependency, by which a child job waits for a parent. It is open until the parent ends.
- Settle: to close the edges of an ended parent, and schedule or cancel its children. Parents that
  are left for a later sweep wait in the ``SettleQueue`` table.
- Gather: one call of ``ctx.gather``. The job that makes it is the *gatherer* of its parts.
- Marked: a job or a schedule that has ``even_if_closed``, and so runs although its owner is closed.
"""
