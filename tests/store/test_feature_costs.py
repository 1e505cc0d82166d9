"""What atomic jobs, chains, gathers and the harness cost, in statements and rows."""

from datetime import timedelta

import pytest
from django.db import connection, transaction
from django.test.utils import CaptureQueriesContext

import backwave_django as backwave
from backwave_django.core.bounds import HINT_THROTTLE_WINDOW
from backwave_django.core.limits.keys import LimitSpec
from backwave_django.models import Dependency, Job, Queue
from backwave_django.store import default_store
from backwave_django.store.claim.survey import SELECT_QUEUE_LEVELS
from backwave_django.store.hints import hub
from backwave_django.testing import Harness
from tests.support.builders import (
    SECOND,
    T0,
    claim_request,
    edges_to,
    make_declared_limits,
    new_job,
    succeeded,
    uid,
)
from tests.support.store.reads import Recorder, visited


@backwave.job("costs.nothing")
def nothing():
    pass


@pytest.fixture
def announced():
    """The number of jobs in each hint that this process gets."""
    counts = []
    unsubscribe = hub.subscribe(lambda hint: hint.jobs and counts.append(hint.jobs))
    yield counts
    unsubscribe()


@pytest.mark.database("postgresql")
def test_atomic_success_takes_two_statements_and_no_savepoint(store):
    store.enqueue([new_job(1)])
    (job,) = store.claim(claim_request(), now=T0).jobs
    with transaction.atomic(), CaptureQueriesContext(connection) as statements:
        default_store().report_in_transaction(succeeded(job), max_wait=None, now=T0)
    assert len(statements) == 2
    assert "unnest" not in statements[1]["sql"]
    assert Job.objects.get().state == "succeeded"


@pytest.mark.database("postgresql")
def test_single_success_takes_the_short_report(store):
    store.enqueue([new_job(1)])
    (job,) = store.claim(claim_request(), now=T0).jobs
    with Recorder(store) as recorder:
        store.report([succeeded(job)], now=T0)
    assert ["unnest" in statement.text for statement, _ in recorder.kept] == [False]
    assert Job.objects.get().state == "succeeded"


@pytest.mark.parametrize(("children", "hints"), [(1, []), (2, []), (5, [5])])
def test_pump_wakes_others_only_for_children_that_it_cannot_take(store, announced, children, hints):
    store.enqueue([new_job(1), *(new_job(2 + n, parents=edges_to(1)) for n in range(children))])
    request = claim_request(limit=3)
    (first,) = store.claim(request, now=T0).jobs
    announced.clear()
    _, claimed = store.report_and_claim([succeeded(first)], request, now=T0)
    assert (len(claimed.jobs), announced) == (min(children, 3), hints)


def test_child_in_another_queue_is_announced(store, announced):
    store.enqueue([new_job(1), new_job(2, queue="mail", parents=edges_to(1))])
    (first,) = store.claim(claim_request(), now=T0).jobs
    announced.clear()
    _, claimed = store.report_and_claim([succeeded(first)], claim_request(), now=T0)
    assert (claimed.jobs, announced) == ((), [1])


@pytest.mark.database("postgresql")
@pytest.mark.parametrize(
    ("changes", "elapsed", "surveys"),
    [
        ({}, 0.5, 0),
        ({}, 0.995, 1),
        ({"may_overlook_for": timedelta(0)}, 0.5, 1),
        ({"announced": (("default", 5),)}, 0.5, 1),
    ],
    ids=["usual", "poll is due", "must see all", "other job is expected"],
)
def test_link_of_a_chain_starts_without_a_survey(store, changes, elapsed, surveys):
    store.enqueue([new_job(1), new_job(2, parents=edges_to(1))])
    (first,) = store.claim(claim_request(), now=T0).jobs
    request = claim_request(**{"may_overlook_for": SECOND, **changes})
    with Recorder(store) as recorder:
        _, claimed = store.report_and_claim([succeeded(first)], request, now=T0 + elapsed * SECOND)
    assert [job.job_id for job in claimed.jobs] == [uid(2)]
    assert [statement for statement, _ in recorder.kept].count(SELECT_QUEUE_LEVELS) == surveys


