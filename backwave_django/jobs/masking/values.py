"""Masks the secrets in a job's arguments, output and other structured values.

A value is masked if its name suggests a secret, as in ``{"password": ...}``, or if the job type
*declares* it in its ``secret`` option. Strings are also searched for secrets inside them. Functions
such as ``build_masked_json_regex`` tell cheaply whether stored JSON may have anything to mask.
"""

import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import datetime, time
from itertools import filterfalse, starmap
from typing import Any, Final

from backwave_django.jobs.declare.registry import MAIL_TYPE, registry
from backwave_django.jobs.masking.names import (
    build_secret_stem_regex,
    is_secret,
    may_contain_secret_name,
)
from backwave_django.jobs.masking.text import find_secrets, mask_text
from backwave_django.jobs.payload.codec import CELERY_MESSAGE_KEY
from backwave_django.jobs.payload.extended_types import MASK, Secret

_TEXT_TYPES: Final = (str, bytes)
_SEQUENCE_TYPES: Final = (list, tuple)
#: What the first item of a pair must look like to count as a name, such as that of an HTTP header.
_PAIR_NAME_PATTERN: Final = re.compile(r":?[\w.\[\]-]{1,100}")
#: The extra attributes of a mail that only label it. Any other may hold its text or its links.
_MAIL_LABELS: Final = frozenset({"metadata", "tags", "template_id"})
#: The extra headers that only address a mail. Any other may hold a link, such as to unsubscribe.
_ADDRESS_HEADERS: Final = frozenset({"from", "sender", "to", "cc", "reply-to"})


def mask_secrets(value: object, mask_string: Callable[[str], str] = mask_text) -> Any:
    """Return a copy of a value in which everything with a secret-looking name is masked.

    The names are those in dictionaries, and in lists of pairs such as HTTP headers. Each string
    goes through ``mask_string``, and so does the ``repr()`` of any other value.
    """
    return mask_top_level(value, mask_string, lambda item: mask_secrets(item, mask_string))


def mask_top_level(
    value: object, mask_string: Callable[[str], str], mask_nested: Callable[[object], object]
) -> Any:
    """Mask a value as ``mask_secrets`` does, but leave the values inside it to ``mask_nested``."""

    def mask_pair(name: object, item: object) -> list[Any]:
        masked = MASK if is_secret(_decode_bytes(name), item) else mask_nested(item)
        return [_mask_scalar(name, mask_string), masked]

    if isinstance(value, dict):
        return dict(starmap(mask_pair, value.items()))
    if isinstance(value, _SEQUENCE_TYPES):
        return [mask_pair(*item) if _is_pair(item) else mask_nested(item) for item in value]
    return _mask_scalar(value, mask_string)


def _mask_scalar(value: object, mask_string: Callable[[str], str]) -> object:
    """Return a value's text with its secrets masked, or the value itself if it has none."""
    try:
        # The ``repr()`` of a time has its zone's ``key=``, which would be taken for a secret.
        shown = str(value) if isinstance(value, datetime | time) else value
        text = shown if isinstance(shown, str) else repr(shown)
    except Exception:  # Sentry's events may contain any object of the project.
        return f"<{type(value).__name__}>"
    masked = mask_string(text)
    return value if masked == text else masked


def mask_call(
    wire_name: str,
    args: Sequence[object],
    kwargs: Mapping[str, object],
    mask_nested: Callable[[object], object] = mask_secrets,
) -> tuple[list[Any], dict[str, Any]]:
    """Return the arguments of a job with their secrets masked.

    A positional argument is masked by the name of its parameter. A declared secret is masked even
    if it is not encrypted, because the job was enqueued before it was declared. So are the
    contents of a mail.
    """
    declared = get_declared_secret_names(wire_name)

    def mask(name: str, value: object) -> object:
        if wire_name == MAIL_TYPE and isinstance(value, dict):
            value = _mask_mail_contents(value)
        return MASK if name in declared or is_secret(name, value) else mask_nested(value)

    return (
        [mask(name, value) for name, value in name_positional_arguments(wire_name, args).items()],
        {name: mask(name, value) for name, value in kwargs.items()},
    )


def _mask_mail_contents(mail: dict[str, object]) -> dict[str, object]:
    """Return the fields of a mail without its bodies and attachments, which may hold a reset link.

    A search never compares its words with other secrets in SQL, but it does with these, so the time
    that it takes may depend on them. Otherwise each search would have to read every mail.
    """

    def mask(name: str, value: object) -> object:
        match name, value:
            case "body", _:
                return MASK
            case "alternatives" | "attachments", list(parts):
                # Each part has its content first, and then its file name or type.
                return [[MASK, *part[1:]] if isinstance(part, list) else MASK for part in parts]
            case "headers", dict(headers):
                return {
                    key: item if str(key).lower() in _ADDRESS_HEADERS else MASK
                    for key, item in headers.items()
                }
            case "more", dict(extra):
                return {key: item if key in _MAIL_LABELS else MASK for key, item in extra.items()}
            case _:
                return value

    return {name: mask(name, value) for name, value in mail.items()}


