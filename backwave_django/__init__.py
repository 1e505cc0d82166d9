"""Durable background jobs for Django, in the database you already have.

``import backwave_django as backwave``: everything that a job's author uses is here. Importing
this package imports no models.

Start with ``cheat-sheet.md``, which is installed next to this file. It has the code for the most
common needs, and their traps. In a checkout, it is in ``docs/reference/``.
"""

import sys
from typing import TYPE_CHECKING

from backwave_django import api_suggestions as _suggestions
from backwave_django.core import lazy_names as _lazy_names
from backwave_django.core.actions import ActionAnswer, ActionResult, Actor, WorkflowAnswer
from backwave_django.core.errors import (
    BackwaveError,
    ConfigurationError,
    DuplicateWireName,
    InsideTransaction,
    InvalidDeclaration,
    InvalidOption,
    JobCrashed,
    JobExpired,
    JobFailed,
    JobGone,
    JobLost,
    JobTimedOut,
    NotAnAncestor,
    PayloadTooLarge,
    StoreError,
    StoreUnavailable,
    UnknownJobType,
    UnknownParent,
    UnserializableValue,
    UsageError,
    WaitTimeout,
    WorkflowClosed,
    WorkflowGone,
    WrongArguments,
)
from backwave_django.core.lifecycle.observers import OutcomeEvent
from backwave_django.core.lifecycle.retries import Retry
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.core.lifecycle.workflows import RetryScope, WorkflowStatus
from backwave_django.core.signals import Cancelled, GiveUp, RetryAfter, Snooze
from backwave_django.jobs.declare.decorators import job
from backwave_django.jobs.declare.job_type import JobType
from backwave_django.jobs.declare.registry import aenqueue, enqueue
from backwave_django.jobs.enqueue.batches import Batch
from backwave_django.jobs.enqueue.enqueue import BoundOptions, aenqueue_many, enqueue_many
from backwave_django.jobs.enqueue.limits import Limit
from backwave_django.jobs.enqueue.owners import NOBODY, current_owner, owned_by
from backwave_django.jobs.enqueue.signatures import Signature
from backwave_django.jobs.handles import JobHandle, WorkflowHandle, aprogress_of, progress_of
from backwave_django.jobs.observers import on_outcome
from backwave_django.jobs.operators import QueueHandle, find_jobs, status
from backwave_django.jobs.records import (
    Alert,
    JobHistory,
    JobProgress,
    JobRecord,
    OwnerStatus,
    PastAttempt,
    ProgressSummary,
    Reason,
)
from backwave_django.jobs.runtime.context import JobContext, current
from backwave_django.jobs.runtime.injection import context, service
from backwave_django.jobs.schedules import add_schedule, delete_schedule, save_schedule, schedule
from backwave_django.jobs.tasks.adapter import job_of, job_options
from backwave_django.jobs.workflows import Graph, Workflow, chain, parallel, workflow

__all__ = [
    "NOBODY",
    "ActionAnswer",
    "ActionResult",
    "Actor",
    "Alert",
    "BackwaveError",
    "Batch",
    "BoundOptions",
    "Cancelled",
    "Cause",
    "ConfigurationError",
    "DuplicateWireName",
    "GiveUp",
    "Graph",
    "InsideTransaction",
    "InvalidDeclaration",
    "InvalidOption",
    "JobContext",
    "JobCrashed",
    "JobExpired",
    "JobFailed",
    "JobGone",
    "JobHandle",
    "JobHistory",
    "JobLost",
    "JobProgress",
    "JobRecord",
    "JobState",
    "JobTimedOut",
    "JobType",
    "Limit",
    "NotAnAncestor",
    "OutcomeEvent",
    "OwnerStatus",
    "PastAttempt",
    "PayloadTooLarge",
    "ProgressSummary",
    "QueueHandle",
    "Reason",
    "Retry",
    "RetryAfter",
    "RetryScope",
    "Signature",
    "Snooze",
    "StoreError",
    "StoreUnavailable",
    "UnknownJobType",
    "UnknownParent",
    "UnserializableValue",
    "UsageError",
    "WaitTimeout",
    "Workflow",
    "WorkflowAnswer",
    "WorkflowClosed",
    "WorkflowGone",
    "WorkflowHandle",
    "WorkflowStatus",
    "WrongArguments",
    "add_schedule",
    "aenqueue",
    "aenqueue_many",
    "aprogress_of",
    "chain",
    "context",
    "current",
    "current_owner",
    "delete_schedule",
    "enqueue",
    "enqueue_many",
    "find_jobs",
    "job",
    "job_of",
    "job_options",
    "on_outcome",
    "owned_by",
    "parallel",
    "progress_of",
    "save_schedule",
    "schedule",
    "service",
    "status",
    "workflow",
]

_lazy_names.hide_lazy_names(sys.modules[__name__])

if TYPE_CHECKING:
    # It needs the models, so it is imported only when Django starts.
    from backwave_django import operations as operations
else:

    def __getattr__(name: str) -> object:
        """Raise for an unknown name, with advice if another task queue library has it."""
        message = f"module {__name__!r} has no attribute {name!r}"
        if advice := _suggestions.find_suggestion(name, _suggestions.PACKAGE_ATTRIBUTE_SUGGESTIONS):
            # ``from ... import`` would replace an ``AttributeError`` with its own message.
            is_import = sys._getframe(1).f_code.co_name == "_handle_fromlist"  # noqa: SLF001 - documented
            raise (ImportError if is_import else AttributeError)(f"{message}: {advice}")
        raise AttributeError(message)
