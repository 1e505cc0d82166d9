"""Concurrency limits, rate limits and windows. Start with ``keys``."""
