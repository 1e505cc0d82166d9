"""The payload codec: what a job's arguments and its output may be, and how they are stored.

A value is decoded with the same type and value, or is refused at encoding with its path. The types
are None, bool, int, float, str, list, tuple, dict with str keys, datetime, date, time, timedelta,
Decimal, UUID, bytes, and ``OutcomeEvent``. There are four deliberate exceptions:

- A zone that is not from the standard library becomes its offset from UTC at that instant.
- A subclass of str (Django's ``SafeString``) comes back as str. Other enum members and lazy
  translations, which only look like text, are refused; so is a subclass of any other type.
- A member of Django's choices comes back as its value, as it does from a model's field.
- A database that re-orders the keys of JSON objects gives a dict back in its own order.

The ``values`` module adds dataclasses, enums and models. Here they are decoded as plain data, so
that pages, masks and searches need none of their classes.

The text is JSON that every supported database can store, ``jsonb`` included, and holds neither NUL
nor lone surrogates. Each type has a *writer* function in ``_WRITERS_BY_TYPE``. A writer receives
the number of bytes left, and stops when none remain, so a refusal costs no more than the limit.

``extended_types``, imported here as ``tags``, writes and reads the types that JSON lacks.
"""

import json
import reprlib
from collections.abc import Callable, Mapping, Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import lru_cache, partial
from typing import Any, Final, NoReturn
from uuid import UUID

from django.db.models import Choices

from backwave_django.core.bounds import MAX_OUTPUT_BYTES, MAX_PAYLOAD_BYTES
from backwave_django.core.errors import PayloadTooLarge, UndecodablePayload
from backwave_django.core.lifecycle.job import TYPED_PAYLOAD_END, TYPED_PAYLOAD_KEY
from backwave_django.core.lifecycle.observers import OutcomeEvent
from backwave_django.core.strings import describe_unstorable_char
from backwave_django.jobs.payload import extended_types as tags
from backwave_django.jobs.payload.errors import (
    SizeLimitExceeded,
    ValueRefused,
    format_key_path_segment,
    unsupported_type_error,
)

# Deep enough for any real document. A tuple takes two levels of JSON, so this stays well below
# the 1,000 levels of the interpreter's stack and of SQLite's JSON functions; it also ends the
# walk through a list that contains itself.
MAX_DEPTH: Final = 200

#: In a dict of arguments by name, the key for those that have no name: ``*args`` and
#: positional-only arguments.
UNNAMED_ARGS_KEY: Final = "*"
_REQUIRED_PAYLOAD_KEYS: Final = {"args", "kwargs"}
#: How many arguments a caller passed by position. It is stored only on request.
_POSITIONAL_COUNT_KEY: Final = "positional"
#: Stored under ``_POSITIONAL_COUNT_KEY`` if the call does not fit the signature, because a
#: decorator changes it.
UNBOUND_CALL_MARKER: Final = -1
#: The rest of a Celery message, as one string. No page shows it, because it repeats the arguments.
CELERY_MESSAGE_KEY: Final = "message"
#: The keys that a call may have beside its arguments.
EXTRA_PAYLOAD_KEYS: Final = frozenset(
    {_POSITIONAL_COUNT_KEY, CELERY_MESSAGE_KEY, TYPED_PAYLOAD_KEY}
)

_EMPTY_OBJECT: Final = tags.StoredObject("")

type _JsonWriter = Callable[[Any, int, int], str]

_quote_json_string = json.JSONEncoder(ensure_ascii=False).encode


def encode(value: object, *, where: str, limit: int = MAX_OUTPUT_BYTES) -> str:
    """Return ``value`` as compact JSON text that ``decode`` turns back into it.

    ``where`` names the root in errors: ``output``, or ``argument 'order_id'``. Raises
    ``UnserializableValue`` naming the path of the first value that cannot be stored, and
    ``PayloadTooLarge`` for more than ``limit`` bytes.
    """
    try:
        return _check_byte_limit(
            _WRITERS_BY_TYPE.get(type(value), _write_unregistered_type)(value, 0, limit), limit
        )
    except ValueRefused as error:
        raise error.error(where) from None
    except SizeLimitExceeded as overflow:
        raise PayloadTooLarge(where, limit + overflow.excess, limit) from None


def encode_with_fallback(
    value: object, fallback_writer: tags.FallbackWriter, *, where: str, limit: int
) -> str:
    """Encode ``value`` as ``encode`` does, with a fallback encoder.

    ``fallback_writer`` gets to encode Django's choices and unsupported types.
    """
    token = tags.fallback_writer.set(fallback_writer)
    try:
        return encode(value, where=where, limit=limit)
    finally:
        tags.fallback_writer.reset(token)


