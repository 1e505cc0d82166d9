"""Keeps a job's secrets out of everything that Sentry's SDK sends during an attempt.

That includes what the job's own code and the SDK's integrations send. Events and transactions pass
through a processor on the attempt's scope. Streamed spans, logs and metrics pass through no
processors, so the client's ``before_send_*`` options are wrapped for them.

A streamed span can outlive its attempt: that of an unread HTTP response ends when the response is
garbage collected. The job's secrets are forgotten by then, so such a span loses all its strings.
"""

from collections.abc import Callable, Iterator
from typing import Any, Final

import sentry_sdk
from msgspec import Struct

from backwave_django.core.errors import UndecodablePayload
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.jobs.declare.registry import MAIL_TYPE
from backwave_django.jobs.masking.names import is_secret
from backwave_django.jobs.masking.quotes import JobSecrets, get_attempt_secrets
from backwave_django.jobs.masking.values import mask_call, mask_secrets, name_positional_arguments
from backwave_django.jobs.payload.codec import DISPLAY_DECODER, decode_call
from backwave_django.jobs.payload.extended_types import MASK
from backwave_django.telemetry.sentry import is_celery_task

#: Sentry refuses a whole event if it is too large. So if a job's arguments are longer than this,
#: its event has none of them. Its ``job_id`` tag leads to the job in the admin, which shows them.
_MAX_PAYLOAD_CHARS: Final = 16_000
_STREAM_OPTIONS: Final = ("before_send_span", "before_send_log", "before_send_metric")
#: The fields of Sentry's protocol that hold no values of a job, and that a mask would make invalid.
_PROTOCOL_FIELDS: Final = frozenset(
    {
        *("type", "level", "status", "op", "origin", "unit", "mechanism", "transaction_info"),
        *("event_id", "trace_id", "span_id", "parent_span_id", "dynamic_sampling_context"),
        *("timestamp", "start_timestamp", "end_timestamp", "time_unix_nano", "measurements"),
        *("severity_text", "severity_number", "sdk", "module", "modules", "logger", "profile"),
    }
)
#: The fields in which a project or an integration chooses the names.
_FREE_FIELDS: Final = frozenset({"extra", "tags", "user", "request", "data", "params"})

#: The job types of which this process has run a job with secrets.
_job_names_with_secrets: Final[set[str]] = set()


def mask_attempt(job: LeasedJob) -> AttemptMasker:
    """Mask the job's secrets in all that is sent from the current scope, and from its forks."""
    # The processors of the current scope run last, after those of Sentry's Celery integration.
    masker = AttemptMasker(job, get_attempt_secrets(job))
    sentry_sdk.get_current_scope().add_event_processor(masker)
    if not masker.secrets.is_empty:
        _job_names_with_secrets.add(job.wire_name)
    options = sentry_sdk.get_client().options
    experiments = options["_experiments"] = options.get("_experiments") or {}
    for name in _STREAM_OPTIONS:
        callback = options.get(name) or experiments.get(name)
        if not isinstance(callback, _StreamCallback):
            # An SDK reads a new option from its experiments at first.
            (options if name in options else experiments)[name] = _StreamCallback(callback)
    return masker


class _StreamCallback(Struct, frozen=True):
    """Masks a span, log or metric of a job, and then calls the project's own callback."""

    project_callback: Callable[[Any, Any], Any] | None

    def __call__(self, item: Any, hint: Any) -> Any:
        # Unlike a context variable, the scope follows a job into the threads that it starts.
        processors = sentry_sdk.get_current_scope()._event_processors  # noqa: SLF001 - no public getter
        maskers = [processor for processor in processors if isinstance(processor, AttemptMasker)]
        if _has_outlived_its_attempt(item, maskers):
            _mask_all_strings(item)
        for masker in maskers:
            item.update(masker.mask_fields(item))
        return item if self.project_callback is None else self.project_callback(item, hint)


def _has_outlived_its_attempt(span: Any, current_maskers: list[AttemptMasker]) -> bool:
    # A segment is the outermost span, which for a job is that of its attempt. Look for an inner
    # span of a job type with secrets, whose segment is not one of the current attempts.
    attributes = span.get("attributes") or {}
    return (
        not span.get("is_segment", True)
        and attributes.get("sentry.segment.name") in _job_names_with_secrets
        and all(each.span_id != attributes.get("sentry.segment.id") for each in current_maskers)
    )


def _mask_all_strings(span: Any) -> None:
    """Mask a span's name, and each attribute that is neither a number nor the SDK's own."""
    span["name"] = MASK
    for name, value in span["attributes"].items():
        if not (name.startswith("sentry.") or isinstance(value, int | float)):
            span["attributes"][name] = MASK


