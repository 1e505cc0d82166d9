"""Builders for the core's value types, with defaults for whatever a test does not specify.

Test time starts at ``T0``, far in the future, so it cannot be confused with the real clock.
"""

from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import UUID

from backwave_django.core.actions import Actor
from backwave_django.core.contract import ClaimRequest
from backwave_django.core.lifecycle.checkpoints import Checkpoint
from backwave_django.core.lifecycle.job import EdgeMode, LeasedJob, NewJob
from backwave_django.core.lifecycle.leases import HeartbeatRequest, PumpInfo
from backwave_django.core.lifecycle.outcomes import Failure, Outcome, OutcomeKind, UnroutableReason
from backwave_django.core.lifecycle.retries import Retry, RetryPolicies
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.core.limits.keys import DeclaredLimits, LimitSpec, LimitTable
from backwave_django.core.schedules.rules import ScheduleRule
from backwave_django.core.schedules.schedule import ScheduleRow, ScheduleSpec

T0 = datetime(2040, 1, 1, tzinfo=UTC)
SECOND = timedelta(seconds=1)
MINUTE = timedelta(minutes=1)
HOUR = timedelta(hours=1)
DAY = timedelta(days=1)


def uid(number: int) -> UUID:
    """Return a UUID that sorts by ``number``."""
    return UUID(int=number)


PUMP = uid(9_001)
OTHER_PUMP = uid(9_002)
ACTOR = Actor(name="ada", source="code", reason="because")
#: Three attempts, one minute apart. Without jitter, a test can predict the retry times.
RETRY = Retry(max_attempts=3, initial=MINUTE, multiplier=1.0, maximum=MINUTE, jitter=0.0)
ONCE = Retry(max_attempts=1)
FAILURE = Failure("builtins.ValueError", "no such order", "Traceback ...", "f00d")


def new_job(number: int, **options: Any) -> NewJob:
    """A job of queue ``default`` that is due at ``T0``."""
    values: dict[str, Any] = {
        "id": uid(number),
        "wire_name": "shop.pack",
        "queue": "default",
        "payload": '{"args":[1]}',
        "due_at": T0,
    }
    return NewJob(**(values | options))


def schedule_spec(name: str = "nightly", **options: Any) -> ScheduleSpec:
    """An hourly schedule of ``shop.pack`` in queue ``default``."""
    values: dict[str, Any] = {
        "name": name,
        "rule": ScheduleRule(cron="0 * * * *"),
        "wire_name": "shop.pack",
        "queue": "default",
        "payload": '{"args":[1]}',
    }
    return ScheduleSpec(**(values | options))


def schedule_row(**values: Any) -> ScheduleRow:
    """Return a stored schedule. ``values`` may have fields of both the row and its spec."""
    row_fields = set(ScheduleRow.__struct_fields__)
    spec = {name: value for name, value in values.items() if name not in row_fields}
    row = {name: value for name, value in values.items() if name in row_fields}
    return ScheduleRow(spec=schedule_spec(**spec), **{"created_at": T0, **row})


def edges_to(
    *numbers: int, mode: EdgeMode = EdgeMode.ON_SUCCESS
) -> tuple[tuple[UUID, EdgeMode], ...]:
    """Return dependency edges to the jobs with these numbers."""
    return tuple((uid(number), mode) for number in numbers)


def claim_request(*queues: str, **options: Any) -> ClaimRequest:
    """A claim of ten jobs by ``PUMP`` for a minute, from ``default`` when no queue is named."""
    values: dict[str, Any] = {
        "pump_id": PUMP,
        "queues": queues or ("default",),
        "limit": 10,
        "lease_duration": MINUTE,
        "retries": RetryPolicies(default=options.pop("retry", RETRY)),
    }
    return ClaimRequest(**(values | options))


def make_declared_limits(
    limits: Mapping[str, LimitSpec], windows: Mapping[str, str] | None = None
) -> DeclaredLimits:
    """Return the limits and queue windows that a pump's code and settings declare."""
    return DeclaredLimits(LimitTable(limits), windows or {})


def pump_info(pump_id: UUID = PUMP, **options: Any) -> PumpInfo:
    """A pump that serves ``default`` and knows ``shop.pack``, with leases of a minute."""
    values: dict[str, Any] = {
        "id": pump_id,
        "group": "default",
        "node": "node-1",
        "hostname": "host",
        "pid": 4711,
        "boot_id": "boot",
        "pid_namespace": "ns",
        "version": "v1",
        "queues": ("default",),
        "pool_size": 8,
        "lease_duration": MINUTE,
        "wire_names": (("shop.pack", 1),),
        "started_at": T0,
    }
    return PumpInfo(**(values | options))


