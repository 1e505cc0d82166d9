"""Celery's own integration tests of tasks and canvas, against a real pump. See ``__main__``."""
