"""More customers wait for one vendor than a survey examines."""

import pytest

from backwave_django.core.limits.keys import Cap, join_keys
from backwave_django.store import default_store
from tests.store.plans.test_limit_plans import Recorder
from tests.support.builders import MINUTE, T0, claim_request, declared, new_job, succeeded

CODE = declared({"vendor": Cap(2), "customer:*": Cap(1)})
NOW = T0 + MINUTE


@pytest.fixture
def poll(store):
    """Claim as a pump does: until an answer is short. Return the jobs, and the claims."""
    keys = [join_keys(["vendor", f"customer:{number}"]) for number in range(1_500)]
    default_store().enqueue([new_job(n, limit_key=key) for n, key in enumerate(keys, start=1)])
    cursor = [""]

    def poll():
        jobs = []
        for count in range(1, 20):
            answer = store.claim(claim_request(declared=CODE, key_cursor=cursor[0]), now=NOW)
            cursor[0] = answer.key_cursor
            jobs += answer.jobs
            if answer.short:
                return jobs, count
        pytest.fail("the pump spins")

    return poll


def test_full_vendor_costs_one_small_claim_and_hides_no_other_key(store, poll):
    running, claims = poll()
    assert (len(running), claims) == (2, 2)
    with Recorder(store) as recorder:
        assert poll() == ([], 1)
    assert max(len(given.get("keys", ())) for _statement, given in recorder.kept) < 25
    others = ["a", "Z", "zebra", join_keys(["other", "customer:x"]), join_keys(["more", "keys"])]
    default_store().enqueue([new_job(2_000 + n, limit_key=key) for n, key in enumerate(others)])
    assert {job.limit_key for job in poll()[0]} == set(others)
    for _ in range(5):
        store.report([succeeded(running.pop())], now=NOW)
        running, claims = poll()
        assert (len(running), claims) == (1, 1)


def test_all_of_a_crowd_start_when_its_vendor_has_room(store, poll):
    poll()
    request = claim_request(declared=declared({"vendor": Cap(9_000)}), limit=100)
    first, second = (store.claim(request, now=NOW) for _ in range(2))
    assert (first.short, len(second.jobs)) == (False, 100)