def encode_output(value: object) -> str | None:
    """Return a job's output as JSON text, or ``None`` if the value is ``None``.

    Raises ``UnserializableValue`` and ``PayloadTooLarge``.
    """
    return None if value is None else encode(value, where="output")


def encode_call(
    args: Sequence[object],
    kwargs: Mapping[str, object],
    *,
    names: Sequence[str] = (),
    positional: int | None = None,
    message: str | None = None,
    is_typed: bool = False,
) -> str:
    """Return the arguments of one call as JSON text for ``decode_call``.

    ``names`` are the parameters' names in order, for the paths in errors; a positional argument
    beyond them goes by its number, from 1. ``positional`` is how many arguments the caller passed
    by position, for ``decode_call_as_passed``. Raises ``UnserializableValue`` and
    ``PayloadTooLarge``.
    """
    encoded_args: list[str] = []
    bytes_left = MAX_PAYLOAD_BYTES
    extra_fields = "" if positional is None else f',"{_POSITIONAL_COUNT_KEY}":{positional}'
    if message is not None:
        extra_fields += f',"{CELERY_MESSAGE_KEY}":{_quote_json_string(message)}'
    try:
        for value in args:
            encoded_args.append(
                _WRITERS_BY_TYPE.get(type(value), _write_unregistered_type)(value, 0, bytes_left)
            )
            if (bytes_left := bytes_left - len(encoded_args[-1])) < 0:
                raise SizeLimitExceeded(-bytes_left)  # noqa: TRY301 - as the writers do
        keywords = _encode_keywords(kwargs, bytes_left) if kwargs else "{}"
        end = TYPED_PAYLOAD_END if is_typed else "}"
        text = f'{{"args":[{",".join(encoded_args)}],"kwargs":{keywords}{extra_fields}{end}'
        return _check_byte_limit(text, MAX_PAYLOAD_BYTES)
    except ValueRefused as error:
        raise error.error(describe_argument(len(encoded_args), names)) from None
    except SizeLimitExceeded as overflow:
        size = MAX_PAYLOAD_BYTES + overflow.excess
        raise PayloadTooLarge("the payload", size, MAX_PAYLOAD_BYTES) from None


def _check_byte_limit(text: str, limit: int) -> str:
    # A character is at most four bytes, so short strings need no counting.
    if len(text) * 4 > limit and (size := len(text.encode())) > limit:
        raise SizeLimitExceeded(size - limit)
    return text


def decode(text: object, *, tagged_decoder: json.JSONDecoder | None = None) -> object:
    """Return the value that ``encode`` wrote as ``text``.

    ``tagged_decoder`` replaces the decoder of strings with tags. Raises ``UndecodablePayload``, and
    nothing else, for any content of a damaged row.
    """
    if not isinstance(text, str):
        raise UndecodablePayload(f"expected JSON text, found {type(text).__name__}")
    # Tags are rare, and looking for them costs more than the rest of a small payload.
    decoder = (tagged_decoder or _TAGGED_DECODER) if '"$' in text else _PLAIN_DECODER
    try:
        return decoder.decode(text)
    except UndecodablePayload:
        raise
    except RecursionError:
        raise UndecodablePayload("nested too deeply") from None
    except ValueError as error:
        raise UndecodablePayload(f"not JSON: {error}") from error


def decode_call(
    text: object, *, tagged_decoder: json.JSONDecoder | None = None
) -> tuple[tuple[object, ...], dict[str, object]]:
    """Return the positional and the keyword arguments that ``encode_call`` wrote as ``text``.

    Raises ``UndecodablePayload`` also for JSON that is not the arguments of a call.
    """
    args, kwargs, _ = decode_call_with_positional_count(text, tagged_decoder=tagged_decoder)
    return args, kwargs


def decode_call_as_passed(text: object) -> tuple[list[object], dict[str, object]]:
    """Return a payload's args and kwargs, split as the caller originally passed them."""
    args, kwargs, positional_count = decode_call_with_positional_count(text)
    # Positional arguments are stored by name where possible, and come first among the keywords.
    names = list(kwargs)[: max(0, positional_count - len(args))]
    return [*args, *(kwargs.pop(name) for name in names)], kwargs


