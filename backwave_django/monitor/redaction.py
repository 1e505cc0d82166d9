"""Redaction of a job's values: users see their outline, or the values with secrets masked.

Nothing in here is HTML: templates and commands escape what these functions return.

The *outline* of a value is its keys, types and sizes.
"""

import json
from collections.abc import Callable, Iterable, Sequence
from datetime import date, time, timedelta
from decimal import Decimal
from functools import cache
from io import StringIO
from typing import Final
from uuid import UUID

from django.utils.translation import gettext as _
from msgspec import Struct

from backwave_django.core.celery_names import readable_job_name
from backwave_django.core.errors import UndecodablePayload
from backwave_django.core.lifecycle.items import ItemRecord
from backwave_django.core.lifecycle.observers import OutcomeEvent
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.enqueue.batches import digest_stored_items
from backwave_django.jobs.masking.quotes import JobSecrets
from backwave_django.jobs.masking.text import mask_text
from backwave_django.jobs.masking.values import (
    get_celery_kwargsrepr,
    mask_call,
    mask_secrets,
    mask_top_level,
)
from backwave_django.jobs.payload.codec import (
    DISPLAY_DECODER,
    EXTRA_PAYLOAD_KEYS,
    decode,
    decode_call,
)
from backwave_django.jobs.payload.encryption import NoDecryptionKey, decrypt
from backwave_django.models import Job
from backwave_django.monitor.jobs.checkpoints import DurableStepView

#: The maximum number of characters of a value that a page shows.
MAX_CHARS: Final = 16_000
PREVIEW_CHARS: Final = 80
#: The maximum number of keys that the outline of a dict lists.
MAX_ITEMS: Final = 50


class _Unmasked(Struct):
    """A value whose secrets are masked only when the JSON encoder reaches it.

    Pages show just the start of a large value, so masking all of it would be wasted. The encoder's
    ``default`` hook calls ``mask``, which masks one level, and wraps the items below it again.
    """

    value: object
    mask_string: Callable[[str], str] = mask_text

    def mask(self) -> object:
        return mask_top_level(self.value, self.mask_string, self._defer)

    def _defer(self, item: object) -> object:
        """Wrap an item of this value, so that it too is masked only if it is shown."""
        # In a small dict, masking a string now costs less than another call from the encoder.
        if type(item) is str and type(self.value) is dict and len(self.value) <= MAX_ITEMS:
            return self.mask_string(item)
        return _Unmasked(item, self.mask_string)


def _mask_or_format(value: object) -> object:
    return value.mask() if isinstance(value, _Unmasked) else str(value)


_ENCODER: Final = json.JSONEncoder(indent=2, ensure_ascii=False, default=_mask_or_format)


def collect_secrets(job: Job, steps: Iterable[DurableStepView]) -> JobSecrets:
    """Return the secrets in a job's arguments and in the results of its steps."""
    secrets = JobSecrets(
        job.wire_name, "" if "payload" in job.get_deferred_fields() else job.payload
    )
    for step in steps:
        secrets.add_step_result(step.name, step.result)
    return secrets


def render_types_without_values(encoded: str | None) -> str:
    """Return the keys, types and sizes of an encoded value, and none of its values."""
    return _render_encoded_value(
        encoded,
        lambda value: _replace_values_with_types(_extract_call_arguments(value)),
        shows_values=False,
    )


def render_masked_values(
    text: str | None, *, is_whole: bool = False, mask_string: Callable[[str], str] = mask_text
) -> str:
    """Render an encoded value with its secrets masked, as ``mask_secrets`` does.

    The result is truncated to ``MAX_CHARS``, unless ``is_whole`` is true.
    """
    return _render_encoded_value(
        text,
        lambda value: _Unmasked(_extract_call_arguments(value), cache(mask_string)),
        is_whole=is_whole,
    )


