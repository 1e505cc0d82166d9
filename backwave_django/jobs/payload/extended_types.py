"""Writes and reads the types that JSON lacks, each as an object with one key, the *tag*.

``{"$uuid": "..."}`` is a UUID. Only an object whose one key starts with a dollar is a tag; where a
user's own dict looks like one, its key is written with one dollar more, and reading takes that one
off again. So objects can be read from the inside out, in one pass of the JSON parser.

A number stays a plain JSON number only if every database gives it back unchanged. PostgreSQL's
``jsonb`` stores numbers as exact decimals: an exponent is written out (``1e300`` would come back as
an integer) and a negative zero loses its sign. Such floats are tagged.

A tag may come twice in its object. The first then holds a note, such as the zone of a datetime.
JSON parsers keep the last of two equal keys, so releases that know no notes still read the value.

A typed value is stored as a ``StoredObject``, with the name of its class.

All ``write_`` functions take the same arguments: the value, how deeply it is nested, and how many
bytes the size limit has left. Most need only the value.
"""

import base64
import json
import math
import re
import reprlib
from collections.abc import Callable, Sequence
from contextlib import suppress
from contextvars import ContextVar
from copy import copy
from dataclasses import fields
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Any, Final, Self
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec

from backwave_django.core.errors import UndecodablePayload
from backwave_django.core.lifecycle.observers import OutcomeEvent
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.jobs.payload.errors import SizeLimitExceeded, ValueRefused

# 617 digits. The interpreter refuses to convert decimal text of more than 4,300 digits, or of as
# few as 640 where it is configured so; hexadecimal text has no such limit.
PLAIN_INT_BITS: Final = 2048

_EVENT_FIELDS: Final = tuple(field.name for field in fields(OutcomeEvent))


#: Gets each value or zone that the codec would simplify or refuse. It may return the value's text.
type FallbackWriter = Callable[[object], str | None]
fallback_writer: Final[ContextVar[FallbackWriter | None]] = ContextVar(
    "backwave_write_odd", default=None
)

#: Pages show ``MASK`` instead of a secret. A payload without ``SECRET_TAG`` has no secret.
MASK: Final = "********"
SECRET_TAG: Final = '"$secret"'  # noqa: S105 - not a password
#: The key under which the admin shows the class of an object, beside its fields.
CLASS_KEY: Final = "$class"


class Secret(str):
    """An encrypted value.

    As a string it is only asterisks, so no page or log can reveal it.
    """

    __slots__ = ("token",)
    token: str

    def __new__(cls, token: str) -> Self:
        """Return the secret whose ciphertext is ``token``."""
        secret = super().__new__(cls, MASK)
        secret.token = token
        return secret


class IntWithMetadata(int):
    """An integer that is stored with a ``note``, such as the digest of ``ctx.chunks``."""

    note: dict[str, Any]

    def __new__(cls, number: int, note: dict[str, Any]) -> Self:
        """Create the integer ``number`` with the metadata ``note``.

        ``note`` must be plain JSON.
        """
        instance = super().__new__(cls, number)
        instance.note = note
        return instance


class StoredObject(msgspec.Struct, forbid_unknown_fields=True, rename={"path": "class"}):
    """A typed value as it is stored under the tag ``$object``. See ``typed``.

    Its content is in one of ``fields``, ``items``, ``secret`` and ``value``.
    """

    path: str
    #: The checksums of the annotations that the fields had.
    types: str = ""
    #: The name of an enum's member.
    member: str = ""
    #: The type parameters of a generic Pydantic model.
    parameters: list[Any] = []
    fields: dict[str, Any] | None = None
    items: list[list[Any]] | None = None
    secret: Any = None
    value: Any = None
    #: The attributes that are not fields, and the fields that Pydantic counts as unset.
    attributes: dict[str, Any] = {}
    unset: list[str] = []

    @property
    def class_name(self) -> str:
        """The name of the class, without its module."""
        return re.split("[:.]", self.path)[-1]

    def with_class_name(self) -> object:
        """Return what ``for_display`` does, but with the class's name before any fields."""
        if self.fields is None:
            return self.for_display()
        return {CLASS_KEY: self.class_name} | self.fields

    def with_attributes(self) -> object:
        """Return what ``for_display`` does, but with private attributes too."""
        return self.for_display() if self.fields is None else self.attributes | self.fields

    def for_display(self) -> object:
        """Return the content as plain data. A secret keeps the name by which it gets masked."""
        if self.items is not None:
            return {str(key): item for key, item in self.items}
        if self.secret is not None:
            return {"secret": self.secret}
        return self.value if self.fields is None else self.fields


