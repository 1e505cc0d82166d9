"""The work of one call grows no faster than what the call handles, and not with the tables.

Each test counts the server's reads at two sizes.
"""

from collections import Counter

import pytest
from django.db import connection, transaction

from backwave_django.core.lifecycle.job import EdgeMode, IfDuplicate
from backwave_django.core.lifecycle.states import JobState
from backwave_django.jobs.ids import new_id
from backwave_django.models import Bucket, Checkpoint, Dependency, Job, Lease, Outcome
from backwave_django.models.queue import Hold, Reservation
from backwave_django.monitor.failures import read_failure_groups
from backwave_django.store.maintenance.purging.limit_state import purge_limit_state
from backwave_django.store.reads.job_order import pagination_segments_for_state
from backwave_django.store.report.postgresql import APPLY_OUTCOMES
from tests.support.builders import ACTOR, DAY, PUMP, T0, new_job, uid
from tests.support.factories import (
    CheckpointFactory,
    DependencyFactory,
    FailureGroupFactory,
    JobFactory,
    LeaseFactory,
    OutcomeFactory,
)
from tests.support.store import production
from tests.support.store.maintenance_costs import ReadMeter
from tests.support.store.reads import analyzed_plan

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.slow]

LATER = T0 + 365 * DAY


def reads_of(store, act):
    meter = ReadMeter(store)
    act()
    return meter.take(1).reads


def assert_grows_at_most(factor, measure, *, sizes):
    """Compare the reads that ``measure`` returns for a small and a large size."""
    small, large = map(measure, sizes)
    assert 0 < large.total() < factor * small.total(), (small.most_common(3), large.most_common(3))


def start_afresh():
    production.truncate()
    production.delete_all()


def lease(count):
    jobs = Job.objects.bulk_create(JobFactory.build_batch(count, state="leased", run=1))
    Lease.objects.bulk_create(LeaseFactory.build(job=job, pump_id=PUMP) for job in jobs)


def count_joined_rows_of_reports(store):
    """Return a counter for the rows that the plans of later reports pass. Most are in memory."""
    counter, fetch = Counter(), store.executor.fetch

    def count_and_fetch(statement, parameters):
        if statement is APPLY_OUTCOMES:
            plan = analyzed_plan(store, statement, parameters)
            counter["report"] += sum(node["Actual Rows"] * node["Actual Loops"] for node in plan)
        return fetch(statement, parameters)

    store.executor.fetch = count_and_fetch
    return counter


@pytest.mark.database("postgresql")
def test_recovery_of_a_worker_is_linear_in_its_leases(open_store):
    def measure(count):
        start_afresh()
        lease(500)
        production.delete_all()
        production.analyze()
        lease(count)
        store = open_store()
        reads = count_joined_rows_of_reports(store)
        store.expire_dead_pump_leases(pumps=[PUMP], now=T0)
        assert Job.objects.filter(state="scheduled").count() == count
        return reads

    assert_grows_at_most(6, measure, sizes=(200, 800))


@pytest.mark.database("postgresql", "mysql")
def test_enqueue_of_one_unique_key_does_not_read_other_keys(open_store):
    def measure(count):
        start_afresh()
        store = open_store()
        store.enqueue([new_job(n, unique_key=f"key {n}") for n in range(2, count)])
        production.analyze()
        return reads_of(store, lambda: store.enqueue([new_job(1, unique_key="key 1")]))

    assert_grows_at_most(1.5, measure, sizes=(1_000, 4_000))


@pytest.mark.database("mysql")
@pytest.mark.parametrize("policy", [IfDuplicate.ALLOW, IfDuplicate.REPLACE, IfDuplicate.WAIT])
def test_enqueue_of_many_unique_keys_does_not_read_other_jobs(open_store, policy):
    def measure(count):
        start_afresh()
        production.fill_with_due_jobs(count)
        production.analyze()
        jobs = [new_job(n, unique_key=f"key {n}", if_duplicate=policy) for n in range(1, 211)]
        store = open_store()
        reads = reads_of(store, lambda: store.enqueue(jobs))
        assert Job.objects.count() == count + 210
        return reads

    assert_grows_at_most(1.5, measure, sizes=(1_000, 8_000))


@pytest.mark.database("mysql")
def test_batch_of_a_purge_does_not_read_other_jobs(open_store):
    def measure(count):
        start_afresh()
        jobs = Job.objects.bulk_create(JobFactory.build_batch(count, state="succeeded"))
        Outcome.objects.bulk_create(OutcomeFactory.build(job=job) for job in jobs)
        Checkpoint.objects.bulk_create(CheckpointFactory.build(job=job) for job in jobs)
        Dependency.objects.bulk_create(
            Dependency(parent_id=new_id(), child=job, mode="on_any", settled=True) for job in jobs
        )
        production.analyze()
        store = open_store()
        reads = reads_of(store, lambda: store.purge(limit=1_000, now=LATER))
        assert Outcome.objects.count() == count - 1_000
        return reads

    assert_grows_at_most(1.2, measure, sizes=(1_500, 4_500))


def finish(count, *, wire_name, **fields):
    Job.objects.bulk_create(
        JobFactory.build(state="succeeded", wire_name=wire_name(n), **fields) for n in range(count)
    )