def heartbeat_request(*leases: UUID, **options: Any) -> HeartbeatRequest:
    """A heartbeat of ``PUMP`` for a minute."""
    values: dict[str, Any] = {"pump_id": PUMP, "leases": leases, "lease_duration": MINUTE}
    return HeartbeatRequest(**(values | options))


def make_outcome(
    job: LeasedJob,
    kind: OutcomeKind,
    *,
    at: datetime = T0,
    due_at: datetime | None = None,
    cause: Cause | None = None,
    state: JobState = JobState.DEAD_LETTERED,
    **options: Any,
) -> Outcome:
    """Return an outcome that reschedules the job if ``due_at`` is given, or else ends it."""
    return Outcome(
        lease_id=job.lease_id,
        job_id=job.job_id,
        kind=kind,
        state=state if due_at is None else JobState.SCHEDULED,
        started_at=at,
        finished_at=at,
        cause=cause if due_at is None else None,
        due_at=due_at,
        **options,
    )


def succeeded(job: LeasedJob, **options: Any) -> Outcome:
    """The job function returned."""
    return make_outcome(
        job, OutcomeKind.SUCCEEDED, state=JobState.SUCCEEDED, cause=Cause.SUCCEEDED, **options
    )


def failed(job: LeasedJob, **options: Any) -> Outcome:
    """The job function raised. The job is retried at ``due_at``, or else dead-lettered."""
    options = {"failure": FAILURE} | options
    return make_outcome(job, OutcomeKind.FAILED, cause=Cause.FAILED, **options)


def timed_out(job: LeasedJob, **options: Any) -> Outcome:
    """The job function exceeded its timeout."""
    return make_outcome(
        job, OutcomeKind.TIMED_OUT, cause=Cause.TIMED_OUT, failure=FAILURE, **options
    )


def crashed(job: LeasedJob, **options: Any) -> Outcome:
    """The job function killed its dedicated process."""
    return make_outcome(job, OutcomeKind.CRASHED, cause=Cause.CRASHED, failure=FAILURE, **options)


def gave_up(job: LeasedJob, **options: Any) -> Outcome:
    """The job function raised ``GiveUp``."""
    return make_outcome(job, OutcomeKind.GAVE_UP, cause=Cause.GAVE_UP, failure=FAILURE, **options)


def output_refused(job: LeasedJob, **options: Any) -> Outcome:
    """The job function returned a value that cannot be stored."""
    return make_outcome(
        job, OutcomeKind.OUTPUT_REFUSED, cause=Cause.OUTPUT_REFUSED, failure=FAILURE, **options
    )


def cancelled(job: LeasedJob, *, cause: Cause = Cause.JOB, **options: Any) -> Outcome:
    """The job function cancelled itself, or stopped on request."""
    return make_outcome(
        job, OutcomeKind.CANCELLED, state=JobState.CANCELLED, cause=cause, **options
    )


def snoozed(job: LeasedJob, *, due_at: datetime, **options: Any) -> Outcome:
    """The job function asked to run again later."""
    return make_outcome(job, OutcomeKind.SNOOZED, due_at=due_at, **options)


def released(job: LeasedJob, *, at: datetime = T0, **options: Any) -> Outcome:
    """The pump released the job because it is shutting down."""
    return make_outcome(job, OutcomeKind.RELEASED, at=at, due_at=at, **options)


def unroutable(
    job: LeasedJob,
    *,
    at: datetime = T0,
    why: UnroutableReason = UnroutableReason.UNKNOWN_TYPE,
    **options: Any,
) -> Outcome:
    """The pump cannot run the job, which is due again in ten seconds."""
    values: dict[str, Any] = {"due_at": at + 10 * SECOND, "failure": FAILURE}
    return make_outcome(job, OutcomeKind.UNROUTABLE, at=at, unroutable=why, **(values | options))


def undecodable(job: LeasedJob, **options: Any) -> Outcome:
    """The payload cannot be decoded."""
    return make_outcome(
        job,
        OutcomeKind.UNDECODABLE,
        state=JobState.QUARANTINED,
        cause=Cause.UNDECODABLE,
        failure=FAILURE,
        **options,
    )


def load_checkpoint(store, job_id, name):
    """Return a job's saved value as a ``Checkpoint``, or ``None``."""
    rows = store.read_checkpoints(job_id=job_id, names=[name])
    return next((Checkpoint(name, row.value, row.version, row.saves) for row in rows), None)