class ObjectFields(dict[str, Any]):
    """The fields of an object as an upcast gets them: a dict that knows where it came from."""

    origin: StoredObject | None = None

    @property
    def class_name(self) -> str:
        """The name of the class that the object was stored with."""
        return self.origin.class_name if self.origin else ""

    def copy(self) -> Self:
        """Return a shallow copy with the same origin."""
        return copy(self)

    def __or__(self, other: Any) -> Any:
        merged = self.copy()
        merged.update(other)
        return merged


def has_stored_object(value: Any) -> bool:
    """Return whether a decoded value contains a ``StoredObject``."""
    if isinstance(value, dict | list | tuple):
        return any(map(has_stored_object, value.values() if isinstance(value, dict) else value))
    return isinstance(value, StoredObject)


class _JobFunctions(msgspec.Struct):
    """Two lookups of the registry, which imports this module and so cannot be imported here.

    The registry fills them in. Stored classes are found through the annotations of job types.
    """

    find: Callable[[str], Callable[..., Any] | None] = lambda _wire_name: None
    all: Callable[[], Sequence[Callable[..., Any]]] = tuple


job_functions: Final = _JobFunctions()


def write_int_with_metadata(value: IntWithMetadata, _depth: int, _bytes_left: int) -> str:
    """Return the JSON of an integer together with its extra data (``value.note``)."""
    return wrap_in_tag_with_metadata("int", f'"{value:#x}"', note=value.note)


def write_secret(value: Secret, depth: int, _bytes_left: int) -> str:
    """Return the JSON of a secret.

    A nested secret is rejected, because only whole arguments are decrypted.
    """
    if depth:
        raise ValueRefused("it is the mask of a secret", "pass it as a separate argument")
    return wrap_in_tag("secret", json.dumps(value.token))


def wrap_in_tag(tag: str, json_text: str) -> str:
    """Return ``json_text`` wrapped in an object whose only key is ``$tag``."""
    return f'{{"${tag}":{json_text}}}'


def wrap_in_tag_with_metadata(tag: str, json_text: str, *, note: dict[str, Any]) -> str:
    """Wrap ``json_text`` in a ``$tag`` object, with optional metadata.

    The metadata, ``note``, is omitted if it is empty.
    """
    if not note:
        return wrap_in_tag(tag, json_text)
    return f'{{"${tag}":{json.dumps(note, separators=(",", ":"))},"${tag}":{json_text}}}'


def write_int(value: int, _depth: int, _bytes_left: int) -> str:
    """Return the JSON of an integer, exact at any size."""
    if value.bit_length() > PLAIN_INT_BITS:
        return wrap_in_tag("int", f'"{value:#x}"')
    return str(value)


def write_float(value: float, _depth: int, _bytes_left: int) -> str:
    """Return the JSON of a float, exact in every database. Refuses NaN and infinities."""
    if not math.isfinite(value):
        raise ValueRefused(
            f"the float {value} is not a JSON number", "pass None, or a finite number"
        )
    text = repr(value)
    if "e" in text or text == "-0.0":
        return wrap_in_tag("float", f'"{text}"')
    return text


def write_decimal(value: Decimal, _depth: int, _bytes_left: int) -> str:
    """Return the JSON of a ``Decimal``, with all its digits.

    NaN and infinities are rejected.
    """
    if not value.is_finite():
        raise ValueRefused(f"the Decimal {value} is not a number", "pass None, or a finite number")
    return wrap_in_tag("decimal", f'"{value}"')