def render_masked_arguments(payload: str | None, wire_name: str, *, is_whole: bool = False) -> str:
    """Render the payload of a job or a schedule, like ``render_masked_values``."""
    return _render_encoded_value(
        payload,
        lambda value: _extract_call_arguments(_mask_payload(value, wire_name)),
        is_whole=is_whole,
    )


def prepare_masked_items(job: Job, record: ItemRecord) -> Callable[[Sequence[int]], str] | None:
    """Return a function that renders the masked items with some indexes, on one line.

    Returns ``None`` if ``record`` is about another list than the stored one, as after an upcast.
    """
    job_type = registry.declared(job.wire_name)
    if job_type is None or job_type.batch is None:
        return None
    name = job_type.parameters.ordered[0]
    try:
        args, kwargs = decode_call(job.payload, tagged_decoder=DISPLAY_DECODER)
    except UndecodablePayload:
        return None
    if digest_stored_items(job.payload, name) != record.digest:
        return None
    masked_args, masked_kwargs = mask_call(job.wire_name, args, kwargs)
    items = masked_args[0] if masked_args else masked_kwargs[name]

    def render(indexes: Sequence[int]) -> str:
        # A parameter with a name such as ``tokens`` is masked as a whole.
        chosen = [items[index] for index in indexes] if isinstance(items, list) else items
        return _truncate_with_notice(json.dumps(chosen, ensure_ascii=False, default=str))

    return render


def _mask_payload(call: object, wire_name: str) -> object:
    match call:
        case {"args": list(args), "kwargs": dict(kwargs)}:
            masked = mask_call(wire_name, args, kwargs, _Unmasked)
            return dict(zip(("args", "kwargs"), masked, strict=True))
        case _:
            return mask_secrets(call)


def render_mail_job_output(encoded: str | None, *, is_whole: bool = False) -> str:
    """Return the output of a job that sent mail, decrypted if this process has the key."""
    try:
        return _render_encoded_value(encoded, decrypt, is_whole=is_whole)
    except NoDecryptionKey:
        return render_masked_values(encoded, is_whole=is_whole)


def is_truncated_value(rendered: str) -> bool:
    """Return whether a value that this module has rendered for a page is incomplete.

    A truncated value has ``MAX_CHARS`` characters and then a notice, so it is still too long.
    """
    return len(rendered) > MAX_CHARS


def render_arguments_preview(payload: str | None, wire_name: str = "") -> str:
    """Return a one-line preview of a job's arguments, or "…" if ``payload`` is ``None``.

    Arguments without a name are left out, because only a name can show that a value is a secret.
    An observer's event is shown as the name and ID of the job that it is about.
    """
    try:
        call = None if payload is None else decode(payload, tagged_decoder=DISPLAY_DECODER)
    except UndecodablePayload:
        call = None
    if not (isinstance(call, dict) and isinstance(call.get("kwargs"), dict)):
        return "…"
    _args, named_arguments = mask_call(wire_name, (), call["kwargs"], _Unmasked)
    line = "…" if call.get("args") else ""  # This stands for the arguments without a name.
    for name, value in named_arguments.items():
        separator = ", " if line else ""
        if isinstance(value, _Unmasked) and isinstance(event := value.value, OutcomeEvent):
            line += f"{separator}{name}=<{readable_job_name(event.wire_name)} {event.job_id}>"
        elif len(line) <= PREVIEW_CHARS:
            line += f"{separator}{name}={_encode_start(_PREVIEW_ENCODER, value, PREVIEW_CHARS)}"
    line = _describe_undecoded_celery_call(call) or line
    return line if len(line) <= PREVIEW_CHARS else f"{line[: PREVIEW_CHARS - 1]}…"


def _describe_undecoded_celery_call(call: object, *, shows_values: bool = True) -> str:
    """Return a note that a Celery task's arguments are pickled or compressed.

    Returns ``""`` for any other call.
    """
    named_arguments = get_celery_kwargsrepr(call)
    if named_arguments is None:
        return ""
    if not (shows_values and named_arguments):
        return _("not decoded")
    return _("not decoded, kwargsrepr: %(text)s") % {"text": named_arguments}


