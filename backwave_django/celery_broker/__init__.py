"""Backwave as the broker, worker and result backend of the real Celery. Start with ``source``.

``transport`` turns a message into a job, and ``tracing`` runs it with Celery's own tracer. Only
projects that use Celery import this package, and the import lets Celery find ``backwave://``.
"""

from celery.app.backends import BACKEND_ALIASES
from kombu.transport import TRANSPORT_ALIASES

TRANSPORT_ALIASES["backwave"] = f"{__name__}.transport:Transport"
BACKEND_ALIASES["backwave"] = f"{__name__}.backend:Backend"