def write_datetime(value: datetime, _depth: int, _bytes_left: int) -> str:
    """Return the JSON of a datetime, with its microseconds, offset and zone."""
    return wrap_in_tag_with_metadata(
        "datetime", f'"{_iso_with_offset(value)}"', note=_get_zone_metadata(value)
    )


def write_time(value: time, _depth: int, _bytes_left: int) -> str:
    """Return the JSON of a time of day, with its microseconds and its offset from UTC."""
    return wrap_in_tag_with_metadata(
        "time", f'"{_iso_with_offset(value)}"', note=_get_zone_metadata(value)
    )


def write_date(value: date, _depth: int, _bytes_left: int) -> str:
    """Return the JSON of a date."""
    return wrap_in_tag("date", f'"{value.isoformat()}"')


def write_timedelta(value: timedelta, _depth: int, _bytes_left: int) -> str:
    """Return the JSON of a timedelta: its days, seconds and microseconds."""
    return wrap_in_tag("timedelta", f"[{value.days},{value.seconds},{value.microseconds}]")


def write_uuid(value: UUID, _depth: int, _bytes_left: int) -> str:
    """Return the JSON of a UUID."""
    return wrap_in_tag("uuid", f'"{value}"')


def write_bytes(value: bytes, _depth: int, bytes_left: int) -> str:
    """Return the JSON of bytes, in base64."""
    if len(value) > bytes_left:
        raise SizeLimitExceeded(len(value) - bytes_left)
    return wrap_in_tag("bytes", f'"{base64.b64encode(value).decode("ascii")}"')


def event_to_dict(event: OutcomeEvent) -> dict[object, object]:
    """Return the stored fields of an event, with states and causes as plain text."""
    values: dict[object, object] = {name: getattr(event, name) for name in _EVENT_FIELDS}
    return values | {
        "state": event.state.value,
        "cause": event.cause.value,
        "tags": dict(event.tags),
    }


def parse_finite_float(text: str) -> float:
    """Return the float that ``text`` spells. Raises ``ValueError`` unless it is finite."""
    value = float(text)
    if not math.isfinite(value):
        raise ValueError("a number is out of the range of a float")
    return value


def decode_tagged_object(pairs: list[tuple[str, Any]]) -> object:
    """Convert a parsed JSON object: ``{"$uuid": ...}`` and the like to values, others to dicts.

    Raises ``UndecodablePayload`` for an unknown tag and for one whose content does not fit.
    """
    parsed = dict(pairs)
    if len(parsed) != 1:
        return parsed
    ((key, content),) = parsed.items()
    if not key.startswith("$"):
        return parsed
    if key.startswith("$$"):
        return {key[1:]: content}
    read = _READERS_BY_TAG.get(key[1:])
    if read is None:
        raise UndecodablePayload(f"unknown tag {reprlib.repr(key)}")
    try:
        value = read(content)
        # If the tag came twice, ``pairs[0][1]`` is its note.
        if len(pairs) > 1 and isinstance(value, datetime):
            return _restore_time_zone(_restore_fold_and_zone_name(value, pairs[0][1]), pairs[0][1])
        if len(pairs) > 1 and isinstance(value, time):
            return _restore_fold_and_zone_name(value, pairs[0][1])
    except ArithmeticError, LookupError, TypeError, ValueError:
        # The content is left out, because payloads may hold secrets that must not be logged.
        raise UndecodablePayload(f"the content of a tag {key} does not fit it") from None
    return value


def decode_keeping_objects(
    pairs: list[tuple[str, Any]], view: Callable[[StoredObject], object] | None = None
) -> object:
    """Like ``decode_tagged_object``, but return a typed value as a ``StoredObject``.

    With ``view``, return what that function makes of it.
    """
    if len(pairs) == 1 and pairs[0][0] == "$object":
        stored = _read_object(pairs[0][1])
        return view(stored) if view else stored
    return decode_tagged_object(pairs)


