"""The format in which a job stores the trace contexts of OpenTelemetry and Sentry.

=============  ========================================================
OpenTelemetry  ``00-TRACE-SPAN-FLAGS``, the W3C ``traceparent`` header
Sentry         ``sentry-TRACE-SPAN-SAMPLED KEY=VALUE,KEY=VALUE``
both           ``01-TRACE-SPAN-FLAGS-sentry-TRACE-SPAN-SAMPLED KEY=...``
=============  ========================================================

Each form has a trace ID in its second field. The third is also a valid ``traceparent``, because W3C
parsers ignore what follows the flags in any version after ``00``.
"""

from typing import Final

_MAX_TRACE_CONTEXT_CHARS: Final = 255
_SENTRY_PREFIX: Final = "sentry-"
#: The items of Sentry's baggage, most important first, because the column cannot hold all of them.
_BAGGAGE_KEYS_BY_PRIORITY: Final = (
    *("org_id", "sample_rand", "sample_rate", "sampled", "public_key"),
    *("environment", "release", "transaction"),
)


def encode_trace_context(traceparent: str | None, *, sentry_trace: str, baggage: str) -> str:
    """Return what a job stores for a W3C ``traceparent``, if any, and Sentry's two headers."""
    stored = f"{_SENTRY_PREFIX}{sentry_trace} "
    if traceparent is not None:
        # Replace the header's version, ``00``, with ``01``.
        stored = f"01{traceparent[2:]}-{stored}"
    items = {entry.partition("=")[0]: entry for entry in baggage.split(",")}
    for key in _BAGGAGE_KEYS_BY_PRIORITY:
        item = items.get(_SENTRY_PREFIX + key, "").removeprefix(_SENTRY_PREFIX)
        if item and len(stored) + len(item) <= _MAX_TRACE_CONTEXT_CHARS:
            stored += f"{item},"
    return stored.rstrip(", ")


def decode_sentry_headers(stored: str | None) -> dict[str, str]:
    """Return Sentry's headers from what a job has stored, or an empty dictionary."""
    sentry_trace, _space, items = (stored or "").partition(_SENTRY_PREFIX)[2].partition(" ")
    if not sentry_trace:
        return {}
    baggage = [f"trace_id={sentry_trace.partition('-')[0]}", *filter(None, items.split(","))]
    return {
        "sentry-trace": sentry_trace,
        "baggage": ",".join(_SENTRY_PREFIX + entry for entry in baggage),
    }
