"""Traces, as an exporter of OpenTelemetry's SDK receives them."""

from datetime import timedelta

import pytest
from django.db import connection
from django.http import HttpResponse
from django.urls import path
from opentelemetry import trace
from opentelemetry.instrumentation.django import DjangoInstrumentor
from opentelemetry.instrumentation.psycopg import PsycopgInstrumentor
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.sampling import Decision, StaticSampler

import backwave_django as backwave
from backwave_django.core.driver.commands import CancelReason
from backwave_django.core.driver.events import AttemptSucceeded
from backwave_django.jobs.observers import ObserverRegistry, observers
from backwave_django.jobs.validators import build_actor
from backwave_django.logs import warn_once
from backwave_django.models import Job
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.reporting.tracing import TracingObserver
from backwave_django.store import default_store
from backwave_django.telemetry import add_creation_span, list_active_libraries
from tests.support.factories import ScheduleFactory
from tests.support.pumps.attempts import AttemptHarness, build_leased_job, temporary_job_type
from tests.support.pumps.running import RunningNode
from tests.support.pumps.tracing import spans  # noqa: F401 - a fixture
from tests.support.waiting import PATIENCE_SECONDS, until

CARD = "4111-1111"


@backwave.job("tracing.charge", retry=backwave.Retry(max_attempts=2, initial=timedelta(0)))
async def charge(card: str, ctx: backwave.JobContext = backwave.context()) -> None:
    with trace.get_tracer("shop").start_as_current_span("call the bank"):
        if ctx.attempt == 1:
            raise ConnectionError(f"no answer about {card}")


@pytest.mark.django_db(transaction=True)
def test_one_trace_shows_the_request_the_enqueue_and_each_attempt(spans):  # noqa: F811 - a fixture
    with trace.get_tracer("web").start_as_current_span("POST /orders"):
        handle = charge.enqueue(CARD)
    with RunningNode():
        until(lambda: handle.refresh().state == "succeeded")
        until(lambda: len(spans()) == 6)
    request, send, failed, _, succeeded, _ = found = spans()
    assert [span.name for span in found] == [
        "POST /orders",
        "send default",
        "process default",
        "call the bank",
        "process default",
        "call the bank",
    ]
    assert {span.context.trace_id for span in found} == {request.context.trace_id}
    parents = [span.parent and span.parent.span_id for span in found]
    of = [span.context.span_id for span in (request, send, send, failed, send, succeeded)]
    assert parents == [None, of[0], of[1], of[3], of[2], of[5]]
    assert [link.context.span_id for link in failed.links] == [send.context.span_id]
    assert send.attributes["messaging.message.id"] == str(handle.id)
    for span, attempt, outcome, error in [
        (failed, 1, "failed", "ConnectionError"),
        (succeeded, 2, "succeeded", None),
    ]:
        assert span.attributes["backwave.attempt"] == attempt
        assert span.attributes["backwave.outcome"] == outcome
        assert span.attributes["backwave.wait_seconds"] >= 0
        assert span.attributes["messaging.consumer.group.name"] == "test"
        assert span.attributes.get("error.type") == error
        assert span.status.is_ok is (error is None)
    assert not [span for span in (send, failed, succeeded) if CARD in span.to_json()]


def test_attempts_that_lose_their_lease_or_time_out_end_their_spans_once(spans):  # noqa: F811 - a fixture
    bench = AttemptHarness(observers=(TracingObserver(group="test"),))

    def lose() -> None:
        lost.has_lost_lease = True

    def time_out() -> None:
        bench.attempts.notify_timed_out(late)
        late.signals.cancel(CancelReason.TIMEOUT)

    with temporary_job_type(lose) as losing, temporary_job_type(time_out) as timing_out:
        lost, late = Assignment(build_leased_job(losing)), Assignment(build_leased_job(timing_out))
        bench.attempts.run(lost)
        bench.attempts.run(late)
    assert [span.attributes["error.type"] for span in spans()] == ["lease_lost", "timed_out"]


@pytest.fixture
def broken_sampler(monkeypatch):
    class Broken(StaticSampler):
        def should_sample(self, *_args, **_options):
            raise LookupError("no such tenant")

    provider = TracerProvider(sampler=Broken(Decision.DROP), shutdown_on_exit=False)
    monkeypatch.setattr("opentelemetry.trace._TRACER_PROVIDER", provider)
    warn_once.cache_clear()


@pytest.mark.django_db
def test_jobs_are_enqueued_with_one_warning_if_a_sampler_is_broken(broken_sampler, caplog):
    charge.enqueue("1")
    charge.enqueue("2")
    assert list(Job.objects.values_list("trace", flat=True)) == [None, None]
    assert caplog.text.count("no such tenant") == 1


