"""The steps of durable functions: chunks, waits, and their order in async jobs.

``checkpoints`` and ``calls`` are loaded with this package. They stay outside it, because outcomes
and saved steps name their exceptions by these paths.
"""
