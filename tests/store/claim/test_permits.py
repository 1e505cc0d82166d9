"""A pump with a strict rate to itself gets each permit in one statement, but never too many."""

from datetime import timedelta

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.utils import timezone

from backwave_django.core.limits.buckets import call_bucket_key
from backwave_django.core.limits.permits import PermitApplication, PermitRequest, StrictRate
from backwave_django.core.limits.rates import Rate
from backwave_django.store import default_store
from backwave_django.store.claim.postgresql import _REPLACE_BUCKET
from tests.support.builders import uid
from tests.support.store.plans import kept_plan
from tests.support.store.races import in_threads

pytestmark = [pytest.mark.database("postgresql"), pytest.mark.django_db(transaction=True)]


def ask(store, *, per_day=5, now=None):
    now = now or timezone.now()
    rates = (StrictRate("vendor", Rate.parse(f"{per_day}/day strict")),)
    request = PermitRequest(
        applications=(PermitApplication(uid(1), rates, now),), delivery_time=timedelta(seconds=9)
    )
    return store.grant_permits(request, now=now)


def count_permits(*stores):
    return sum(len(ask(store).permits) for store in stores)


def test_further_permits_take_one_statement_each():
    store = default_store()
    assert count_permits(store, store) == 2
    with CaptureQueriesContext(connection) as queries:
        assert count_permits(store, store, store) == 3
    assert len(queries) == 3
    assert count_permits(store) == 0


def test_that_statement_finds_the_bucket_by_its_key(store):
    assert count_permits(store, store, store) == 3
    plan = kept_plan(store, _REPLACE_BUCKET)
    scans = [node for node in plan if "Relation Name" in node and "Scan" in node["Node Type"]]
    assert ["Index Cond" in scan or "TID Cond" in scan for scan in scans] == [True, True]


def test_permits_of_another_pump_count(store, open_store):
    other = open_store()
    assert count_permits(store, store, other, other, other) == 5
    assert count_permits(store, other) == 0


def test_no_permit_is_granted_while_another_pump_has_the_key(store, open_store):
    other = open_store()
    assert count_permits(store, store) == 2
    with other.executor.transaction():
        other.database.try_lock_limit_keys(other.executor, [call_bucket_key("vendor")])
        assert count_permits(store) == 0
    assert count_permits(*[store] * 4) == 3


def test_permit_of_a_pump_whose_clock_is_behind_counts_at_the_databases_time(store):
    assert count_permits(store, store) == 2
    began = timezone.now()
    (permit,) = ask(store, now=began - timedelta(minutes=1)).permits.values()
    assert permit.counted_at > began


def test_racing_pumps_get_exactly_the_rate(open_store):
    stores, permits = [open_store() for _ in range(3)], []

    def ask_until_refused(number):
        while not (result := ask(stores[number], per_day=200)).retry_at:
            permits.extend(result.permits)

    in_threads(len(stores), ask_until_refused)
    assert len(permits) == 200
