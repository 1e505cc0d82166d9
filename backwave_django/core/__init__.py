"""Every decision of the system, free of I/O, threads, clocks, randomness and frameworks.

``docs/glossary.md`` defines the terms that users see. This package adds two:

- Edge: a dependency, by which a child job waits for a parent. It is open until the parent ends.
- Settle: to close the edges of an ended parent, and schedule or cancel its children. Parents that
  are left for a later sweep wait in the ``SettleQueue`` table.
"""
