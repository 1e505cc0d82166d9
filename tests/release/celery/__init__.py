"""Suites that run Backwave against Celery itself, and against applications that use it."""
