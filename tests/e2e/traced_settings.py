"""The field's settings with OpenTelemetry, set up as in production. Spans go to the output."""

from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, ConsoleSpanExporter

from tests.fieldapp.settings import *  # noqa: F403 - a settings module

_exporter = ConsoleSpanExporter(formatter=lambda span: f"\nspan {span.to_json(indent=None)}\n")
_provider = TracerProvider()
_provider.add_span_processor(BatchSpanProcessor(_exporter, schedule_delay_millis=600_000))
trace.set_tracer_provider(_provider)
