"""What a job function reports before it raises, and who can read it."""

from decimal import Decimal
from typing import Any

import pytest

import backwave_django as backwave
from backwave_django.core.bounds import MAX_OUTPUT_BYTES
from backwave_django.core.lifecycle.retries import Retry
from backwave_django.models import Job
from backwave_django.testing import Harness

RESERVED = {"reserved": Decimal("12.50")}
SEEN: list[Any] = []


@backwave.job("reported.charge", retry=Retry(max_attempts=2))
def charge(order_id: int, *notes: str, ctx: backwave.JobContext = backwave.context()) -> str | None:
    """Report, then fail for odd orders; return something for those that 4 divides."""
    ctx.output = RESERVED
    assert ctx.output is RESERVED
    with pytest.raises(backwave.UnserializableValue):
        ctx.output = object()
    with pytest.raises(backwave.PayloadTooLarge):
        ctx.output = "x" * MAX_OUTPUT_BYTES
    if order_id % 2:
        raise ValueError(f"no such order: {order_id}")
    return None if order_id % 4 else "booked"


@backwave.job("reported.after")
def after(ctx: backwave.JobContext = backwave.context()) -> None:
    """Read what the job before has reported."""
    SEEN.append((ctx.state_of(charge), ctx.output_of(charge)))


@backwave.on_outcome("dead_lettered", "quarantined", jobs=charge)
@backwave.job("reported.refund")
def refund(event: backwave.OutcomeEvent) -> None:
    """Read everything that a refund needs."""
    job = backwave.JobHandle(event.job_id)
    history = job.history()
    errors = [attempt.failure.message for attempt in history.attempts if attempt.failure]
    SEEN.append((history.arguments or history.payload, job.output, event.attempt, errors))


@pytest.fixture
def harness(db):
    SEEN.clear()
    with Harness(raises=False) as opened:
        yield opened


def test_output_set_before_a_failure_reaches_dependents_and_observers(harness):
    failing = charge.enqueue(7, "gift")
    after.options(after=failing, after_mode="on_any").enqueue()
    harness.advance(minutes=5)
    error = "no such order: 7"
    assert (backwave.JobState.DEAD_LETTERED, RESERVED) in SEEN
    assert ({"*": [7, "gift"]}, RESERVED, 2, [error, error]) in SEEN
    assert len(SEEN) == 2


def test_an_observer_gets_arguments_raw_if_they_cannot_be_decoded(harness):
    job = charge.enqueue(7)
    Job.objects.filter(pk=job.id).update(payload="[7")
    harness.run_until_idle()
    ((arguments, output, attempt, errors),) = SEEN
    assert (arguments, output, attempt) == ("[7", None, 1)
    assert len(errors) == 1


def test_a_returned_value_is_the_output_rather_than_a_reported_one(harness):
    jobs = [charge.enqueue(2), charge.enqueue(4)]
    harness.run_until_idle()
    assert [job.refresh().output for job in jobs] == [RESERVED, "booked"]


def test_history_of_a_deleted_job_is_gone(harness):
    job = charge.enqueue(2)
    Job.objects.all().delete()
    with pytest.raises(backwave.JobGone):
        job.history()
