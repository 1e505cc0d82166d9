"""Ordinary job functions, as each kind of job, on each host that runs jobs.

To add a feature, add one entry to ``FUNCTIONS`` or ``KINDS`` in ``jobs.py``.
"""
