"""The tables. Only the store, operations, the monitor and the admin may touch them."""

import sys

from backwave_django.core.lazy_names import load_lazy_names
from backwave_django.models import celery, environment, ledger, owner, retention, submission  # noqa: F401 - These tables are not public.
from backwave_django.models.action import OperatorAction
from backwave_django.models.attempt_count import AttemptCount, JobType
from backwave_django.models.checkpoint import Checkpoint
from backwave_django.models.failure import FailureGroup
from backwave_django.models.graph import Dependency, SettleQueue, Workflow
from backwave_django.models.job import Job
from backwave_django.models.lease import Lease
from backwave_django.models.notice import Notice
from backwave_django.models.outcome import Outcome
from backwave_django.models.pump import FormerPump, Pump
from backwave_django.models.queue import Bucket, Limit, Queue
from backwave_django.models.schedule import Schedule

__all__ = [
    "AttemptCount",
    "Bucket",
    "Checkpoint",
    "Dependency",
    "FailureGroup",
    "FormerPump",
    "Job",
    "JobType",
    "Lease",
    "Limit",
    "Notice",
    "OperatorAction",
    "Outcome",
    "Pump",
    "Queue",
    "Schedule",
    "SettleQueue",
    "Workflow",
]

# With ``PYTHON_LAZY_IMPORTS=all``, Django would not learn of a model until its name is used.
load_lazy_names(sys.modules[__name__])
