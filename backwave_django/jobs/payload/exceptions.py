"""Stores exceptions as text, so that a later attempt can raise the error of a ``ctx.remember``.

The text has the class, the cause, and those arguments and attributes that the codec can store.
Under ``packed``, which older releases ignore, it has other values that exceptions often hold, such
as exceptions and HTTP headers. Only subclasses of ``Exception`` and ``Enum``, and the classes in
``_UNPACK``, are ever made from it.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from email.message import Message
from enum import Enum
from http.client import HTTPMessage
from importlib import import_module
from io import BytesIO
from pathlib import Path
from types import MemberDescriptorType
from typing import Any, Final, TypeVar
from urllib.error import HTTPError

from django.core.exceptions import ValidationError
from django.utils.functional import Promise
from django.utils.safestring import SafeString

from backwave_django.core.bounds import MAX_MESSAGE_CHARS
from backwave_django.core.errors import PayloadTooLarge, UndecodablePayload, UnserializableValue
from backwave_django.core.texts import make_storable
from backwave_django.jobs.payload.codec import decode, encode, encode_exact

T = TypeVar("T")

#: The limit for each argument and attribute, and how many of them are kept.
_MOST_BYTES: Final = 16 * 1024
_MOST_VALUES: Final = 30
#: How many values inside the arguments and attributes are kept, and how deep they may be.
_MOST_PACKED: Final = 2_000
_MOST_DEPTH: Final = 12
#: The attribute that holds the keys under which an exception is saved. A table of the exceptions
#: themselves would keep their frames alive.
MARK: Final = "_backwave_mark"
#: Attributes that the class makes by itself, or that only serve tracebacks and finalizers.
_UNKEPT: Final = frozenset({MARK, "__weakref__", "__suppress_context__"})
_UNKEPT_OF_HTTP: Final = _UNKEPT | {"_closer", "file"}


def encode_exception(error: Exception) -> str:
    """Return an exception as text. An argument that cannot be stored becomes a text."""
    found = _describe(error, iter(range(_MOST_PACKED)))
    try:
        return encode(found, where="exception")
    except (PayloadTooLarge, UnserializableValue):  # a large group
        lost = [*found["lost"], *(str(place) for place, _ in found["packed"]), "exceptions"]
        return encode(found | {"members": [], "packed": [], "lost": lost}, where="exception")


def decode_exception(text: str) -> tuple[Exception, list[str]]:
    """Rebuild a saved exception. Return it with the names of the values that were not restored.

    Raises ``UndecodablePayload``.
    """
    lost: list[str] = []
    try:
        return _build(decode(text), lost), lost
    except (KeyError, TypeError, ValueError, AttributeError) as error:
        raise UndecodablePayload(f"not an exception: {error!r}") from error


def _attributes_of(error: BaseException) -> dict[str, object]:
    """Return the attributes of an exception, with its slots, such as ``OSError.filename``."""
    slots = {
        name: value
        for kind in type(error).__mro__
        for name, slot in vars(kind).items()
        if isinstance(slot, MemberDescriptorType) and kind is not BaseExceptionGroup
        if (value := getattr(error, name, None)) is not None
    }
    unkept = _UNKEPT_OF_HTTP if isinstance(error, HTTPError) else _UNKEPT
    return {name: value for name, value in (slots | vars(error)).items() if name not in unkept}


def _describe(error: BaseException, budget: Iterator[int], depth: int = 0) -> dict[str, Any]:
    named = list(_attributes_of(error).items())
    attributes = dict(named[:_MOST_VALUES])
    members = error.exceptions if isinstance(error, BaseExceptionGroup) else ()
    values = [*enumerate(error.args[: 1 if members else _MOST_VALUES]), *attributes.items()]
    # Older releases cannot read an exception with a read-only slot among its attributes.
    slots = attributes.keys() - vars(error).keys() - {"filename"}
    attributes = {name: value for name, value in attributes.items() if name not in slots}
    packed, lost = [], [name for name, _ in named[_MOST_VALUES:]]
    for place, value in (*values, ("__cause__", error.__cause__)):
        try:
            if place in slots or isinstance(value, SafeString) or not _fits(value):
                packed.append([place, _pack(value, error, budget, depth)])
        except ValueError:
            lost.append(place if isinstance(place, str) else f"args[{place}]")
    if isinstance(error, ValidationError) and getattr(error, "params", None):
        # Django fills the message in later. Params may hold a model, or choose a lazy plural.
        with suppress(KeyError, TypeError, ValueError):  # They do not fit the message.
            text = error.messages[0]
            if "params" in lost:
                packed += [["message", ["plain", text]], ["params", ["plain", None]]]
            elif not str(error.message):
                packed.append(["message", ["plain", text.replace("%", "%%")]])
    return {
        "packed": packed,
        "lost": lost,
        "module": type(error).__module__,
        "class": type(error).__qualname__,
        "args": [each if _fits(each) else _as_text(each) for each in error.args[:_MOST_VALUES]],
        "attributes": {name: value for name, value in attributes.items() if _fits(value)},
        "members": [_describe(member, budget, depth) for member in members],
        "enums": [
            [place, type(value).__module__, type(value).__qualname__, value.value]
            for place, value in (*enumerate(error.args[:_MOST_VALUES]), *attributes.items())
            if isinstance(value, Enum) and _fits(value.value)
        ],
    }


def _pack(value: Any, owner: BaseException, budget: Iterator[int], depth: int) -> list[Any]:
    """Encode an exception's argument or attribute as ``[kind, content]``, or raise ValueError."""
    if depth > _MOST_DEPTH or next(budget, None) is None:
        raise ValueError
    kind, content = type(value).__name__, value
    if value is owner:
        kind, content = "self", None
    elif isinstance(value, Exception):
        kind, content = "error", _describe(value, budget, depth + 1)
    elif isinstance(value, Enum) and _fits(value.value):
        kind, content = "enum", [type(value).__module__, type(value).__qualname__, value.value]
    elif type(value) in {list, tuple, set, frozenset, dict} or isinstance(value, Message):
        kind = "headers" if isinstance(value, Message) else kind
        items = value.items() if kind in {"dict", "headers"} else value
        return [kind, [_pack(each, owner, budget, depth + 1) for each in items]]
    elif isinstance(value, Promise | SafeString):
        kind, content = "safe" if isinstance(value, SafeString) else "plain", _as_text(value)
        content = str.__str__(value) if kind == "safe" else content
    else:
        kind, content = ("path", str(value)) if isinstance(value, Path) else ("plain", value)
    if not _fits(content, limit=_MOST_BYTES * 16):
        raise ValueError
    return [kind, content]