def test_jobs_succeed_although_a_sampler_is_broken(broken_sampler, caplog):
    with temporary_job_type(lambda: None) as job:
        event = AttemptHarness(observers=(TracingObserver(group="test"),)).run(job)
    assert isinstance(event, AttemptSucceeded)
    assert "could not trace an attempt" in caplog.text


@pytest.fixture
def broken_provider(monkeypatch):
    class Broken(TracerProvider):
        def get_tracer(self, *_args, **_options):
            raise LookupError("not configured")

    monkeypatch.setattr("opentelemetry.trace._TRACER_PROVIDER", Broken(shutdown_on_exit=False))
    warn_once.cache_clear()


def test_job_of_a_schedule_is_kept_although_the_provider_is_broken(broken_provider, caplog):
    job = charge.s("1").new_job()
    assert add_creation_span(job) == job
    assert "not configured" in caplog.text


@pytest.mark.django_db
def test_jobs_are_enqueued_with_one_warning_if_the_provider_is_broken(broken_provider, caplog):
    charge.enqueue("1")
    charge.enqueue("2")
    assert list(Job.objects.values_list("trace", flat=True)) == [None, None]
    assert caplog.text.count("not configured") == 1


def test_broken_provider_counts_as_not_set_up(broken_provider):
    assert "OpenTelemetry" not in list_active_libraries()


@pytest.mark.django_db(transaction=True)
def test_workflows_are_one_trace_and_jobs_have_none_without_a_provider(spans, monkeypatch):  # noqa: F811 - a fixture
    backwave.chain(charge.s("1"), charge.options(queue="bank").s("2")).enqueue()
    (send,) = spans()
    assert (send.name, send.attributes["messaging.batch.message_count"]) == ("send", 2)
    (kept,) = set(Job.objects.values_list("trace", flat=True))
    assert f"{send.context.span_id:016x}" in str(kept)
    monkeypatch.undo()
    handle = charge.enqueue("3")
    assert Job.objects.get(pk=handle.id).trace is None


@pytest.mark.django_db(transaction=True)
def test_job_of_a_schedule_shares_a_trace_with_its_retry_and_its_observer(spans, monkeypatch):  # noqa: F811 - a fixture
    for name, value in vars(ObserverRegistry()).items():
        monkeypatch.setattr(observers, name, value)
    thank = backwave.job("tracing.thank")(lambda event: event.attempt)
    backwave.on_outcome("succeeded", jobs=[charge])(thank)
    ScheduleFactory.create(
        name="nightly", wire_name=charge.wire_name, payload=charge.encode((CARD,), {}), owner=None
    )
    store = default_store()
    store.trigger_schedule("nightly", actor=build_actor("ada", ""), now=store.clock())
    with RunningNode():
        until(lambda: Job.objects.filter(state="succeeded").count() == 2)
    first, *_, last = found = spans()
    assert (first.name, first.attributes["backwave.schedule"]) == ("create default", "nightly")
    assert last.attributes["backwave.job.type"] == "tracing.thank"
    assert [span.context.trace_id for span in found] == [first.context.trace_id] * 6


@backwave.job("tracing.query")
def query() -> None:
    with connection.cursor() as cursor:
        cursor.execute("SELECT 4711")


urlpatterns = [path("orders", lambda _request: HttpResponse(query.enqueue().id))]


@pytest.mark.database("postgresql")
@pytest.mark.urls(__name__)
@pytest.mark.django_db(transaction=True)
def test_instrumentations_show_request_enqueue_attempt_and_query(spans, client, settings, request):  # noqa: F811 - a fixture
    settings.MIDDLEWARE = []
    for instrumentor in (DjangoInstrumentor(), PsycopgInstrumentor()):
        instrumentor.instrument()
        request.addfinalizer(instrumentor.uninstrument)
    with RunningNode():
        for _ in range(3):  # the last one runs on a session that was kept
            handle = backwave.JobHandle(client.post("/orders").content.decode())
            assert handle.wait(PATIENCE_SECONDS).state == "succeeded"
    by_id = {span.context.span_id: span for span in spans()}
    *_, span = queries = [each for each in spans() if "SELECT 4711" in each.to_json()]
    names = [span.name]
    while span.parent:
        span = by_id[span.parent.span_id]
        names.insert(0, span.name)
    assert (len(queries), names) == (
        3,
        ["POST orders", "send default", "process default", "SELECT"],
    )
