"""What traces and statistics say about a call that serves several jobs."""

import logging
import threading

import pytest
from django.db.models import Sum

import backwave_django as backwave
from backwave_django.core.lifecycle.attempt_counts import ALL_TIME
from backwave_django.models import AttemptCount, Job, Outcome
from tests.support.pumps.running import RunningNode
from tests.support.pumps.tracing import spans  # noqa: F401 - a fixture
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True)


def await_ends():
    until(lambda: not Job.objects.filter(terminal_at=None).exists())


def count_attempts():
    counts = AttemptCount.objects.filter(period=ALL_TIME, wire_name="calls.index")
    return dict(counts.order_by().values_list("kind").annotate(Sum("number")))


def run_call():
    @backwave.job("calls.index", batch=backwave.Batch(9))
    def index(ids: list[int], ctx=backwave.context()) -> None:
        ctx.wait(0.05)
        ctx.fail(ids[0], backwave.GiveUp("rejected"))

    for number in range(3):
        index.enqueue([number])
    with RunningNode():
        await_ends()


def test_call_has_one_span_with_a_link_to_each_enqueue(spans):  # noqa: F811 - a fixture
    run_call()
    *sends, call = spans()
    assert [span.name for span in spans()] == [*["send default"] * 3, "process default"]
    assert [link.context.span_id for link in call.links] == [each.context.span_id for each in sends]
    assert (call.parent, call.attributes["messaging.batch.message_count"]) == (None, 3)
    assert "messaging.message.id" not in call.attributes


def test_call_links_to_each_context_once_and_logs_its_own_trace(spans, caplog):  # noqa: F811 - a fixture
    @backwave.job("calls.index", batch=backwave.Batch(9))
    def index(ids: list[int]) -> None:
        pass

    index.enqueue_many([([number],) for number in range(3)])
    with caplog.at_level(logging.DEBUG, "backwave"), RunningNode():
        await_ends()
    _send, call = spans()
    assert len(call.links) == 1
    logged = {getattr(record, "trace_id", None) for record in caplog.records} - {None}
    assert logged == {f"{call.context.trace_id:032x}"}


def test_each_job_is_counted_with_the_run_time_of_its_call():
    run_call()
    assert count_attempts() == {"succeeded": 2, "gave_up": 1}
    outcome = Outcome.objects.filter(kind="succeeded").first()
    took = (outcome.finished_at - outcome.started_at).total_seconds()
    counts = AttemptCount.objects.filter(period=ALL_TIME, wire_name="calls.index")
    assert counts.aggregate(total=Sum("run_seconds"))["total"] == pytest.approx(3 * took, rel=0.2)


@pytest.mark.parametrize(
    ("error", "counts"),
    [
        (backwave.RetryAfter(0.01), {"failed": 20}),
        (backwave.Snooze(0.01), {"snoozed": 20}),
        (ValueError(), {"failed": 1}),
    ],
    ids=repr,
)
def test_failed_call_counts_each_job_that_it_does_not_just_release(error, counts):
    errors = [error]

    @backwave.job("calls.index", batch=backwave.Batch(20))
    def index(ids: list[int]) -> None:
        if errors:
            raise errors.pop()

    index.enqueue_many([([number],) for number in range(20)])
    with RunningNode():
        await_ends()
    assert count_attempts() == {"succeeded": 20, **counts}


def test_errors_of_items_do_not_count_against_the_timeout():
    def pause(_error, _attempt):
        threading.Event().wait(0.1)

    @backwave.job("calls.index", batch=backwave.Batch(9), timeout=0.5, retry_delay=pause)
    def index(ids: list[int], ctx=backwave.context()) -> None:
        for item in ids:
            ctx.fail(item, ValueError(item))

    index.enqueue_many([([number],) for number in range(9)])
    with RunningNode():
        until(Outcome.objects.exists)
    assert set(Outcome.objects.filter(run=1).values_list("kind", flat=True)) == {"failed"}