def _unpack(packed: list[Any], owner: Exception, lost: list[str]) -> object:
    kind, content = packed
    if kind == "self":
        return owner
    if kind == "error":
        return _build(content, lost)
    if kind in {"list", "tuple", "set", "frozenset", "dict", "headers"}:
        content = [_unpack(each, owner, lost) for each in content]
    return _UNPACK[kind](content)


def _as_headers(pairs: list[tuple[str, str]]) -> HTTPMessage:
    headers = HTTPMessage()
    for name, value in pairs:
        headers[name] = value
    return headers


_UNPACK: Final[dict[str, Callable[[Any], object]]] = {
    **{kind.__name__: kind for kind in (list, tuple, set, frozenset, dict)},
    "enum": lambda content: _find_class(Enum, content[0], content[1])(content[2]),
    "headers": _as_headers,
    "path": Path,
    "plain": lambda content: content,
    "safe": SafeString,
}


def _fits(value: object, *, limit: int = _MOST_BYTES) -> bool:
    try:
        encode_exact(value, lambda _odd: None, where="exception", limit=limit)
    except (PayloadTooLarge, UnserializableValue):
        return False
    return True


def _as_text(value: object) -> str:
    with suppress(Exception):
        return make_storable(str(value)[:MAX_MESSAGE_CHARS])
    return type(value).__name__


class _EmptyBody(BytesIO):
    """The body of a rebuilt ``HTTPError``."""

    def close(self) -> None:
        """Stay open, so that the job can still call ``read()``."""


def _build(found: Any, lost: list[str]) -> Exception:
    kind, args = _find_class(Exception, found["module"], found["class"]), found["args"]
    for place, module, name, value in found.get("enums", ()):
        values = args if isinstance(place, int) else found["attributes"]
        values[place] = _find_class(Enum, module, name)(value)
    if found["members"]:
        args = [args[0], [_build(member, lost) for member in found["members"]]]
    try:
        error = kind(*args)
    except Exception:  # Its constructor takes other values than it passes on.
        error = kind.__new__(kind, *args)
    if isinstance(error, HTTPError):  # Without a file, it raises KeyError for unknown attributes.
        HTTPError.__init__(error, "", 0, "", HTTPMessage(), _EmptyBody())
        error.close()  # Python 3.14 warns about one that is never closed.
    _fill(error, args, found, lost)
    return error


def _fill(error: Exception, args: list[Any], found: Any, lost: list[str]) -> None:
    """Restore the saved args and attributes of ``error``. Append any that fail to ``lost``."""
    lost += found.get("lost", ())
    for place, packed in found.get("packed", ()):
        values = args if isinstance(place, int) else found["attributes"]
        try:
            values[place] = _unpack(packed, error, lost)
        except (UndecodablePayload, TypeError, ValueError):  # A deploy has changed its class.
            lost.append(str(place))
    error.args = tuple(args)
    for name, value in found["attributes"].items():
        try:
            object.__setattr__(error, name, value)
        except AttributeError:
            lost += [name] if getattr(error, name, None) != value else []


def _find_class(base: type[T], module: str, name: str) -> type[T]:
    """Return the newest subclass of ``base`` with this name, even one defined in a function."""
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