def decode_call_with_positional_count(
    text: object, *, tagged_decoder: json.JSONDecoder | None = None
) -> tuple[tuple[object, ...], dict[str, object], int]:
    """Decode a payload into its args, its kwargs and a positional count.

    The count is how many arguments the caller passed by position.
    """
    payload = decode(text, tagged_decoder=tagged_decoder)
    if isinstance(payload, dict) and payload.keys() - EXTRA_PAYLOAD_KEYS == _REQUIRED_PAYLOAD_KEYS:
        args = payload["args"]
        kwargs = payload["kwargs"]
        positional_count = payload.get(_POSITIONAL_COUNT_KEY, 0)
        if (
            isinstance(args, list)
            and isinstance(kwargs, dict)
            and isinstance(positional_count, int)
        ):
            return tuple(args), kwargs, positional_count
    raise UndecodablePayload('expected an object of "args" (a list) and "kwargs" (an object)')


def describe_argument(index: int, names: Sequence[str]) -> str:
    """Return how errors refer to a positional argument."""
    return f"argument {names[index]!r}" if index < len(names) else f"argument {index + 1}"


def _encode_keywords(kwargs: Mapping[str, object], bytes_left: int) -> str:
    pairs: list[str] = []
    for name, value in kwargs.items():
        try:
            key = _write_argument_name(name)
        except ValueRefused as error:
            raise error.error("keyword arguments") from None
        try:
            text = _WRITERS_BY_TYPE.get(type(value), _write_unregistered_type)(value, 0, bytes_left)
        except ValueRefused as error:
            raise error.error(f"argument {name!r}") from None
        pairs.append(f"{key}:{text}")
        if (bytes_left := bytes_left - len(pairs[-1])) < 0:
            raise SizeLimitExceeded(-bytes_left)
    return _join_json_object(pairs)


def _write_none(_value: None, _depth: int, _bytes_left: int) -> str:
    return "null"


def _write_bool(value: bool, _depth: int, _bytes_left: int) -> str:  # noqa: FBT001 - called by type, like its peers
    return "true" if value else "false"


def _write_str(value: str, _depth: int, bytes_left: int) -> str:
    if len(value) > bytes_left:
        raise SizeLimitExceeded(len(value) - bytes_left)
    if (problem := describe_unstorable_char(value)) is not None:
        raise ValueRefused(f"the string has {problem}", "pass a string without it, or bytes")
    return _quote_json_string(value)


def _write_sequence(values: list[object] | tuple[object, ...], depth: int, bytes_left: int) -> str:
    check_depth(depth)
    encoded_items: list[str] = []
    try:
        for value in values:
            write = _WRITERS_BY_TYPE.get(type(value), _write_unregistered_type)
            encoded_items.append(text := write(value, depth + 1, bytes_left))
            if (bytes_left := bytes_left - len(text)) < 0:
                raise SizeLimitExceeded(-bytes_left)
    except ValueRefused as error:
        error.steps.append(f"[{len(encoded_items)}]")
        raise
    array = f"[{','.join(encoded_items)}]"
    return array if type(values) is list else tags.wrap_in_tag("tuple", array)


def _write_dict(values: dict[object, object], depth: int, bytes_left: int) -> str:
    check_depth(depth)
    pairs: list[str] = []
    for key, value in values.items():
        encoded_key = _write_dict_key(key, bytes_left)
        try:
            text = _WRITERS_BY_TYPE.get(type(value), _write_unregistered_type)(
                value, depth + 1, bytes_left
            )
        except ValueRefused as error:
            error.steps.append(format_key_path_segment(str.__str__(key)))
            raise
        pairs.append(f"{encoded_key}:{text}")
        if (bytes_left := bytes_left - len(pairs[-1])) < 0:
            raise SizeLimitExceeded(-bytes_left)
    return _join_json_object(pairs)


def _join_json_object(pairs: list[str]) -> str:
    if len(pairs) == 1 and pairs[0].startswith('"$'):
        return f'{{"${pairs[0][1:]}}}'  # one dollar more, so that it is not read as a tag
    return f"{{{','.join(pairs)}}}"


def _write_event(event: OutcomeEvent, depth: int, bytes_left: int) -> str:
    return tags.wrap_in_tag("event", _write_dict(tags.event_to_dict(event), depth, bytes_left))


def _write_object(stored: tags.StoredObject, depth: int, bytes_left: int) -> str:
    pairs = [f'"class":{_quote_json_string(stored.path)}']
    # The first field is the path, written above. The others are written unless they have their
    # default.
    for name in stored.__struct_fields__[1:]:
        if (part := getattr(stored, name)) != getattr(_EMPTY_OBJECT, name):
            write = _WRITERS_BY_TYPE.get(type(part), _write_unregistered_type)
            pairs.append(f'"{name}":{write(part, depth + 1, bytes_left)}')
    return tags.wrap_in_tag("object", _join_json_object(pairs))


