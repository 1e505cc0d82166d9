"""What traces and statistics say about a call that serves several jobs."""

import pytest
from django.db.models import Sum

import backwave_django as backwave
from backwave_django.core.lifecycle.attempt_counts import ALL_TIME
from backwave_django.models import AttemptCount, Job, Outcome
from tests.support.pumps.running import RunningNode
from tests.support.pumps.tracing import spans  # noqa: F401 - a fixture
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True)


def run_call():
    @backwave.job("calls.index", batch=backwave.Batch(9))
    def index(ids: list[int], ctx=backwave.context()) -> None:
        ctx.wait(0.05)
        ctx.fail(ids[0], backwave.GiveUp("rejected"))

    for number in range(3):
        index.enqueue([number])
    with RunningNode():
        until(lambda: not Job.objects.filter(terminal_at=None).exists())


def test_call_has_one_span_with_a_link_to_each_enqueue(spans):  # noqa: F811 - a fixture
    run_call()
    *sends, call = spans()
    assert [span.name for span in spans()] == [*["send default"] * 3, "process default"]
    assert [link.context.span_id for link in call.links] == [each.context.span_id for each in sends]
    assert (call.parent, call.attributes["messaging.batch.message_count"]) == (None, 3)


def test_each_job_is_counted_and_the_run_time_once():
    run_call()
    counts = AttemptCount.objects.filter(period=ALL_TIME, wire_name="calls.index")
    by_kind = counts.order_by().values_list("kind").annotate(Sum("number"))
    assert dict(by_kind) == {"succeeded": 2, "gave_up": 1}
    outcome = Outcome.objects.filter(kind="succeeded").first()
    took = (outcome.finished_at - outcome.started_at).total_seconds()
    assert counts.aggregate(total=Sum("run_seconds"))["total"] == pytest.approx(took, rel=0.5)
