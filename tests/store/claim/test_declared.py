"""Declared limits among many pumps: they hold for all, and nobody has written them down."""

from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.limits.keys import LimitSpec
from backwave_django.core.limits.rates import Rate
from backwave_django.models import Lease, Limit, Queue
from backwave_django.store import PumpStore, default_store
from tests.store.conftest import OpenStore
from tests.support.builders import ACTOR, T0, claim_request, make_declared_limits, new_job, uid
from tests.support.store.races import in_threads

SAYS = make_declared_limits(
    {"queue:default": LimitSpec(3, Rate.parse("9/minute"))}, {"default": "always"}
)


def claim_together(stores: list[PumpStore]) -> list[LeasedJob]:
    """Let all claim at once, until none of them gets anything and none was in another's way."""
    taken: list[LeasedJob] = []

    def work(number: int) -> None:
        request = claim_request(pump_id=uid(number + 1), limit=2, declared=SAYS)
        idle = 0
        while idle < 3:
            jobs = stores[number].claim(request, now=T0).jobs
            taken.extend(jobs)
            idle = 0 if jobs else idle + 1

    in_threads(len(stores), work)
    # What was locked by another at each of somebody's last tries is there for the next.
    taken.extend(stores[0].claim(claim_request(pump_id=uid(1), declared=SAYS), now=T0).jobs)
    return taken


def test_declared_limit_holds_for_pumps_that_claim_at_once(open_store: OpenStore) -> None:
    stores = [open_store() for _ in range(4)]
    default_store().enqueue([new_job(number) for number in range(1, 60)])
    assert len(claim_together(stores)) == 3
    stores[1].set_limit("queue:default", number=5, actor=ACTOR, now=T0)
    assert len(claim_together(stores)) == 2
    stores[1].set_limit("queue:default", number=None, actor=ACTOR, now=T0)
    assert claim_together(stores) == []
    Lease.objects.all().delete()
    # Five of nine tokens are gone, and three of the other four find a slot.
    assert len(claim_together(stores)) == 3
    assert (Limit.objects.count(), Queue.objects.count()) == (0, 0)
