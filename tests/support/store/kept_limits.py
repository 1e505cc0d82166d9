"""Jobs under kept limits, as a store sees them."""

from backwave_django.core.lifecycle.outcomes import OutcomeKind
from backwave_django.core.limits.kept import add_slot_request, list_requested_slots
from backwave_django.core.limits.keys import DeclaredLimits, LimitSpec, LimitTable
from tests.support.builders import T0, claim_request, make_outcome, new_job

KEPT = DeclaredLimits(
    LimitTable(
        {"shop:*": LimitSpec(1), "pair": LimitSpec(2), "mail:*": LimitSpec(2)},
        kept=frozenset({"shop:*", "pair"}),
    )
)


def job_needing_slot(number, key="shop:0", **options):
    return new_job(number, limit_key=add_slot_request(key, key), **options)


def ask(store, *, now=T0, **options):
    return store.claim(claim_request(declared=KEPT, **options), now=now)


def start_and_sleep(store, *, until):
    """Start all jobs that can get a slot, and let them sleep."""
    while jobs := ask(store, limit=100).jobs:
        for job in jobs:
            (key,) = list_requested_slots(job.limit_key)
            assert store.keep_slot(lease_id=job.lease_id, key=key)
        store.report([make_outcome(job, OutcomeKind.SNOOZED, due_at=until) for job in jobs], now=T0)