class AttemptMasker(Struct):
    """The event processor of one attempt. It also adds the masked arguments to error events."""

    job: LeasedJob
    secrets: JobSecrets
    #: The ID of the attempt's span, once it has started.
    span_id: str | None = None

    def adopt_current_span(self) -> None:
        """Note that the current span is that of the attempt."""
        # The header is ``TRACE-SPAN-SAMPLED``. Without a header, the ID is empty.
        self.span_id = (sentry_sdk.get_traceparent() or "-").split("-")[1]

    def __call__(self, event: Any, _hint: object) -> Any:
        """Return an error event or a transaction with the job's secrets masked."""
        self._mask_variables(event)
        event.update(self.mask_fields(event))
        if event.get("type") != "transaction" and self._should_add_arguments():
            event.setdefault("extra", {})["arguments"] = _read_masked_arguments(self.job)
        return event

    def _should_add_arguments(self) -> bool:
        options = sentry_sdk.get_client().options
        name = self.job.wire_name
        # The project must allow personal data: by ``data_collection``, or else
        # ``send_default_pii``.
        collection = options.get("data_collection") or {}
        return (
            bool(collection.get("queues", options.get("send_default_pii")))
            and not (is_celery_task(name) or name == MAIL_TYPE or self.job.followers)
            and len(self.job.payload) <= _MAX_PAYLOAD_CHARS
        )

    def _mask_variables(self, event: Any) -> None:
        """Mask or remove the local variables in the event's stack frames."""
        hides_variables = self.secrets.hides_variables
        has_secrets = hides_variables or not self.secrets.is_empty
        # The stack that an old SDK adds to a transaction is ours, and may show other jobs.
        hides_stack = has_secrets or event.get("type") == "transaction"
        if hides_stack and event.keys().isdisjoint({"exception", "stacktrace"}):
            # Otherwise ``attach_stacktrace`` would add the current stack, after all processors.
            # The SDK adds no stack to an event that already has a "threads" field.
            event.setdefault("threads", {"values": []})
        for frame in _iter_frames(event):
            if (variables := frame.pop("vars", None)) is not None and not hides_variables:
                frame["vars"] = mask_secrets(variables, self._mask_variable_text)

    def _mask_variable_text(self, text: str) -> str:
        # An old SDK has already cut long values, and a part of a secret would not be recognized.
        may_have_cut_secret = text.endswith("...") and not self.secrets.is_empty
        return MASK if may_have_cut_secret else self._mask_string(text)

    def mask_fields(self, part: Any) -> Any:
        """Return a masked copy of an event, span, log or metric, or of a part of one."""
        if isinstance(part, dict):
            return {name: self._mask_field(name, value) for name, value in part.items()}
        if isinstance(part, list):
            return [self.mask_fields(item) for item in part]
        return self._mask_string(part) if isinstance(part, str) else part

    def _mask_field(self, name: str, value: Any) -> Any:
        """Mask one field of Sentry's structure, in the way that suits the field's name."""
        if name in _PROTOCOL_FIELDS or name == "stacktrace":
            return value
        if name == "contexts":
            # Contexts are free data, except that "trace" has protocol fields that must stay valid.
            trace = {"trace": self.mask_fields(value["trace"])} if "trace" in value else {}
            return self._mask_free_data(value) | trace
        if name == "attributes":
            return {key: self._mask_attribute(key, item) for key, item in value.items()}
        return self._mask_free_data(value) if name in _FREE_FIELDS else self.mask_fields(value)

    def _mask_attribute(self, name: str, value: object) -> object:
        """Mask an attribute of a span.

        A secret-looking name masks only a string, because a number may be a count of tokens.
        """
        if isinstance(value, str) and is_secret(name):
            return MASK
        return self._mask_free_data(value)

    def _mask_free_data(self, value: object) -> Any:
        """Mask the secrets in strings, and every value that has a secret-looking name.

        This is for data whose keys the project chooses. In contrast, ``mask_fields`` walks Sentry's
        own structure, where it masks no field for its name and leaves the protocol's fields alone.
        """
        return mask_secrets(value, self._mask_string)

    def _mask_string(self, text: str) -> str:
        """Mask a string, unless it is one by which people find the job."""
        job = self.job
        is_label = text in {job.wire_name, job.queue, str(job.job_id), str(job.attempt)}
        return text if is_label else self.secrets.mask(text)


def _iter_frames(event: Any) -> Iterator[dict[str, Any]]:
    exceptions, threads = (event.get(key, {}).get("values", ()) for key in ("exception", "threads"))
    for owner in (event, *exceptions, *threads):
        yield from (owner.get("stacktrace") or {}).get("frames", ())


def _read_masked_arguments(job: LeasedJob) -> dict[str, object]:
    """Return the job's arguments by name or position, masked as on its page in the admin."""
    try:
        args, kwargs = mask_call(
            job.wire_name, *decode_call(job.payload, tagged_decoder=DISPLAY_DECODER)
        )
    except UndecodablePayload:
        return {}
    return name_positional_arguments(job.wire_name, args) | kwargs