def _read_object(content: object) -> StoredObject:
    try:
        return msgspec.convert(content, StoredObject)
    except msgspec.ValidationError:
        raise UndecodablePayload("the content of a tag $object does not fit it") from None


def _get_zone_metadata(value: datetime | time) -> dict[str, Any]:
    """Return the details that a value's ISO string lacks.

    These are its fold and the name of its time zone.
    """
    zone = value.tzinfo
    note: dict[str, Any] = {"fold": 1} if value.fold else {}
    if isinstance(zone, ZoneInfo) and zone.key:
        note["zone"] = zone.key
    elif isinstance(zone, timezone):
        if zone.tzname(None) != timezone(zone.utcoffset(None)).tzname(None):
            note["name"] = zone.tzname(None)
    elif zone is not None and (write := fallback_writer.get()):
        # The zone is reduced to its offset. This call only lets the fallback writer know of that.
        write(zone)
    return note


def _restore_fold_and_zone_name[DatetimeOrTime: (datetime, time)](
    value: DatetimeOrTime, note: dict[str, Any]
) -> DatetimeOrTime:
    if "name" in note and (offset := value.utcoffset()) is not None:
        value = value.replace(tzinfo=timezone(offset, note["name"]))
    return value.replace(fold=int("fold" in note))


def _restore_time_zone(value: datetime, note: dict[str, Any]) -> datetime:
    """Return the same instant in the time zone ``note["zone"]``.

    The instant is preserved even if the zone's rules have changed.
    """
    with suppress(KeyError, OSError):  # There is no zone, or this machine does not know it.
        zoned = value.replace(tzinfo=ZoneInfo(note["zone"]))
        return zoned if zoned.utcoffset() == value.utcoffset() else value.astimezone(zoned.tzinfo)
    return value


def _iso_with_offset(value: datetime | time) -> str:
    if value.tzinfo is not None and value.utcoffset() is None:
        raise ValueRefused(
            f"the time zone of a {type(value).__name__} has no UTC offset",
            "pass it without a time zone, and pass the zone's name separately",
        )
    return value.isoformat()


def _require_string(content: object) -> str:
    if not isinstance(content, str):
        raise TypeError
    return content


def _read_decimal(content: object) -> Decimal:
    value = Decimal(_require_string(content))
    if not value.is_finite():
        raise ValueError
    return value


def _read_timedelta(content: object) -> timedelta:
    match content:
        case [int(days), int(seconds), int(microseconds)]:
            return timedelta(days=days, seconds=seconds, microseconds=microseconds)
        case _:
            raise ValueError


def _read_event(content: object) -> OutcomeEvent:
    if not isinstance(content, dict):
        raise TypeError
    # A newer release may write more of an event than this one knows.
    known_fields = {name: value for name, value in content.items() if name in _EVENT_FIELDS}
    known_fields["state"] = JobState(known_fields["state"])
    known_fields["cause"] = Cause(known_fields["cause"])
    return OutcomeEvent(**known_fields)


def _read_tuple(content: object) -> tuple[object, ...]:
    if not isinstance(content, list):
        raise TypeError
    return tuple(content)


_READERS_BY_TAG: Final[dict[str, Callable[[object], object]]] = {
    "bytes": lambda content: base64.b64decode(_require_string(content), validate=True),
    "date": lambda content: date.fromisoformat(_require_string(content)),
    "datetime": lambda content: datetime.fromisoformat(_require_string(content)),
    "decimal": _read_decimal,
    "event": _read_event,
    "float": lambda content: parse_finite_float(_require_string(content)),
    "int": lambda content: int(_require_string(content), 16),
    "object": lambda content: _read_object(content).for_display(),
    "secret": lambda content: Secret(_require_string(content)),
    "time": lambda content: time.fromisoformat(_require_string(content)),
    "timedelta": _read_timedelta,
    "tuple": _read_tuple,
    "uuid": lambda content: UUID(_require_string(content)),
}
