"""Builds and inserts new jobs from calls and their options. Start with ``enqueue``."""
