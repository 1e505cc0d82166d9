"""The statements of a call cost the same for each of its jobs, whatever the statistics say."""

import pytest

from backwave_django.core.store_settings import StoreSettings
from backwave_django.store.claim.calls import SELECT_FOLLOWERS
from backwave_django.store.claim.followers_postgresql import LEASE_FOLLOWERS
from backwave_django.store.opening import open_pump_store
from backwave_django.store.report.postgresql import APPLY_OUTCOMES
from tests.support.builders import MINUTE, T0, claim_request, new_job, succeeded
from tests.support.store.plans import kept_plan, sqlite_steps, unbounded
from tests.support.tables import analyze

pytestmark = pytest.mark.django_db(transaction=True)


def open_store():
    return open_pump_store(
        "default", StoreSettings(), application_name="plans", lease_duration=MINUTE
    )


def run_call(store):
    request = claim_request(limit=1, batch_sizes={"shop.pack": 200}, max_followers=999)
    (leader,) = store.claim(request, now=T0).jobs
    store.report([succeeded(job) for job in leader.jobs], now=T0)


@pytest.fixture
def store(request):
    """A pump's store that has run a call. It has made its plans while no lease existed."""
    earlier, store = open_store(), open_store()
    earlier.enqueue([new_job(n, batch_key=f"0:k{n % 2}", batch_items=1) for n in range(1, 2_000)])
    run_call(earlier)
    earlier.close()
    analyze(request)
    run_call(store)
    yield store
    store.close()


@pytest.mark.database("postgresql")
def test_followers_are_found_by_their_index(store):
    plan = kept_plan(store, LEASE_FOLLOWERS)
    assert unbounded(plan) == []
    assert "backwave_job_batch" in {node.get("Index Name") for node in plan}


@pytest.mark.database("postgresql")
def test_report_compares_no_outcome_with_every_other(store):
    plan = kept_plan(store, APPLY_OUTCOMES)
    assert [node["Join Filter"] for node in plan if "Join Filter" in node] == []


@pytest.mark.database("sqlite")
def test_followers_are_found_by_their_index_on_sqlite(store):
    (step,) = sqlite_steps(store, SELECT_FOLLOWERS)
    assert "backwave_job_batch (batch_key=? AND queue=? AND priority=?" in step
