"""Backwave as the broker, worker and result backend of the real Celery. Start with ``source``.

``transport`` turns a message into a job, and ``tracing`` runs it with Celery's own tracer. Only
projects that use Celery import this package.
"""
