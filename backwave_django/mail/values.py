"""Converts the values of a message to forms that jobs can store, and back.

A value that the payload codec takes stays as it is. Any other becomes a dict with the key
``TYPE_TAG_KEY``.
"""

import email.policy
from collections.abc import Mapping, ValuesView
from collections.abc import Set as AbstractSet
from email.header import Header
from email.message import EmailMessage, Message, MIMEPart
from email.mime.base import MIMEBase
from enum import Enum
from typing import Any, Final

from django.utils.functional import Promise

from backwave_django.core.errors import UnserializableValue
from backwave_django.core.strings import is_storable
from backwave_django.jobs.payload.codec import encode

TYPE_TAG_KEY: Final = "backwave.kind"
_MAX_DEPTH: Final = 50
#: Django and Anymail treat each of these in another way. Subclasses come before their bases.
_MIME_PART_CLASSES: Final[dict[str, Any]] = {
    each.__name__: each for each in (MIMEBase, EmailMessage, MIMEPart, Message)
}


def serialize_value(value: object, *, where: str, depth: int = 0) -> Any:
    """Return ``value`` in a storable form.

    Raises ``UnserializableValue``, naming ``where``.
    """
    if depth > _MAX_DEPTH:
        raise UnserializableValue(where, "it is nested too deeply, or contains itself")

    def serialize_nested(item: object, step: object = "") -> Any:
        return serialize_value(item, where=f"{where}[{step!r}]", depth=depth + 1)

    if isinstance(value, Message):
        return {TYPE_TAG_KEY: "part", "value": serialize_nested(_serialize_mime_part(value))}
    if isinstance(value, Mapping):
        if all(type(key) is str and key != TYPE_TAG_KEY and is_storable(key) for key in value):
            return {key: serialize_nested(item, key) for key, item in value.items()}
        return {
            TYPE_TAG_KEY: "dict",
            "value": [serialize_nested(pair, pair[0]) for pair in value.items()],
        }
    if isinstance(value, list | tuple | AbstractSet | ValuesView):
        items = [serialize_nested(item, index) for index, item in enumerate(value)]
        return tuple(items) if isinstance(value, tuple) else items
    return _serialize_scalar(value, where=where)


def _serialize_scalar(value: object, *, where: str) -> Any:
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    if isinstance(value, Promise):
        value = str(value)
    # A member of an enum can be replaced by its value if both print the same.
    if isinstance(value, Enum) and isinstance(value, str | int) and str(value) == str(value.value):
        value = value.value
    if isinstance(value, str) and not isinstance(value, Enum):
        # This turns a subclass, such as SafeString, into a plain string.
        text = str.__str__(value)
        if is_storable(text):
            return text
        return {TYPE_TAG_KEY: "text", "value": text.encode(errors="surrogatepass")}
    encode(value, where=where)  # This only checks that the value can be stored.
    return value


def deserialize_value(value: Any) -> Any:
    """Rebuild a value of an email from the storable form that ``serialize_value`` returned."""
    if isinstance(value, list | tuple):
        return type(value)(map(deserialize_value, value))
    if not isinstance(value, dict):
        return value
    if TYPE_TAG_KEY not in value:
        return {key: deserialize_value(item) for key, item in value.items()}
    content = deserialize_value(value["value"])
    if value[TYPE_TAG_KEY] == "text":
        return content.decode(errors="surrogatepass")
    return dict(content) if value[TYPE_TAG_KEY] == "dict" else _deserialize_mime_part(**content)


def _serialize_mime_part(part: Message) -> dict[str, object]:
    """Return a MIME part as plain values, since writing it as bytes would alter it."""
    headers: Any = part.raw_items()
    return {
        "kind": next(name for name, kind in _MIME_PART_CLASSES.items() if isinstance(part, kind)),
        "is_modern": isinstance(part.policy, email.policy.EmailPolicy),
        "headers": [
            # The last item says whether the header is a parsed object, which has a name.
            (name, item.encode() if isinstance(item, Header) else item, hasattr(item, "name"))
            for name, item in headers
        ],
        "payload": vars(part)["_payload"],  # get_payload() replaces bytes that are not ASCII.
        "around": (part.preamble, part.epilogue),
        "default_type": part.get_default_type(),
    }


def _deserialize_mime_part(
    *,
    kind: str,
    is_modern: bool,
    headers: list[tuple[str, str, bool]],
    payload: Any,
    around: tuple[str | None, str | None],
    default_type: str,
) -> Message:
    policy: Any = email.policy.default if is_modern else email.policy.compat32
    part: Message = object.__new__(_MIME_PART_CLASSES[kind])  # MIMEBase() would add headers.
    Message.__init__(part, policy)
    for name, text, is_parsed in headers:
        part.set_raw(name, policy.header_factory(name, text) if is_parsed else text)
    part.set_payload(payload)
    part.preamble, part.epilogue = around
    part.set_default_type(default_type)
    return part
