"""Tests of the real Celery on the ``backwave://`` broker."""