def get_declared_secret_names(wire_name: str) -> Sequence[str]:
    """Return the ``secret`` option of a job type, which is empty if the type is unknown here."""
    job_type = registry.declared(wire_name)
    return job_type.secret if job_type else ()


def list_job_names_with_unnamed_secrets() -> list[str]:
    """Return the job types whose payloads may have a secret that only the declaration reveals.

    That is a declared secret, or a positional argument, which is stored without its name. A regex
    cannot find those in stored JSON, so queries must select these jobs by their type.
    """
    return [
        job_type.wire_name
        for job_type in registry.all()
        if job_type.secret or any(map(is_secret, job_type.parameters.ordered))
    ]


def name_positional_arguments(wire_name: str, args: Sequence[object]) -> dict[str, object]:
    """Return positional arguments by the names of their parameters, or else by their positions."""
    job_type = registry.declared(wire_name)
    names = dict(enumerate(job_type.parameters.ordered if job_type else ()))
    return {names.get(index, str(index)): value for index, value in enumerate(args)}


def iter_masked_items(value: object) -> Iterator[tuple[str, object]]:
    """Yield the name and the value of everything that ``mask_secrets`` masks, at any depth."""
    pending: list[Any] = [value]
    while pending:
        value = pending.pop()
        pairs: Iterable[Any] = ()
        if isinstance(value, _TEXT_TYPES):
            for finding in find_secrets(str(value)):
                yield finding.name, finding.values
        elif isinstance(value, dict):
            pairs = value.items()
        elif isinstance(value, _SEQUENCE_TYPES):
            pairs = filter(_is_pair, value)
            pending += filterfalse(_is_pair, value)
        for name, item in pairs:
            pending.append(name)
            if is_secret(_decode_bytes(name), item) or isinstance(item, Secret):
                yield str(_decode_bytes(name)), item
            else:
                pending.append(item)


def may_have_masked_items(text: str) -> bool:
    """Return false if nothing is masked in the value with this JSON or ``repr()``. This is fast."""
    # An ``@`` may end a URL's credentials. The other marks begin escapes, which may hide a name.
    return may_contain_secret_name(text) or any(
        mark in text for mark in ("@", "%", "\\u", "$bytes")
    )


def build_masked_json_regex() -> str:
    """Return a regex that, ignoring case, matches all stored JSON in which something is masked.

    It matches some other JSON too. Both Python and the databases can run it.
    """
    # These match the ``:password@`` of a URL, and the escapes that may hide a secret's name.
    credentials = r'[:/]([^":/\\]|\\.)*@'
    escapes = r'%[0-9a-f][0-9a-f]|\\\\u|"\$bytes"'
    return f"{build_secret_stem_regex()}|{credentials}|{escapes}"


def list_masked_json_substrings() -> list[str]:
    """Return strings of which each match of ``build_masked_json_regex`` has one, ignoring case."""
    return ["@", "$", "%", "\\", *build_secret_stem_regex().split("|")]


def get_celery_kwargsrepr(call: Any) -> str | None:
    """Return Celery's ``kwargsrepr`` of a task whose arguments are pickled or compressed.

    Such arguments are not decoded for display, so pages and searches use this header instead.
    ``call`` is the decoded payload. The string is empty if there are no keyword arguments, or if
    one may be a secret. Returns ``None`` for any other payload.
    """
    try:
        message = json.loads(call[CELERY_MESSAGE_KEY])
        # The arguments must be solely in the message's ``body``. The message must also lack
        # ``masks``, which means that the sender has hidden arguments behind a custom repr.
        if call["args"] or call["kwargs"] or "body" not in message or "masks" in message:
            return None
        kwargsrepr = str(message["headers"].get("kwargsrepr") or "{}")
    except LookupError, TypeError, ValueError, AttributeError:  # This is not a task of Celery.
        return None
    if kwargsrepr == "{}" or any(map(is_secret, re.split("['\"=,]", kwargsrepr))):
        return ""
    return mask_text(kwargsrepr)


def _decode_bytes(name: object) -> object:
    return name.decode("latin-1") if isinstance(name, bytes) else name


def _is_pair(item: object) -> bool:
    """Return whether an item of a list is a name with its value, such as an HTTP header."""
    match item:
        case [str() | bytes() as name, _]:
            return _PAIR_NAME_PATTERN.fullmatch(str(_decode_bytes(name))) is not None
        case _:
            return False