@pytest.mark.database("postgresql", "mysql")
def test_job_that_a_link_has_overlooked_starts_at_the_postponed_survey(store):
    store.enqueue([new_job(1), new_job(2, parents=edges_to(1))])
    request = claim_request(may_overlook_for=SECOND)
    (first,) = store.claim(request, now=T0).jobs
    store.enqueue([new_job(3, priority=5)])
    _, claimed = store.report_and_claim([succeeded(first)], request, now=T0)
    assert ([job.job_id for job in claimed.jobs], claimed.may_have_overlooked) == ([uid(2)], True)
    assert claimed.next_due == T0 + HINT_THROTTLE_WINDOW
    assert [job.job_id for job in store.claim(request, now=claimed.next_due).jobs] == [uid(3)]


@pytest.mark.database("postgresql", "mysql")
def test_fast_chain_keeps_no_job_waiting_for_longer_than_a_poll(store):
    store.enqueue([new_job(1), *(new_job(n + 1, parents=edges_to(n)) for n in range(1, 20))])
    request = claim_request(may_overlook_for=0.05 * SECOND)
    jobs = store.claim(request, now=T0).jobs
    store.enqueue([new_job(100, priority=5)])
    for link in range(1, 11):
        (running,) = jobs
        now = T0 + link * 0.005 * SECOND
        jobs = store.report_and_claim([succeeded(running)], request, now=now)[1].jobs
        if len(jobs) > 1:
            break
    assert uid(100) in [job.job_id for job in jobs]


@pytest.mark.database("postgresql")
def test_next_job_under_a_full_limit_takes_one_survey(store):
    store.enqueue([new_job(number, limit_key="gateway") for number in range(1, 5)])
    request = claim_request(declared=make_declared_limits({"gateway": LimitSpec(1, None)}))
    (first,) = store.claim(request, now=T0).jobs
    with Recorder(store) as recorder:
        _, claimed = store.report_and_claim([succeeded(first)], request, now=T0)
    assert ([job.job_id for job in claimed.jobs], claimed.exhausted) == ([uid(2)], True)
    assert [statement for statement, _ in recorder.kept].count(SELECT_QUEUE_LEVELS) == 1


@pytest.mark.database("postgresql")
@pytest.mark.parametrize("has_statistics_of_chains", [False, True])
def test_gather_reads_no_edges_of_earlier_gathers(store, has_statistics_of_chains):
    store.enqueue([new_job(number) for number in range(1, 12)])
    if has_statistics_of_chains:
        # The planner then expects one edge for each child, and prefers the smaller index.
        Dependency.objects.bulk_create(
            Dependency(parent_id=uid(n), child_id=uid(n + 1), mode="on_success", settled=True)
            for n in range(10_000, 13_000)
        )
        with connection.cursor() as cursor:
            cursor.execute("ANALYZE backwave_dependency")
    Dependency.objects.bulk_create(
        Dependency(parent_id=uid(n), child_id=uid(1), mode="on_any", kind="gather", settled=True)
        for n in range(1_000, 3_000)
    )
    with Recorder(store) as recorder:
        store.await_jobs(uid(1), [uid(number) for number in range(2, 12)])
    assert Job.objects.get(pk=uid(1)).pending_parents == 10
    assert sum(visited(store, *query) for query in recorder.kept) < 100


@pytest.mark.django_db
def test_harness_surveys_the_queues_once_for_each_run_of_a_schedule():
    Queue.objects.create(name="other", paused=True)  # Otherwise it needs no survey at all.
    with Harness(schedules=["often"]) as harness:
        backwave.save_schedule("often", cron="*/5 * * * *", job=nothing.s())
        with Recorder(harness._store) as recorder:
            assert harness.advance(minutes=15) == 3
    assert [statement for statement, _ in recorder.kept].count(SELECT_QUEUE_LEVELS) == 3
