"""Cron check-ins for the jobs of declared schedules.

One job is one check-in, with the job's ID, so any process can close what another has opened. It is
in progress from the job's enqueue to its end, through all retries and waits.

A *check-in* tells Sentry that a scheduled run has begun or ended. Sentry collects those of one
schedule in a *monitor*.
"""

import re
from hashlib import blake2b
from typing import Final, Literal
from uuid import UUID

from sentry_sdk.crons import capture_checkin
lazy from sentry_sdk.types import MonitorConfig

from backwave_django.core.lifecycle.job import NewJob
from backwave_django.core.lifecycle.observers import EndedJob
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.schedules.rules import ScheduleRule
from backwave_django.jobs.schedules import schedules
from backwave_django.logs import warn_once
from backwave_django.telemetry.sentry import log_and_suppress_errors

_MAX_SLUG_CHARS: Final = 50
#: Sentry's integration for Celery monitors ``beat_schedule``, if the project asks for that.
_CELERY_JOB_NAME_PREFIX: Final = "backwave.celery_"


@log_and_suppress_errors()
def open_check_in(job: NewJob) -> None:
    """Open the check-in of a new job, if it is a run of a declared schedule."""
    _send_check_in(job, job.id, "in_progress")


@log_and_suppress_errors()
def close_check_in(job: EndedJob) -> None:
    """Close the check-in of an ended job, if it is a run of a declared schedule."""
    _send_check_in(job, job.job_id, "ok" if job.state is JobState.SUCCEEDED else "error")


def _send_check_in(
    job: NewJob | EndedJob, job_id: UUID, status: Literal["in_progress", "ok", "error"]
) -> None:
    name = job.schedule
    if name is None or job.scheduled_for is None:
        return
    if not schedules.has(name) or job.wire_name.startswith(_CELERY_JOB_NAME_PREFIX):
        return
    rule = next(spec.rule for spec in schedules.specs() if spec.name == name)
    config = _build_monitor_config(rule)
    if config is None:
        text = "schedule %r sends no check-ins, because Sentry needs an interval of whole minutes"
        warn_once(text, name)
        return
    capture_checkin(_make_monitor_slug(name), job_id.hex, status, monitor_config=config)


def _build_monitor_config(rule: ScheduleRule) -> MonitorConfig | None:
    if rule.cron is not None:
        return {"schedule": {"type": "crontab", "value": rule.cron}, "timezone": rule.timezone}
    minutes, seconds = divmod(rule.every_seconds or 0, 60)
    if seconds:
        return None
    return {"schedule": {"type": "interval", "value": int(minutes), "unit": "minute"}}


def _make_monitor_slug(name: str) -> str:
    """Return a monitor's slug.

    Names that would lose letters get a hash, to stay distinct.
    """
    slug = re.sub(r"[^a-z0-9_]+", "-", name.lower()).strip("-_")
    if slug and name.isascii() and len(slug) <= _MAX_SLUG_CHARS:
        return slug
    digest = blake2b(name.encode(), digest_size=4).hexdigest()
    return f"{slug[: _MAX_SLUG_CHARS - len(digest) - 1].rstrip('-')}-{digest}".lstrip("-")
