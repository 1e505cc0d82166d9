"""What operators see of a schedule with ``each``: its rule, its ledger, and its rows' jobs."""

import json
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from backwave_django.conf import get_config
from backwave_django.core.lifecycle.states import Cause
from backwave_django.core.schedules.row_runs import CancelReason, Ledger
from backwave_django.core.schedules.schedule import WALK_PREFIX
from backwave_django.jobs.tags import (
    CANCEL_REASON_TAG,
    OUTSIDE_WINDOW,
    RERUN_OF_TAG,
    ROW_SCHEDULE_TAG,
)
from backwave_django.models import Job, Schedule
from backwave_django.store import default_store
lazy from backwave_django.store.ledger import read_ledgers

#: How many of a type's newest jobs are searched for those of one schedule.
_SEARCHED_JOBS: Final = 200
_CANCEL_REASONS: Final = {
    CancelReason.LEFT: gettext_lazy(
        "The job was cancelled because its row had left the queryset of the schedule %(schedule)s."
    ),
    CancelReason.MOVED: gettext_lazy(
        "The job was cancelled because the time of its row had changed. The schedule %(schedule)s "
        "gives the row a run for its new time."
    ),
    CancelReason.NEWER: gettext_lazy(
        "The job was cancelled because the schedule %(schedule)s has given its row another job for "
        "the same run."
    ),
    CancelReason.LATE: gettext_lazy(
        "The job was cancelled because the time of its row had passed, and the schedule "
        "%(schedule)s runs before that time."
    ),
    CancelReason.REMOVED: gettext_lazy(
        "The job was cancelled because the schedule %(schedule)s no longer follows its row."
    ),
}


def read_description(row: Schedule) -> Mapping[str, str]:
    """Return what ``RowSchedule.describe`` has stored, or nothing for any other schedule."""
    if row.wire_name.startswith(WALK_PREFIX):
        with suppress(ValueError, LookupError, TypeError):  # Somebody may have edited the row.
            follows = dict(json.loads(row.payload)["kwargs"]["follows"])
            return {"job": "", "rule": "", "zone": "UTC"} | follows
    return {}


def read_ledger(name: str) -> Ledger | None:
    """Return a schedule's ledger, which its first walk creates."""
    return read_ledgers(default_store(), [name]).get(name)


def read_jobs_of_rows(name: str, wire_name: str) -> list[tuple[Any, ...]]:
    """Return the newest jobs of a schedule's rows, as the columns of ``ScheduledRun``."""
    # With a range, the database walks the index of types, and not all jobs by their IDs.
    jobs = Job.objects.using(get_config().database).filter(wire_name__range=(wire_name, wire_name))
    newest = jobs.order_by("-wire_name", "-id").values_list(
        "tags", "id", "state", "scheduled_for", "terminal_at", "created_at"
    )
    return [
        (name, job_id, state, scheduled_for or created_at, terminal_at, created_at)
        for tags, job_id, state, scheduled_for, terminal_at, created_at in newest[:_SEARCHED_JOBS]
        if (tags or {}).get(ROW_SCHEDULE_TAG) == name
    ]


def describe_cancellation(job: Job) -> str:
    """Say why the check of a row or ``ctx.only_during`` has cancelled a job, or return ``""``."""
    tags = job.tags or {}
    reason = tags.get(CANCEL_REASON_TAG) if job.cause == Cause.JOB else None
    if reason == OUTSIDE_WINDOW and job.deadline is not None:
        return _(
            "The job was cancelled because the window of its ctx.only_during opened only after "
            "its deadline."
        )
    if reason not in _CANCEL_REASONS or RERUN_OF_TAG in tags:
        return ""
    return str(_CANCEL_REASONS[CancelReason(reason)]) % {"schedule": tags.get(ROW_SCHEDULE_TAG)}
