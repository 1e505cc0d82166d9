"""Backwave as the broker, worker and result backend of the real Celery. Start with ``source``.

``transport`` turns a message into a job, and ``tracing`` runs it with Celery's own tracer. Only
projects that use Celery import this package, and the import lets Celery find ``backwave://``.

The package uses these terms, most of which are Celery's:

- The *tracer* is Celery's function that runs a task and its hooks, and stores its result.
- A *hook* is project code that Celery calls around a task, such as a ``task_prerun`` receiver.
- A *chord* runs one task, its *body*, after all the members of its *header*, which is a group.
- A *canvas* is a chain, a group or a chord.
- An *errback* is a task that Celery calls after a failure.
- A *stamp* is a label on a message, by which several tasks can be revoked at once.
- A *marker* is a row that records a fact by its key alone, such as that a task ID was revoked.
"""

from celery.app.backends import BACKEND_ALIASES
from kombu.transport import TRANSPORT_ALIASES

TRANSPORT_ALIASES["backwave"] = f"{__name__}.transport:Transport"
BACKEND_ALIASES["backwave"] = f"{__name__}.backend:Backend"
