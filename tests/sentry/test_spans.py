"""The spans of enqueues and attempts."""

import pytest
import sentry_sdk
from opentelemetry import trace
from sentry_sdk.consts import DEFAULT_OPTIONS

from tests.support.pumps.tracing import spans  # noqa: F401 - a fixture
from tests.support.sentry.inbox import request_span
from tests.support.sentry.jobs import acharge, charge, run_jobs

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture(params=["default", "stream"])
def trace_with(init_sentry, request):
    """``init_sentry`` with each tracing API that the installed SDK has."""
    if request.param == "stream" and "trace_lifecycle" not in DEFAULT_OPTIONS:
        pytest.skip("this version of the SDK cannot stream spans")
    more = {"trace_lifecycle": "stream"} if request.param == "stream" else {}
    return lambda **options: init_sentry(**{"traces_sample_rate": 1.0} | more | options)


@pytest.mark.parametrize("job", [charge, acharge], ids=["sync", "async"])
def test_each_attempt_is_a_named_span_in_the_trace_of_its_enqueue(trace_with, inbox, job):
    trace_with(release="x" * 200)
    with request_span("POST /orders"):
        handle = job.enqueue(1)
    run_jobs()
    sentry_sdk.flush()
    (request,), (published,) = inbox.spans("http.server"), inbox.spans("queue.publish")
    attempts = inbox.spans("queue.process")
    assert inbox.is_descendant(published, request)
    assert [inbox.is_descendant(each, published) for each in attempts] == [True, True]
    for span in (published, *attempts):
        assert span.name == job.wire_name
        assert span.attributes["messaging.message.id"] == str(handle.id)
        assert span.attributes["messaging.destination.name"] == "default"
        assert span.attributes["messaging.message.body.size"] > 0
    assert {each.attributes["messaging.message.retry.count"] for each in attempts} == {0, 1}
    assert all(each.attributes["messaging.message.receive.latency"] >= 0 for each in attempts)
    assert [each.is_ok for each in (published, *attempts)] == [True, False, False]
    (event,) = inbox.events
    assert event["transaction"] == job.wire_name
    assert event["contexts"]["trace"]["trace_id"] == request.trace_id


def test_unrelated_jobs_have_traces_of_their_own(trace_with, inbox):
    trace_with()
    for order in range(3):
        charge.options(max_attempts=1).enqueue(order)
    run_jobs(POOL_SIZE=1)
    sentry_sdk.flush()
    traces = {each.trace_id for each in inbox.spans("queue.process")}
    assert traces == {each["contexts"]["trace"]["trace_id"] for each in inbox.events}
    assert len(traces) == 3


def test_a_job_keeps_the_sampling_decision_of_its_request(trace_with, inbox):
    trace_with(traces_sample_rate=0.0)
    with request_span("POST /orders") as request:
        charge.enqueue(1)
    trace_with(traces_sample_rate=1.0)
    run_jobs()
    sentry_sdk.flush()
    (event,) = inbox.events
    assert (inbox.spans(), event["contexts"]["trace"]["trace_id"]) == ([], request.trace_id)


def test_a_job_continues_the_traces_of_sentry_and_of_opentelemetry(trace_with, inbox, spans):  # noqa: F811 - a fixture
    trace_with()
    with request_span("POST /orders"), trace.get_tracer("web").start_as_current_span("POST"):
        charge.enqueue(1)
    run_jobs()
    sentry_sdk.flush()
    assert len({each.context.trace_id for each in spans()}) == 1
    assert (len(spans()), len({each.trace_id for each in inbox.spans()})) == (4, 1)
    assert len(inbox.spans("queue.process")) == 2
