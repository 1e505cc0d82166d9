"""The steps of durable functions: chunks, waits, and their order in async jobs.

``checkpoints``, ``calls`` and ``remembered_calls`` are loaded with this package. The first two stay
outside it, because outcomes and saved steps name their exceptions by these paths.
"""
