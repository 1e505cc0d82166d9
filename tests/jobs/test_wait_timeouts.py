"""``WaitTimeout`` from a handle says why the job has not finished, and nothing sensitive."""

from datetime import timedelta
from unittest.mock import patch
from uuid import UUID

import pytest
from asgiref.sync import async_to_sync
from django.db import connection, transaction

import backwave_django as backwave
from backwave_django.models import Job
from backwave_django.monitor.jobs import timeouts
from backwave_django.testing import Harness

SLOW_QUERIES = {
    "postgresql": "SELECT pg_sleep(20)",
    "mysql": "SELECT 1 FROM (SELECT 1 AS n UNION SELECT 2) t WHERE SLEEP(10) = n",
    "sqlite": "WITH RECURSIVE t(n) AS (SELECT 1 UNION ALL SELECT n FROM t LIMIT 100000000) "
    "SELECT count(*) FROM t",
}


@pytest.fixture(autouse=True)
def _patient(monkeypatch):
    """Keep a busy machine from cutting an explanation short."""
    monkeypatch.setattr(timeouts, "MAX_SECONDS", 60)


@pytest.fixture
def harness(db):
    with Harness(raises=False) as opened:
        yield opened


@pytest.fixture
def charge():
    @backwave.job("timeouts.charge")
    def charge(card="hunter2"):
        raise ValueError(card)

    return charge


def message_of(wait, timeout=0):
    with pytest.raises(backwave.WaitTimeout) as caught:
        wait(timeout)
    assert "hunter2" not in str(caught.value)
    return str(caught.value)


@pytest.mark.django_db(transaction=True)
def test_missing_worker_is_named(charge):
    class OwnHandle(backwave.JobHandle):
        pass

    handle = charge.enqueue()
    start = f"job {handle.id} has not finished after 0 s: it is scheduled. No pump is running."
    for wait in (handle.wait, async_to_sync(handle.await_), OwnHandle(handle.id).wait):
        assert message_of(wait).startswith(start)


@pytest.mark.django_db(transaction=True)
def test_workflow_explains_the_job_that_the_others_wait_for(charge):
    flow = backwave.chain(charge.s(), charge.s(), charge.s()).enqueue()
    first = Job.objects.get(state="scheduled")
    for wait in (flow.wait, async_to_sync(flow.await_)):
        assert f"timeouts.charge {first.pk} is unfinished. No pump is running." in message_of(wait)


def test_retry_has_the_class_of_the_error_but_not_its_message(harness, charge):
    message = message_of(charge.enqueue().wait)
    assert "Attempt 1 failed (ValueError)" in message
    assert "No pump" not in message  # A test with a harness needs none.


def test_pause_is_named_without_its_author_and_reason(harness, charge):
    backwave.operations.pause("default", actor="hunter2", reason="hunter2")
    assert "Queue default is paused." in message_of(charge.enqueue().wait)


def test_line_is_named_without_its_key(harness, charge):
    in_line = charge.options(unique="card:hunter2", if_duplicate="wait")
    in_line.enqueue()
    assert "in line behind another job" in message_of(in_line.enqueue().wait)


def test_limit_is_named_without_its_key(harness):
    limit = backwave.Limit("card:*", 1, by=lambda card: card)
    limited = backwave.job("timeouts.limited", limit=limit)(lambda card: card)
    backwave.operations.set_limit("card:hunter2", number=0, actor="maria")
    assert "A concurrency limit has been reached." in message_of(limited.enqueue("hunter2").wait)


def test_awaited_event_is_named(harness):
    @backwave.job("timeouts.approve")
    def approve(ctx=backwave.context()):
        ctx.wait_for("approval", timeout=timedelta(days=1))

    assert "waiting for the event “approval”" in message_of(approve.enqueue().wait, 60)


def test_mocked_handle_needs_no_database():
    handle = backwave.JobHandle(UUID(int=1), state=backwave.JobState.SCHEDULED)
    with patch.object(backwave.JobHandle, "refresh", return_value=handle):
        assert message_of(handle.wait).endswith("it is scheduled")


@pytest.mark.parametrize("fault", ["error", "slow"])
def test_explanation_that_fails_leaves_the_timeout_and_the_transaction(
    harness, charge, monkeypatch, fault
):
    monkeypatch.setattr(timeouts, "MAX_SECONDS", 0.5)
    handle = charge.options(delay=60).enqueue()
    bad_sql = SLOW_QUERIES[connection.vendor] if fault == "slow" else "SELECT * FROM missing"

    quote = connection.ops.quote_name
    completed = []

    def spoil_explanation(execute, sql, params, many, context):
        # The harness reads the queues too, but not through the ORM.
        if sql.startswith(f"SELECT {quote('backwave_queue')}.{quote('name')}"):
            completed.append(execute(bad_sql, None, many, context))
        return execute(sql, params, many, context)

    with transaction.atomic():
        with connection.execute_wrapper(spoil_explanation):
            assert message_of(handle.wait).endswith("it is scheduled")
        assert completed == []
        assert Job.objects.filter(pk=handle.id).exists()


def test_exception_of_a_signal_handler_is_not_swallowed_by_the_explanation(harness, charge):
    class RequestTimeout(Exception):
        pass

    def interrupt_explanation(execute, sql, params, many, context):
        if sql.startswith(f"SELECT {connection.ops.quote_name('backwave_queue')}."):
            raise RequestTimeout
        return execute(sql, params, many, context)

    handle = charge.options(delay=60).enqueue()
    with connection.execute_wrapper(interrupt_explanation), pytest.raises(RequestTimeout):
        handle.wait(0)
