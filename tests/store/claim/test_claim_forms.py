"""PostgreSQL's claim of plain jobs keeps each rule by itself, because no survey may precede it."""

from collections.abc import Callable

import pytest

from backwave_django.core.limits.subqueues import Subqueue
from backwave_django.models import Job
from backwave_django.store import PumpStore
from backwave_django.store.claim.postgresql import lease_unlimited
from backwave_django.store.report.unroutable import SkippedJobTypes
from tests.conformance.subjects import locked_row
from tests.support.builders import ACTOR, MINUTE, T0, claim_request, new_job, uid

pytestmark = pytest.mark.database("postgresql")

Claim = Callable[[], list[int]]


@pytest.fixture(params=[("default",), ("empty", "default")], ids=["one level", "two levels"])
def claimed(store: PumpStore, request: pytest.FixtureRequest) -> Claim:
    """Enqueue the jobs 1 to 3. Return a function that claims two jobs without a survey."""
    store.enqueue([new_job(number) for number in (1, 2, 3)])
    subqueues = [Subqueue(queue, 0) for queue in request.param]

    def claim() -> list[int]:
        jobs = lease_unlimited(store, claim_request(), subqueues, limit=2, now=T0)
        return [job.job_id.int for job in jobs]

    return claim


def test_jobs_come_in_order(claimed: Claim) -> None:
    assert [claimed(), claimed(), claimed()] == [[1, 2], [3], []]


@pytest.mark.parametrize(
    "change",
    [
        {"deadline": T0},
        {"due_at": T0 + MINUTE},
        {"limit_key": "gateway"},
        {"priority": 1},
        {"queue": "mail"},
        {"state": "awaiting"},
        {"wire_name": "unknown"},
    ],
    ids=" ".join,
)
def test_job_is_passed_over(store: PumpStore, claimed: Claim, change: dict[str, object]) -> None:
    store.get_state(SkippedJobTypes)._skip_until[claim_request().pump_id, "unknown 1"] = T0 + MINUTE
    Job.objects.filter(id=uid(1)).update(**change)
    assert [claimed(), claimed()] == [[2, 3], []]


def test_locked_job_is_passed_over(claimed: Claim) -> None:
    with locked_row(Job, id=uid(1)):
        assert claimed() == [2, 3]


def test_pause_holds_until_it_ends(store: PumpStore, claimed: Claim) -> None:
    for until, expected in ((None, []), (T0 + MINUTE, []), (T0, [1, 2])):
        store.resume("default", actor=ACTOR, now=T0 - MINUTE)
        store.pause("default", until=until, actor=ACTOR, now=T0 - MINUTE)
        assert claimed() == expected


def test_queue_with_a_limit_is_left_alone(store: PumpStore, claimed: Claim) -> None:
    store.set_limit("queue:default", number=9, actor=ACTOR, now=T0)
    assert claimed() == []


def test_queue_with_a_window_is_left_alone(store: PumpStore, claimed: Claim) -> None:
    store.set_window("default", "01:00-02:00 UTC", actor=ACTOR, now=T0)
    assert claimed() == []