def _format_non_json_value(value: object) -> object:
    """Format a value that JSON cannot represent.

    A simple value becomes a string. Of a value that could hold secrets, only the type is shown.
    """
    if isinstance(value, _Unmasked):
        return value.mask()
    simple = isinstance(value, UUID | Decimal | date | time | timedelta)
    return str(value) if simple else f"<{type(value).__name__}>"


_PREVIEW_ENCODER: Final = json.JSONEncoder(ensure_ascii=False, default=_format_non_json_value)


def utf8_size(encoded: str | None) -> int:
    """Return the size of ``encoded`` in UTF-8 bytes, or 0 for ``None``."""
    return len((encoded or "").encode())


def _render_encoded_value(
    encoded: str | None,
    transform: Callable[[object], object],
    *,
    shows_values: bool = True,
    is_whole: bool = False,
) -> str:
    """Decode a stored value, and return the JSON of ``transform(value)``, or why there is none.

    For a page, the JSON is indented and truncated. With ``is_whole``, it is complete and on one
    line. Without ``shows_values``, not even the ``kwargsrepr`` of a Celery task is quoted.
    """
    if encoded is None:
        return ""
    try:
        value = decode(encoded, tagged_decoder=DISPLAY_DECODER if shows_values else None)
    except UndecodablePayload as error:
        return _("This value cannot be decoded: %(problem)s") % {"problem": error.problem}
    if note := _describe_undecoded_celery_call(value, shows_values=shows_values):
        return note if is_whole else _truncate_with_notice(note)
    if is_whole:
        return json.dumps(transform(value), ensure_ascii=False, default=_mask_or_format)
    if len(encoded) <= MAX_CHARS:  # Most of it is shown, and encoding it in pieces is slower.
        return _truncate_with_notice(_ENCODER.encode(transform(value)))
    return _truncate_with_notice(_encode_start(_ENCODER, transform(value), MAX_CHARS))


def _encode_start(encoder: json.JSONEncoder, value: object, max_chars: int) -> str:
    """Return the JSON of ``value``, but stop as soon as it is longer than ``max_chars``."""
    buffer = StringIO()
    for piece in encoder.iterencode(value):
        buffer.write(piece[: max_chars + 1])
        if buffer.tell() > max_chars:
            break
    return buffer.getvalue()


def _truncate_with_notice(rendered: str) -> str:
    if not is_truncated_value(rendered):
        return rendered
    return rendered[:MAX_CHARS] + "\n" + _("… more characters are not shown")


def _extract_call_arguments(value: object) -> object:
    """Return only the ``args`` and ``kwargs`` of a payload.

    If ``args`` is empty, this returns just ``kwargs``.
    """
    if isinstance(value, dict) and value.keys() - EXTRA_PAYLOAD_KEYS == {"args", "kwargs"}:
        args = value["args"]
        kwargs = value["kwargs"]
        return {"args": args, "kwargs": kwargs} if args else kwargs
    return value


def _replace_values_with_types(value: object) -> object:
    if isinstance(value, dict) and any("@" in str(key) for key in value):
        return f"dict({len(value)})"  # Its keys are addresses, as in the merge data of a mail.
    if isinstance(value, dict):
        outline = {
            key: _replace_values_with_types(item) for key, item in list(value.items())[:MAX_ITEMS]
        }
        if len(value) > MAX_ITEMS:
            outline["…"] = f"{len(value) - MAX_ITEMS} more"
        return outline
    if isinstance(value, list | tuple):
        type_names = sorted({type(item).__name__ for item in value})
        return f"{type(value).__name__}({len(value)}) of {', '.join(type_names) or 'nothing'}"
    if isinstance(value, str | bytes):
        return f"{type(value).__name__}({len(value)})"
    return type(value).__name__
