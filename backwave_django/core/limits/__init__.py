"""Concurrency limits, rate limits and windows. Start with ``keys``.

The other modules each explain the term after which they are named, such as ``buckets``, ``permits``
and ``reservations``. ``holds`` also explains outages, and ``kept`` explains keepers and slot keys.
"""
