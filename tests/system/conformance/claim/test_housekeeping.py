import pytest
from msgspec.structs import replace

from backwave_django.core.housekeeping import Housekeeping
from backwave_django.core.limits.keys import DeclaredLimits, LimitSpec, LimitTable
from tests.support.builders import HOUR, MINUTE, SECOND, T0, claim_request, new_job, succeeded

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


@pytest.mark.parametrize("key", [None, "former"])
def test_outdated_jobs_wait_only_while_there_are_other_keyed_jobs(store, key):
    store.enqueue([new_job(n, limit_key="vendor" if n <= 3 else key) for n in range(1, 6)])
    batches = []
    for _ in range(3):
        jobs = claim(store, Housekeeping.NONE, outdated=frozenset({("default", 0, key)})).jobs
        store.report([succeeded(job) for job in jobs], now=T0)
        batches.append([job.job_id.int for job in jobs])
    assert batches == [[1, 2], [3], [4, 5]]


def test_outdated_jobs_wait_although_the_last_claim_found_only_plain_ones(store):
    store.enqueue([new_job(number, due_at=T0 - MINUTE) for number in range(2, 40)])
    assert len(claim(store, Housekeeping.FULL).jobs) == 10
    store.enqueue([new_job(1, limit_key="vendor", due_at=T0 - MINUTE)])
    result = claim(store, Housekeeping.NONE, outdated=frozenset({("default", 0, None)}))
    assert [job.job_id.int for job in result.jobs] == [1]


def test_claim_for_a_notified_job_leaves_the_rescan_to_the_next(store):
    store.enqueue([new_job(n, limit_key="vendor", due_at=T0 - MINUTE) for n in range(1, 200)])
    assert len(claim(store, Housekeeping.NONE).jobs) == 2
    now = T0 + SECOND
    slow_commit = new_job(201, limit_key="a", due_at=T0 - HOUR)
    store.enqueue([slow_commit, new_job(202, limit_key="b", due_at=now)])
    request = claim_request(declared=DECLARED, housekeeping=Housekeeping.NONE)
    results = [
        store.claim(each, now=now) for each in (replace(request, hinted=(("default", 0),)), request)
    ]
    assert [[job.job_id.int for job in result.jobs] for result in results] == [[202], [201]]
