import pytest

from backwave_django.core.housekeeping import Housekeeping
from backwave_django.core.limits.keys import DeclaredLimits, LimitSpec, LimitTable
from tests.support.builders import MINUTE, T0, claim_request, new_job, succeeded

DECLARED = DeclaredLimits(LimitTable({"vendor": LimitSpec(2)}))


def claim(store, housekeeping, **options):
    request = claim_request(declared=DECLARED, housekeeping=housekeeping, **options)
    return store.claim(request, now=T0)


def test_busy_pump_shelves_a_backlog_in_several_turns(store):
    store.enqueue([new_job(number, limit_key="vendor") for number in range(1, 521)])
    first = claim(store, Housekeeping.NONE)
    assert (len(first.jobs), first.exhausted, first.next_due) == (2, True, T0)
    turns = [Housekeeping.NONE] * 3 + [Housekeeping.BRIEF] * 3
    assert [claim(store, each).needs_housekeeping for each in turns] == [True] * 5 + [False]


def test_busy_pump_shelves_many_small_levels_in_two_turns(store):
    store.enqueue([new_job(n, limit_key="vendor", priority=n % 50) for n in range(1, 1001)])
    assert [len(claim(store, Housekeeping.BRIEF).jobs) for _ in range(2)] == [2, 0]
    assert not claim(store, Housekeeping.NONE).needs_housekeeping


@pytest.mark.parametrize("key", [None, "former"])
def test_jobs_to_rekey_wait_only_while_there_are_other_keyed_jobs(store, key):
    store.enqueue([new_job(n, limit_key="vendor" if n <= 3 else key) for n in range(1, 6)])
    batches = []
    for _ in range(3):
        jobs = claim(
            store, Housekeeping.NONE, awaiting_rekeying=frozenset({("default", 0, key)})
        ).jobs
        store.report([succeeded(job) for job in jobs], now=T0)
        batches.append([job.job_id.int for job in jobs])
    assert batches == [[1, 2], [3], [4, 5]]


def test_jobs_to_rekey_wait_although_the_last_claim_found_only_plain_ones(store):
    store.enqueue([new_job(number, due_at=T0 - MINUTE) for number in range(2, 40)])
    assert len(claim(store, Housekeeping.FULL).jobs) == 10
    store.enqueue([new_job(1, limit_key="vendor", due_at=T0 - MINUTE)])
    result = claim(store, Housekeeping.NONE, awaiting_rekeying=frozenset({("default", 0, None)}))
    assert [job.job_id.int for job in result.jobs] == [1]
