"""Texts, sizes and depths that these servers treat in their own way."""

import json

import pytest
from django.db import connection

from backwave_django import monitor
from backwave_django.core.bounds import MAX_PAYLOAD_BYTES
from backwave_django.core.errors import StoreUnavailable
from backwave_django.core.lifecycle.job import IfDuplicate
from backwave_django.core.lifecycle.states import JobState
from backwave_django.models import Job
from backwave_django.monitor.jobs.records import _ancestor_queryset
from backwave_django.store import default_store
from backwave_django.store.sql.statements import Statement
from tests.support.builders import ACTOR, T0, claim_request, edges_to, new_job, succeeded, uid
from tests.support.store.mysql_sessions import sql
from tests.support.variants import long_except

pytestmark = [pytest.mark.database("mysql"), pytest.mark.django_db(transaction=True)]

ALIKE = ["ab", "aB", "Ab", "ab ", "áb", "😀", "😁", "a'\\%s"]


def test_texts_equal_only_themselves(store):
    jobs = [
        new_job(number, unique_key=text, queue=text, tags=json.dumps({"tenant": text}))
        for number, text in enumerate(ALIKE, 1)
    ]
    assert all(default_store().enqueue([job])[0].created for job in jobs)
    store.pause("AB", until=None, actor=ACTOR, now=T0)
    for job in jobs:
        wanted = monitor.JobConditions({"tag": f"tenant={job.queue}"}, T0)
        assert [each.pk for each in Job.objects.filter(wanted.to_q_for_state(None))] == [job.id]
        assert monitor.count_jobs_by_queue([job.queue], now=T0)[job.queue].due.number == 1
        claimed = store.claim(claim_request(job.queue), now=T0).jobs
        assert [each.job_id for each in claimed] == [job.id]


@pytest.mark.parametrize("mode", ["", "ANSI", "TRADITIONAL,NO_BACKSLASH_ESCAPES"])
def test_any_sql_mode_of_the_project_works(mode):
    sql("SET sql_mode = %s", mode)
    try:
        store = default_store()
        store.enqueue([new_job(1, unique_key="a'\\", limit_key="k\\")])
        store.set_limit("k\\", number=1, actor=ACTOR, now=T0)
        (job,) = store.claim(claim_request(), now=T0).jobs
        store.report([succeeded(job, output='"\\\\"')], now=T0)
        assert Job.objects.values_list("unique_key", "output").get() == ("a'\\", '"\\\\"')
    finally:
        connection.close()


def test_chain_is_followed_past_the_servers_depth_of_recursion(store):
    last = 1_100
    store.enqueue([new_job(1), *(new_job(n, parents=edges_to(n - 1)) for n in range(2, last + 1))])
    assert _ancestor_queryset(uid(last)).count() == last - 1
    Job.objects.update(state="cancelled", cause="parent", terminal_at=T0)
    Job.objects.filter(pk=uid(1)).update(cause="operator")
    (answer,) = store.requeue([uid(1)], actor=ACTOR, now=T0)
    assert len(answer.dependents) == last - 1


def test_batches_larger_than_a_packet_are_cut(store):
    ((packet,),) = sql("SELECT @@max_allowed_packet")
    text = '"' + "'" * (MAX_PAYLOAD_BYTES - 2) + '"'  # escapes double its size
    count = packet // MAX_PAYLOAD_BYTES // 2 + 1
    default_store().enqueue([new_job(number, payload=text) for number in range(1, count + 1)])
    jobs = store.claim(claim_request(limit=count), now=T0).jobs
    store.report([succeeded(job, output=text) for job in jobs], now=T0)
    assert Job.objects.filter(state="succeeded", payload=text, output=text).count() == count


@pytest.mark.slow
@pytest.mark.parametrize("policy", long_except(IfDuplicate, IfDuplicate.REPLACE, IfDuplicate.WAIT))
def test_no_statement_of_an_enqueue_grows_with_its_batch(policy):
    def longest(numbers):
        sizes = []

        def measure(execute, text, values, many, context):
            sizes.append(0 if many else len(str(values)))  # The driver cuts many rows itself.
            return execute(text, values, many, context)

        with connection.execute_wrapper(measure):
            for first in (0, 10_000):  # The second batch meets the first one's keys.
                jobs = [
                    new_job(first + n, unique_key=f"{n:0255}", if_duplicate=policy) for n in numbers
                ]
                default_store().enqueue(jobs)
        assert Job.objects.exclude(unique_live=None).count() == numbers[-1]
        return max(sizes)

    assert longest(range(1, 501)) == longest(range(501, 1502))


def test_empty_list_holds_nothing_and_excludes_nothing(store):
    store.enqueue([new_job(1)])
    assert store.executor.fetch(Statement("SELECT id FROM {job} WHERE id {any:x}"), {"x": []}) == []
    assert len(store.claim(claim_request(), now=T0).jobs) == 1


def test_value_that_the_server_refuses_spoils_one_outcome(store):
    store.enqueue([new_job(1), new_job(2), new_job(3)])
    first, second, third = store.claim(claim_request(), now=T0).jobs
    outcomes = [succeeded(first, output='"\ud800"'), succeeded(second, tags='{"a": "\\ud800"}')]
    rows = store.report([*outcomes, succeeded(third)], now=T0).rows
    assert [row.state for row in rows] == [*[JobState.DEAD_LETTERED] * 2, JobState.SUCCEEDED]


def test_ended_connection_is_unavailable_and_the_next_one_works(store):
    store.enqueue([new_job(1)])
    ((session,),) = store.executor.fetch(Statement("SELECT CONNECTION_ID()"), {})
    sql("KILL %s", session)
    with pytest.raises(StoreUnavailable):
        store.claim(claim_request(), now=T0)
    store.drop()
    assert len(store.claim(claim_request(), now=T0).jobs) == 1