@pytest.mark.database("postgresql", "mysql")
def test_purge_does_not_read_the_jobs_that_are_kept_longer(open_store):
    def measure(count):
        start_afresh()
        finish(count, wire_name=lambda _: "shop.bill", terminal_at=T0 - DAY)
        finish(100, wire_name=lambda _: "shop.view", terminal_at=T0)
        production.analyze()
        store = open_store(list_declared_periods=lambda: {"shop.bill": {"succeeded": None}})
        reads = reads_of(store, lambda: store.purge(limit=1_000, now=LATER))
        assert Job.objects.count() == count
        return reads

    assert_grows_at_most(1.3, measure, sizes=(500, 2_500))


@pytest.mark.database("postgresql", "mysql")
def test_later_batch_of_a_purge_does_not_read_each_type(open_store):
    def measure(types):
        start_afresh()
        finish(2_000, wire_name=lambda n: f"shop.type{n % types}")
        production.analyze()
        store = open_store()
        store.purge(limit=100, now=LATER)
        reads = reads_of(store, lambda: store.purge(limit=100, now=LATER))
        assert Job.objects.count() == 1_800
        return reads

    assert_grows_at_most(1.5, measure, sizes=(1, 500))


@pytest.mark.database("postgresql")
@pytest.mark.parametrize(
    ("model", "fields"),
    [
        (Bucket, {"full_at": T0}),
        (Hold, {"until": T0, "job_id": uid(1)}),
        (Reservation, {"until": T0}),
    ],
)
def test_purge_of_limits_is_linear_if_it_was_planned_for_none(open_store, model, fields):
    def measure(count):
        production.sql(f"TRUNCATE {model._meta.db_table}")
        production.sql(f"ANALYZE {model._meta.db_table}")
        store = open_store()
        purge_limit_state(store, now=LATER)
        # With keys this long, the index is equally deep at both sizes.
        model.objects.bulk_create(model(key=f"key {n:080}", **fields) for n in range(count))
        reads = reads_of(store, lambda: purge_limit_state(store, now=LATER))
        assert not model.objects.exists()
        return reads

    assert_grows_at_most(6, measure, sizes=(200, 800))


@pytest.mark.database("mysql")
@pytest.mark.long
@pytest.mark.parametrize("count", [5_000, 200_000])
def test_list_of_failures_does_not_read_other_jobs(count):
    def count_reads():
        with connection.cursor() as cursor:
            cursor.execute("SHOW SESSION STATUS LIKE 'Handler_read%%'")
            return sum(int(value) for _name, value in cursor.fetchall())

    production.fill(count, workflow_size=20)
    dead = Job.objects.filter(state="dead_lettered")
    dead.update(failed_at=T0)
    failures = set(dead.values_list("wire_name", "fingerprint"))
    for name, fingerprint in failures:
        FailureGroupFactory.create(wire_name=name, fingerprint=fingerprint)
    production.analyze()
    before = count_reads()
    assert len(read_failure_groups(now=T0)) == len(failures) > 0
    assert count_reads() - before < count / 2


def parents_in_tables_without_joins(count):
    """Return the IDs of succeeded jobs. The statistics say that a job has only one parent."""
    start_afresh()
    Dependency.objects.bulk_create(
        Dependency(parent_id=uid(1), child_id=new_id(), mode="on_any", settled=True)
        for _ in range(200)
    )
    production.analyze()
    return [
        job.pk for job in Job.objects.bulk_create(JobFactory.build_batch(count, state="succeeded"))
    ]


@pytest.mark.database("postgresql", "mysql")
def test_enqueue_of_a_join_is_linear_in_its_ended_parents(open_store):
    def measure(count):
        parents = parents_in_tables_without_joins(count)
        join = new_job(2, parents=tuple((parent, EdgeMode.ON_SUCCESS) for parent in parents))
        store = open_store()
        reads = reads_of(store, lambda: store.enqueue([join]))
        assert Dependency.objects.filter(child_id=join.id, settled=True).count() == count
        return reads

    assert_grows_at_most(6, measure, sizes=(200, 800))


@pytest.mark.database("postgresql", "mysql")
def test_requeue_of_a_join_is_linear_in_its_parents(open_store):
    def measure(count):
        parents = parents_in_tables_without_joins(count)
        join = JobFactory.create(state="dead_lettered")
        Dependency.objects.bulk_create(
            Dependency(parent_id=parent, child=join, mode="on_success", settled=True)
            for parent in parents
        )
        store = open_store()
        reads = reads_of(store, lambda: store.requeue([join.pk], actor=ACTOR, now=T0))
        assert Job.objects.get(pk=join.pk).state == "scheduled"
        return reads

    assert_grows_at_most(6, measure, sizes=(200, 800))


@pytest.mark.database("sqlite")
@pytest.mark.parametrize("condition", ["NOT settled", "settled = 0"])
def test_list_of_awaiting_jobs_reads_no_settled_edge_whichever_django_made_the_index(condition):
    (segment,) = pagination_segments_for_state(JobState.AWAITING)
    waiting = DependencyFactory.create().child

    def count_steps(count):
        Dependency.objects.bulk_create(
            Dependency(parent_id=uid(1), child_id=new_id(), mode="on_any", settled=True)
            for _ in range(count)
        )
        steps = []
        connection.connection.set_progress_handler(lambda: steps.append(1), 1)
        try:
            assert list(Job.objects.filter(segment.condition)) == [waiting]
        finally:
            connection.connection.set_progress_handler(None, 1)
        return len(steps)

    with transaction.atomic():
        production.sql("DROP INDEX backwave_dependency_open")
        production.sql(
            "CREATE INDEX backwave_dependency_open"
            f" ON backwave_dependency (parent_id, child_id) WHERE {condition}"
        )
        small, large = count_steps(100), count_steps(1_000)
        transaction.set_rollback(True)
    assert large < 1.5 * small