def _write_dict_key(key: Any, bytes_left: int = MAX_PAYLOAD_BYTES) -> str:
    if not _is_string_type(type(key)) and not (
        _is_plain_django_choice(key) and isinstance(key, str)
    ):
        raise ValueRefused(f"a key is of type {type(key).__name__}", "use keys of type str")
    text = str.__str__(key)
    if len(text) > bytes_left:
        raise SizeLimitExceeded(len(text) - bytes_left)
    if (problem := describe_unstorable_char(text)) is not None:
        raise ValueRefused(f"the key {reprlib.repr(text)} has {problem}", "use keys without it")
    return _quote_json_string(text)


#: Cached, because every call writes the same few names. ``typed=True`` keeps an enum member, which
#: must be refused, from hitting the entry of a string that it equals.
_write_argument_name = lru_cache(maxsize=4096, typed=True)(_write_dict_key)


def _write_unregistered_type(value: Any, depth: int, bytes_left: int) -> str:
    if (write := tags.fallback_writer.get()) and (text := write(value)) is not None:
        return text
    if _is_plain_django_choice(value):
        return _WRITERS_BY_TYPE.get(type(value.value), _write_unregistered_type)(
            value.value, depth, bytes_left
        )
    if _is_string_type(type(value)):
        return _write_str(str.__str__(value), depth, bytes_left)
    # Other subclasses of dates are refused, because they would lose their methods or nanoseconds.
    if type(value).__module__ == "freezegun.api" and isinstance(value, date):
        write_date: _JsonWriter = tags.write_datetime if hasattr(value, "hour") else tags.write_date
        return write_date(value, depth, bytes_left)
    raise unsupported_type_error(type(value))


def _is_plain_django_choice(value: object) -> bool:
    """Return whether this is a member of Django's choices, and no fallback writer would get it."""
    return issubclass(type(value), Choices) and tags.fallback_writer.get() is None


def _is_string_type(value_type: type) -> bool:
    return issubclass(value_type, str) and not issubclass(value_type, Enum)


def check_depth(depth: int) -> None:
    """Refuse a container at this ``depth`` if it is nested too deeply."""
    if depth >= MAX_DEPTH:
        raise ValueRefused(
            f"it is nested deeper than {MAX_DEPTH} levels, or contains itself",
            "pass a flatter value",
        )


def _reject_non_finite_constant(name: str) -> NoReturn:
    raise UndecodablePayload(f"not JSON: {name} is not a number")


_WRITERS_BY_TYPE: Final[dict[type, _JsonWriter]] = {
    type(None): _write_none,
    bool: _write_bool,
    int: tags.write_int,
    float: tags.write_float,
    str: _write_str,
    list: _write_sequence,
    tuple: _write_sequence,
    dict: _write_dict,
    datetime: tags.write_datetime,
    date: tags.write_date,
    time: tags.write_time,
    timedelta: tags.write_timedelta,
    Decimal: tags.write_decimal,
    UUID: tags.write_uuid,
    bytes: tags.write_bytes,
    OutcomeEvent: _write_event,
    tags.IntWithMetadata: tags.write_int_with_metadata,
    tags.ObjectFields: _write_dict,
    tags.Secret: tags.write_secret,
    tags.StoredObject: _write_object,
}

_build_decoder: Final = partial(
    json.JSONDecoder,
    parse_constant=_reject_non_finite_constant,
    parse_float=tags.parse_finite_float,
)
_PLAIN_DECODER: Final = _build_decoder()
_TAGGED_DECODER: Final = _build_decoder(object_pairs_hook=tags.decode_tagged_object)
#: Returns each typed value as a ``StoredObject``, from which it can be restored.
OBJECT_DECODER: Final = _build_decoder(object_pairs_hook=tags.decode_keeping_objects)
#: Returns typed values as pages show them, and as searches find them.
DISPLAY_DECODER: Final = _build_decoder(
    object_pairs_hook=partial(tags.decode_keeping_objects, view=tags.StoredObject.with_class_name)
)
#: Returns everything in a typed value that an error could quote.
MASKING_DECODER: Final = _build_decoder(
    object_pairs_hook=partial(tags.decode_keeping_objects, view=tags.StoredObject.with_attributes)
)
