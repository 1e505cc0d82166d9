"""The app's settings with OpenTelemetry, which exports from threads and only when flushed."""

import threading

from opentelemetry import logs, metrics, trace
from opentelemetry.sdk.logs import LoggerProvider
from opentelemetry.sdk.logs.export import BatchLogRecordProcessor, ConsoleLogRecordExporter
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import ConsoleMetricExporter, PeriodicExportingMetricReader
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, ConsoleSpanExporter

from tests.release.processes.app.settings import *  # noqa: F403 - a settings module

_EXPORT_INTERVAL_MS = 600_000


def _format_span(span: ReadableSpan) -> str:
    if span.name == "hangs":
        threading.Event().wait()
    return f"\nspan {span.to_json(indent=None)}\n"


_tracer_provider, _logger_provider = TracerProvider(), LoggerProvider()
_tracer_provider.add_span_processor(
    BatchSpanProcessor(
        ConsoleSpanExporter(formatter=_format_span), schedule_delay_millis=_EXPORT_INTERVAL_MS
    )
)
_logger_provider.add_log_record_processor(
    BatchLogRecordProcessor(ConsoleLogRecordExporter(), schedule_delay_millis=_EXPORT_INTERVAL_MS)
)
_reader = PeriodicExportingMetricReader(
    ConsoleMetricExporter(), export_interval_millis=_EXPORT_INTERVAL_MS
)
trace.set_tracer_provider(_tracer_provider)
logs.set_logger_provider(_logger_provider)
metrics.set_meter_provider(MeterProvider([_reader]))
