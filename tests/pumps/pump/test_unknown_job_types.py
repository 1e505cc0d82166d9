"""Jobs of a type that no pump knows."""

import pytest

import backwave_django as backwave
from backwave_django import operations
from backwave_django.testing import Harness
from tests.support import factories as f

pytestmark = pytest.mark.django_db
ME = backwave.Actor(name="ops", source="test", reason="to try it")


@backwave.job("unknown_types.fine")
def fine(number: int) -> int:
    return number


def test_job_of_an_unknown_type_waits_without_attempts_and_can_be_requeued():
    with Harness(raises=False) as harness:
        unknown = f.JobFactory.create(wire_name="shop.tasks.gone")
        good = fine.enqueue_many([(number,) for number in range(10)])
        harness.run_until_idle()
        assert {handle.refresh().state for handle in good} == {"succeeded"}
        unknown.refresh_from_db()
        assert (unknown.state, unknown.run, unknown.spent) == ("scheduled", 1, 0)
        harness.advance(minutes=10)
        unknown.refresh_from_db()
        assert (unknown.state, unknown.cause, unknown.spent) == ("quarantined", "unroutable", 0)
        (answer,) = operations.requeue([unknown.pk], actor=ME, now=harness.now)
        assert answer.result == "done"
