"""A factory_boy factory for each model.

The factories write the rows that the store would write, without using the store. By default, a job
has been due for a minute. A terminal job ended at ``T0``, with the usual cause for its state.
"""

from datetime import UTC, datetime, timedelta
from uuid import UUID

from django.utils import timezone
from factory.declarations import (
    LazyAttribute,
    LazyFunction,
    SelfAttribute,
    Sequence,
    SubFactory,
)
from factory.django import DjangoModelFactory

from backwave_django import models
from backwave_django.core.lifecycle.attempt_counts import ALL_TIME, COUNT_PERIOD
from backwave_django.core.limits.keys import NO_LIMIT_KEY, limit_source_for_key

#: Long ago, so that what is due at ``T0`` is due by any real clock too.
T0 = datetime(2025, 6, 2, 12, 0, tzinfo=UTC)
SECOND = timedelta(seconds=1)
MINUTE = timedelta(minutes=1)

CAUSES = {
    "succeeded": "succeeded",
    "dead_lettered": "failed",
    "quarantined": "unroutable",
    "expired": "expired",
    "cancelled": "operator",
}


def uuid7(number: int, *, at: datetime = T0) -> UUID:
    """Return the ``number``-th UUID since ``at``. The IDs sort in that order."""
    milliseconds = int(at.timestamp() * 1000) + number
    return UUID(int=milliseconds << 80 | 7 << 76 | 2 << 62 | number)


def current_period() -> datetime:
    """Return the start of the current statistics period."""
    now = timezone.now()
    return now - (now - ALL_TIME) % COUNT_PERIOD


class JobFactory(DjangoModelFactory[models.Job]):
    class Meta:
        model = models.Job

    id = Sequence(lambda n: uuid7(n, at=T0 - timedelta(hours=1)))
    wire_name = "shop.send_receipt"
    queue = "default"
    state = "scheduled"
    due_at = T0 - MINUTE
    payload = '{"args": [42], "kwargs": {}}'
    limit_key = LazyAttribute(lambda job: NO_LIMIT_KEY if getattr(job, "share", "") else None)
    created_at = T0 - timedelta(hours=1)
    unique_live = LazyAttribute(
        lambda job: None if job.state in CAUSES else getattr(job, "unique_key", None)
    )
    cause = LazyAttribute(lambda job: CAUSES.get(job.state))
    terminal_at = LazyAttribute(lambda job: T0 if job.state in CAUSES else None)


class FailureGroupFactory(DjangoModelFactory[models.FailureGroup]):
    """A failure group. The jobs with its type and fingerprint must be created separately."""

    class Meta:
        model = models.FailureGroup

    wire_name = "shop.send_receipt"
    fingerprint = Sequence(lambda n: f"{n:016x}")
    error_class = "TimeoutError"
    first_at = T0 - timedelta(hours=1)
    last_at = T0


class CheckpointFactory(DjangoModelFactory[models.Checkpoint]):
    class Meta:
        model = models.Checkpoint

    job = SubFactory(JobFactory, run=1)
    name = ""
    value = "1"
    version = 1
    run = 1
    saves = 1
    saved_at = T0


class PumpFactory(DjangoModelFactory[models.Pump]):
    class Meta:
        model = models.Pump

    id = Sequence(lambda n: uuid7(n, at=T0 - timedelta(hours=2)))
    group = "default"
    node = Sequence(lambda n: f"node-{n}")
    hostname = "web-1"
    pid = Sequence(lambda n: 100 + n)
    boot_id = "boot"
    pid_namespace = "4026531836"
    version = "0.1.0"
    protocol = 5
    queues = LazyFunction(lambda: ["default"])
    wire_names = LazyFunction(lambda: {"shop.send_receipt": 1})
    pool_size = 20
    lease_seconds = 60.0
    health = "healthy"
    started_at = T0 - timedelta(hours=2)
    seen_at = T0 - SECOND


class LeaseFactory(DjangoModelFactory[models.Lease]):
    """A lease of a ``leased`` job, held by a live pump."""

    class Meta:
        model = models.Lease

    id = Sequence(uuid7)
    job = SubFactory(JobFactory, state="leased", run=1)
    queue = SelfAttribute("job.queue")
    pump_id = LazyFunction(lambda: PumpFactory.create().pk)
    run = SelfAttribute("job.run")
    acquired_at = T0 - 10 * SECOND
    expires_at = T0 + 50 * SECOND
    retry = "8;10.0;3.0;3600.0;0.1"


class OutcomeFactory(DjangoModelFactory[models.Outcome]):
    """A failed first attempt that will be retried."""

    class Meta:
        model = models.Outcome

    job = SubFactory(JobFactory, run=1, spent=1)
    run = SelfAttribute("job.run")
    attempt = 1
    kind = "failed"
    state = "scheduled"
    started_at = T0 - 10 * SECOND
    finished_at = T0 - SECOND
    error_class = "TimeoutError"
    message = "the gateway did not answer"
    traceback = 'Traceback (most recent call last):\n  File "shop/jobs.py", line 3\nTimeoutError\n'


class QueueFactory(DjangoModelFactory[models.Queue]):
    class Meta:
        model = models.Queue

    name = Sequence(lambda n: f"queue-{n}")


class LimitFactory(DjangoModelFactory[models.Limit]):
    class Meta:
        model = models.Limit

    key = Sequence(lambda n: f"limit-{n}")
    limit = 5
    source = LazyAttribute(lambda row: limit_source_for_key(row.key))


class BucketFactory(DjangoModelFactory[models.Bucket]):
    class Meta:
        model = models.Bucket

    full_at = T0 + MINUTE


class AttemptCountFactory(DjangoModelFactory[models.AttemptCount]):
    """Attempts that ended in the current period: they waited up to 0.3 s and ran up to 10 s."""

    class Meta:
        model = models.AttemptCount

    period = LazyFunction(current_period)
    wire_name = "shop.send_receipt"
    queue = "default"
    kind = "succeeded"
    wait_step = 3
    run_step = 6
    number = 1
    wait_seconds = 0.2
    run_seconds = 5.0


class WorkflowFactory(DjangoModelFactory[models.Workflow]):
    class Meta:
        model = models.Workflow

    id = Sequence(uuid7)
    name = "checkout"
    created_at = T0


class DependencyFactory(DjangoModelFactory[models.Dependency]):
    """An edge from a due job to one that waits for it."""

    class Meta:
        model = models.Dependency

    parent = SubFactory(JobFactory)
    child = SubFactory(JobFactory, state="awaiting", pending_parents=1)
    mode = "on_success"


class SettleQueueFactory(DjangoModelFactory[models.SettleQueue]):
    class Meta:
        model = models.SettleQueue

    parent_id = Sequence(uuid7)


class ScheduleFactory(DjangoModelFactory[models.Schedule]):
    class Meta:
        model = models.Schedule

    name = Sequence(lambda n: f"schedule-{n}")
    cron = "0 2 * * *"
    wire_name = "shop.nightly"
    queue = "default"
    payload = '{"args": [], "kwargs": {}}'
    created_at = T0


class OperatorActionFactory(DjangoModelFactory[models.OperatorAction]):
    class Meta:
        model = models.OperatorAction

    at = T0
    actor_name = "ops"
    source = "admin"
    action = "cancel"
    target_kind = "job"
    target = Sequence(lambda n: str(uuid7(n)))
    result = "done"
