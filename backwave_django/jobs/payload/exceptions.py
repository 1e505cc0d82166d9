"""Exceptions as text, so that a replay can raise what a remembered call has raised.

The text has the class, and those arguments and attributes that the codec can store, or that are
members of an enum. Only subclasses of ``Exception`` and ``Enum`` are ever made from it.
"""

from __future__ import annotations

from contextlib import suppress
from enum import Enum
from importlib import import_module
from typing import Any, Final, TypeVar

from backwave_django.core.bounds import MAX_MESSAGE_CHARS
from backwave_django.core.errors import PayloadTooLarge, UndecodablePayload, UnserializableValue
from backwave_django.core.texts import make_storable
from backwave_django.jobs.payload.codec import decode, encode

T = TypeVar("T")

#: The limit for each argument and attribute, and how many of them are kept.
_MOST_BYTES: Final = 16 * 1024
_MOST_VALUES: Final = 30
#: ``OSError`` keeps this outside its arguments and its ``__dict__``.
_FILENAME: Final = "filename"


def encode_exception(error: Exception) -> str:
    """Return an exception as text. An argument that cannot be stored becomes a text."""
    try:
        return encode(_describe(error), where="exception")
    except (PayloadTooLarge, UnserializableValue):  # a large group
        return encode(_describe(error) | {"members": []}, where="exception")


def decode_exception(text: str) -> Exception:
    """Return an exception like the one that was encoded. Raises ``UndecodablePayload``."""
    try:
        return _build(decode(text))
    except (KeyError, TypeError, ValueError, AttributeError) as error:
        raise UndecodablePayload(f"not an exception: {error!r}") from error


def _describe(error: BaseException) -> dict[str, Any]:
    attributes = dict(list(vars(error).items())[:_MOST_VALUES])
    if isinstance(error, OSError) and error.filename is not None:
        attributes[_FILENAME] = error.filename
    members = error.exceptions if isinstance(error, BaseExceptionGroup) else ()
    return {
        "module": type(error).__module__,
        "class": type(error).__qualname__,
        "args": [each if _fits(each) else _as_text(each) for each in error.args[:_MOST_VALUES]],
        "attributes": {name: value for name, value in attributes.items() if _fits(value)},
        "members": [_describe(member) for member in members],
        "enums": [
            [place, type(value).__module__, type(value).__qualname__, value.value]
            for place, value in (*enumerate(error.args[:_MOST_VALUES]), *attributes.items())
            if isinstance(value, Enum) and _fits(value.value)
        ],
    }


def _fits(value: object) -> bool:
    try:
        encode(value, where="exception", limit=_MOST_BYTES)
    except (PayloadTooLarge, UnserializableValue):
        return False
    return True


def _as_text(value: object) -> str:
    with suppress(Exception):
        return make_storable(str(value)[:MAX_MESSAGE_CHARS])
    return type(value).__name__


def _build(found: Any) -> Exception:
    kind, args = _find_class(Exception, found["module"], found["class"]), found["args"]
    for place, module, name, value in found.get("enums", ()):
        values = args if isinstance(place, int) else found["attributes"]
        values[place] = _find_class(Enum, module, name)(value)
    if found["members"]:
        args = [args[0], [_build(member) for member in found["members"]]]
    try:
        error = kind(*args)
    except Exception:  # Its constructor takes other values than it passes on.
        error = kind.__new__(kind, *args)
    error.args = tuple(args)
    for name, value in found["attributes"].items():
        object.__setattr__(error, name, value)
    return error


def _find_class(base: type[T], module: str, name: str) -> type[T]:
    """Return the newest class of that name. This also finds those that a function has defined."""
    with suppress(ImportError):
        # A class that has moved is still found under its former name.
        module = import_module(module).__name__
    left = [base]
    while left:
        kind = left.pop()
        if (kind.__module__, kind.__qualname__) == (module, name):
            return kind
        left += kind.__subclasses__()
    raise UndecodablePayload(f"the class {module}.{name} does not exist")
