"""Sentry, OpenTelemetry and django-structlog, with a note for what each reports about a task."""

import sentry_sdk
import structlog
from django_structlog.celery.steps import DjangoStructLogInitStep
from opentelemetry import trace
from opentelemetry.instrumentation.celery import CeleryInstrumentor
from opentelemetry.sdk.trace import SpanProcessor, TracerProvider
from sentry_sdk.transport import Transport

from tests.release.celery.comparison.project import app, note


def note_ending(task_id, *words):
    if str(task_id).startswith("end:"):
        note(task_id, *words)


class NotingTransport(Transport):
    def capture_envelope(self, envelope):
        if (event := envelope.get_event()) and "exception" in event:
            task_id = event.get("tags", {}).get("celery_task_id")
            note_ending(task_id, "sentry", event["exception"]["values"][-1]["type"])


class NotingProcessor(SpanProcessor):
    def on_end(self, span):
        if span.name.startswith("run/"):
            task_id, state = map(span.attributes.get, ("messaging.message.id", "celery.state"))
            note_ending(task_id, "opentelemetry", state)


def note_line(_logger, _level, line):
    if line["event"] != "task_enqueued":
        note_ending(line.get("task_id"), "structlog", line["event"])
    raise structlog.DropEvent


def switch_on():
    sentry_sdk.init("http://key@127.0.0.1/1", transport=NotingTransport, traces_sample_rate=1.0)
    provider = TracerProvider()
    provider.add_span_processor(NotingProcessor())
    trace.set_tracer_provider(provider)
    CeleryInstrumentor().instrument()
    structlog.configure(processors=[structlog.contextvars.merge_contextvars, note_line])
    app.steps["worker"].add(DjangoStructLogInitStep)
