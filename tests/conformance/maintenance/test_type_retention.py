"""No purge deletes a job earlier than its type says, whatever code the purging process has."""

import pytest

from backwave_django.core.lifecycle.retention import JobRetention, Retention
from backwave_django.core.lifecycle.type_retention import NO_PERIOD, RuleChange, RuleKey, TypeRule
from backwave_django.core.store_settings import StoreSettings
from tests.conformance.maintenance.test_purge import TICK, end_all
from tests.support.builders import (
    DAY,
    MINUTE,
    T0,
    edges_to,
    failed,
    new_job,
    pump_info,
    succeeded,
    uid,
)

HOUR = 60 * MINUTE
YEAR = 365 * DAY
PACK = RuleKey("shop.pack", "succeeded")


def start_worker(store, *periods, owner="shop"):
    """Declare ``shop.pack`` with one period for its successes, or without any."""
    return declare(store, periods, owner=owner, may_shorten=False)


def migrate(store, *periods, owner="shop"):
    return declare(store, periods, owner=owner, may_shorten=True)


def declare(store, periods, **options):
    declared = {"shop.pack": {"succeeded": periods[0]} if periods else {}}
    return store.declare_retention(declared, **options, now=T0)


def migrate_without_the_type(store, *, now=T0):
    return store.declare_retention({}, owner="shop", may_shorten=True, now=now)


def assert_kept_for(store, period):
    store.enqueue([new_job(1)])
    end_all(store)
    assert store.purge(limit=10, now=T0 + (period or 100 * YEAR)).count == 0
    if period is not None:
        assert store.purge(limit=10, now=T0 + period + TICK).count == 1


@pytest.mark.parametrize("period", [HOUR, YEAR, None])
def test_process_without_the_type_obeys_the_stored_period(store, period):
    start_worker(store, period)
    assert_kept_for(store, period)


def test_type_comes_before_the_group_only_in_its_own_states(make_subject):
    retention = Retention().with_group_overrides([(["default"], JobRetention(succeeded=DAY))])
    subject = make_subject(StoreSettings(retention=retention))
    store = subject.store
    migrate(store, HOUR)
    store.enqueue([new_job(1), new_job(2), new_job(3, wire_name="shop.ship")])
    end_all(store, lambda job: failed(job) if job.job_id == uid(2) else succeeded(job))
    store.purge(limit=10, now=T0 + HOUR + TICK)
    assert set(subject.observe().jobs) == {uid(2), uid(3)}
    store.purge(limit=10, now=T0 + DAY + TICK)
    assert set(subject.observe().jobs) == {uid(2)}


@pytest.mark.parametrize("periods", [(HOUR, YEAR), (YEAR, HOUR), (None, YEAR), (YEAR, None)])
def test_the_longer_period_of_two_workers_holds(store, periods):
    for period in periods:
        start_worker(store, period)
    assert_kept_for(store, None if None in periods else YEAR)


@pytest.mark.parametrize("period", [HOUR, YEAR])
def test_worker_whose_code_has_no_period_changes_none(store, period):
    migrate(store, period)
    assert start_worker(store) == ()
    assert_kept_for(store, period)


def test_migrate_shortens_a_period(store):
    migrate(store, YEAR)
    assert migrate(store, HOUR) == (RuleChange(PACK, TypeRule(YEAR), TypeRule(HOUR)),)
    assert migrate(store, HOUR) == ()
    assert_kept_for(store, HOUR)


@pytest.mark.parametrize(("old", "kept_for"), [(HOUR, 7 * DAY), (YEAR, YEAR)])
def test_old_worker_can_only_lengthen_a_period_that_migrate_has_removed(store, old, kept_for):
    migrate(store, old)
    assert migrate(store) == (RuleChange(PACK, TypeRule(old), NO_PERIOD),)
    start_worker(store, old)
    assert_kept_for(store, kept_for)


@pytest.mark.parametrize(("own", "kept_for"), [({"succeeded": YEAR}, YEAR), ({}, 7 * DAY)])
def test_process_keeps_jobs_for_as_long_as_its_own_code_says(make_subject, own, kept_for):
    store = make_subject(StoreSettings(list_declared_periods=lambda: {"shop.pack": own})).store
    migrate(store, HOUR)
    assert_kept_for(store, kept_for)


@pytest.mark.parametrize(("periods", "kept_for"), [([YEAR], YEAR), ([], 7 * DAY)])
def test_the_longest_period_of_all_projects_holds(store, periods, kept_for):
    migrate(store, HOUR)
    migrate(store, *periods, owner="billing")
    migrate(store, MINUTE)
    assert_kept_for(store, kept_for)


def test_migrate_leaves_the_rules_of_other_projects(store):
    migrate(store, YEAR, owner="billing")
    assert migrate_without_the_type(store) == ()
    assert_kept_for(store, YEAR)


def test_removed_type_keeps_its_rule_until_its_jobs_are_gone(store):
    migrate(store, YEAR)
    store.enqueue([new_job(1)])
    assert migrate_without_the_type(store) == ()
    end_all(store)
    assert migrate_without_the_type(store) == ()
    assert store.purge(limit=10, now=T0 + YEAR).count == 0
    assert store.purge(limit=10, now=T0 + YEAR + TICK).count == 1
    assert migrate_without_the_type(store) == (RuleChange(PACK, TypeRule(YEAR), None),)
    assert migrate_without_the_type(store) == ()


def test_removed_type_keeps_its_rule_while_a_pump_can_still_run_it(store):
    store.register(pump_info(), now=T0)
    start_worker(store, YEAR)
    assert migrate_without_the_type(store) == ()
    assert len(migrate_without_the_type(store, now=T0 + DAY)) == 1


def test_longer_period_stops_a_purge_that_is_under_way(store):
    store.enqueue([new_job(number) for number in range(1, 6)])
    end_all(store)
    assert store.purge(limit=2, now=T0 + 8 * DAY).full
    start_worker(store, YEAR)
    assert store.purge(limit=2, now=T0 + 8 * DAY).count == 0


def test_parent_stays_for_as_long_as_the_type_of_its_failed_child_says(store):
    declared = {"shop.pack": {"succeeded": HOUR}, "shop.bill": {"dead_lettered": YEAR}}
    store.declare_retention(declared, owner="shop", may_shorten=True, now=T0)
    store.enqueue([new_job(1), new_job(2, wire_name="shop.bill", parents=edges_to(1))])
    end_all(store, lambda job: succeeded(job) if job.job_id == uid(1) else failed(job))
    assert store.purge(limit=10, now=T0 + 100 * DAY).count == 0
    assert store.purge(limit=10, now=T0 + YEAR + TICK).count == 2


def test_batches_go_through_all_types(store, observe):
    store.enqueue([new_job(n, wire_name=f"shop.type{n % 4}") for n in range(1, 12)])
    end_all(store)
    results = [store.purge(limit=4, now=T0 + YEAR) for _ in range(3)]
    assert [(each.count, each.full) for each in results] == [(4, True), (4, True), (3, False)]
    assert observe().jobs == {}
