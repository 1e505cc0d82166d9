"""Stores exceptions as text, so that a later attempt can raise the error of a ``ctx.remember``.

The text is JSON with the class, the cause, and those arguments and attributes that the payload
codec can store. Its ``packed`` field has other values that exceptions often hold, such as nested
exceptions and HTTP headers, each as ``[kind, content]``. Decoding only ever creates subclasses of
``Exception`` and ``Enum``, and what ``_DESERIALIZERS_BY_KIND`` returns.

An exception that quotes a secret argument is stored in the ``encrypted`` field. Masking the secret
would not do, because the job might then handle the exception differently in its next attempt. The
stored format always has the plain fields too, so they get a copy without the values that quote it.
"""

import re
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from email.message import Message
from enum import Enum
from http.client import HTTPMessage
from importlib import import_module
from io import BytesIO
from pathlib import Path
from types import MemberDescriptorType
from typing import Any, Final
from urllib.error import HTTPError

from django.core.exceptions import ValidationError
from django.utils.functional import Promise
from django.utils.safestring import SafeString

from backwave_django.core.bounds import MAX_MESSAGE_CHARS, MAX_OUTPUT_BYTES
from backwave_django.core.errors import PayloadTooLarge, UndecodablePayload, UnserializableValue
from backwave_django.core.strings import make_storable
from backwave_django.jobs.payload import library_errors
from backwave_django.jobs.payload.codec import OBJECT_DECODER, decode, encode, encode_with_fallback
from backwave_django.jobs.payload.encryption import decrypt, encrypt
from backwave_django.jobs.payload.extended_types import MASK, Secret
from backwave_django.jobs.payload.values import restore_objects
lazy from backwave_django.jobs.payload.typed.dump import dump

#: The limit for each argument and attribute, and how many of them are kept.
_MAX_VALUE_BYTES: Final = 16 * 1024
_MAX_TOP_LEVEL_VALUES: Final = 30
#: The limit for the content of one packed value, which may be a whole nested exception.
_MAX_PACKED_BYTES: Final = 16 * _MAX_VALUE_BYTES
#: How many values inside the arguments and attributes are kept, and how deep they may be.
_MAX_NESTED_VALUES: Final = 2_000
_MAX_NESTING_DEPTH: Final = 12
#: The attribute in which an exception object notes the names of the rows that it is saved in. A
#: table of the exceptions themselves would keep their frames alive.
SAVED_KEYS_ATTRIBUTE: Final = "_backwave_mark"
#: Attributes that the class makes by itself, or that only serve tracebacks and finalizers.
_SKIPPED_ATTRIBUTES: Final = frozenset(
    {SAVED_KEYS_ATTRIBUTE, "__weakref__", "__suppress_context__"}
)
_SKIPPED_HTTP_ERROR_ATTRIBUTES: Final = _SKIPPED_ATTRIBUTES | {"_closer", "file"}


def encode_exception(error: Exception, *, mask_secrets: Callable[[str], str] = str) -> str:
    """Return an exception as text. An argument that cannot be stored becomes a string.

    The exception is encrypted if ``mask_secrets`` finds something to mask in it.
    """
    serialized = _serialize_exception(error, iter(range(_MAX_NESTED_VALUES)))
    try:
        text = encode(serialized, where="exception")
    except PayloadTooLarge, UnserializableValue:
        # The whole is too much, as for a large group. Keep only the plain values, and list the
        # rest as lost. ``exceptions`` is the attribute that has a group's members.
        lost = [
            *serialized["lost"],
            *(str(index_or_name) for index_or_name, _ in serialized["packed"]),
            "exceptions",
        ]
        serialized |= {"members": [], "packed": [], "validation": None, "lost": lost}
        text = encode(serialized, where="exception")
    if not _quotes_secret(serialized, mask_secrets):
        return text
    token = encrypt(serialized, where="exception", limit=MAX_OUTPUT_BYTES).token
    stored = _remove_secrets(serialized, mask_secrets) | {"encrypted": token}
    return encode(stored, where="exception", limit=sys.maxsize)  # Each part is already limited.


def _quotes_secret(value: object, mask: Callable[[str], str]) -> bool:
    texts = [encode(value, where="exception")]
    with suppress(ValueError):  # It has an integer that is too long to print.
        texts.append(repr(value))  # A short secret in bytes would not be recognized in Base64.
    return any(mask(text) != text for text in texts)


def _remove_secrets(serialized: dict[str, Any], mask: Callable[[str], str]) -> dict[str, Any]:
    def is_safe(value: object) -> bool:
        return not _quotes_secret(value, mask)

    return serialized | {
        "packed": list(filter(is_safe, serialized["packed"])),
        "lost": [*filter(is_safe, serialized["lost"]), "the values that quote a secret"],
        "validation": serialized["validation"] if is_safe(serialized["validation"]) else None,
        "args": [arg if is_safe(arg) else MASK for arg in serialized["args"]],
        "attributes": dict(filter(is_safe, serialized["attributes"].items())),
        "members": [_remove_secrets(member, mask) for member in serialized["members"]],
        "enums": list(filter(is_safe, serialized["enums"])),
    }


def decode_exception(text: str) -> tuple[Exception, list[str]]:
    """Rebuild a saved exception. Return it with the names of the values that were not restored.

    Raises ``UndecodablePayload``.
    """
    lost: list[str] = []
    try:
        return _rebuild_exception(decrypt_exception(text), lost), lost
    except Exception as error:  # Its class may be any code.
        raise UndecodablePayload(f"not an exception: {error!r}") from error


def decrypt_exception(text: str) -> Any:
    """Return a saved exception's data, without needing its class. Raises ``NoDecryptionKey``."""
    serialized: Any = decode(text, tagged_decoder=OBJECT_DECODER)
    token = serialized.get("encrypted")
    return decrypt(Secret(token), tagged_decoder=OBJECT_DECODER) if token else serialized


def _get_exception_attributes(error: BaseException) -> dict[str, object]:
    """Return the attributes of an exception.

    They include its slots, such as ``OSError.filename``.
    """
    slots = {
        name: value
        for cls in type(error).__mro__
        for name, slot in vars(cls).items()
        if isinstance(slot, MemberDescriptorType) and cls is not BaseExceptionGroup
        if (value := getattr(error, name, None)) is not None
    }
    skipped = (
        _SKIPPED_HTTP_ERROR_ATTRIBUTES if isinstance(error, HTTPError) else _SKIPPED_ATTRIBUTES
    )
    return {name: value for name, value in (slots | vars(error)).items() if name not in skipped}


def _serialize_exception(
    error: BaseException, budget: Iterator[int], depth: int = 0
) -> dict[str, Any]:
    """Return an exception as a dict that the codec can store.

    ``args`` and ``attributes`` have the plain values, and ``enums`` says which of them are enum
    members. ``packed`` has the other values, each with its index or name. ``lost`` names those that
    cannot be stored, and ``members`` has the exceptions of a group. Each nested value takes one
    item from ``budget``, which so limits their total number.
    """
    all_attributes = list(_get_exception_attributes(error).items())
    attributes = dict(all_attributes[:_MAX_TOP_LEVEL_VALUES])
    members = error.exceptions if isinstance(error, BaseExceptionGroup) else ()
    # The second argument of a group is its list of exceptions, which is stored under ``members``.
    values = [
        *enumerate(error.args[: 1 if members else _MAX_TOP_LEVEL_VALUES]),
        *attributes.items(),
    ]
    # The attributes that are not in ``vars()`` are slots, which may be read-only. The format has
    # them under ``packed``. Only ``filename``, which is writable, stays among the attributes.
    slots = attributes.keys() - vars(error).keys() - {"filename"}
    attributes = {name: value for name, value in attributes.items() if name not in slots}
    packed = []
    lost = [name for name, _ in all_attributes[_MAX_TOP_LEVEL_VALUES:]]
    for index_or_name, value in (*values, ("__cause__", error.__cause__)):
        try:
            # As a plain value, a ``SafeString`` would come back as an ordinary string.
            if index_or_name in slots or isinstance(value, SafeString) or not _can_encode(value):
                packed.append([index_or_name, _serialize_nested_value(value, error, budget, depth)])
        except ValueError:
            lost.append(
                index_or_name if isinstance(index_or_name, str) else f"args[{index_or_name}]"
            )
    if isinstance(error, ValidationError) and getattr(error, "params", None):
        packed += _pack_validation_message(error, are_params_lost="params" in lost)
    return {
        "module": type(error).__module__,
        "class": type(error).__qualname__,
        "packed": packed,
        "lost": lost,
        "validation": library_errors.dump_validation_error(
            error, lambda value: _serialize_nested_value(value, error, budget, depth)
        ),
        "args": [
            arg if _can_encode(arg) else _to_storable_string(arg)
            for arg in error.args[:_MAX_TOP_LEVEL_VALUES]
        ],
        "attributes": {name: value for name, value in attributes.items() if _can_encode(value)},
        "members": [_serialize_exception(member, budget, depth) for member in members],
        "enums": [
            [index_or_name, type(value).__module__, type(value).__qualname__, value.value]
            for index_or_name, value in (
                *enumerate(error.args[:_MAX_TOP_LEVEL_VALUES]),
                *attributes.items(),
            )
            if isinstance(value, Enum) and _can_encode(value.value)
        ],
    }


def _pack_validation_message(error: ValidationError, *, are_params_lost: bool) -> list[list[Any]]:
    """Return the entries for ``packed`` that keep the message of an error with ``params``.

    Django stores a template, and fills it in from ``params`` only when the message is read. That
    needs no entries, unless the params or the template cannot be stored.
    """
    with suppress(KeyError, TypeError, ValueError):  # The params do not fit the template.
        message = error.messages[0]
        if are_params_lost:  # They hold a model, for example. Store the finished message.
            return [["message", ["plain", message]], ["params", ["plain", None]]]
        # A lazy plural is empty until the params choose its form. The finished message becomes the
        # template, which Django fills in again, so its percent signs are doubled.
        if not str(error.message):
            return [["message", ["plain", message.replace("%", "%%")]]]
    return []


def _serialize_nested_value(
    value: Any, owner: BaseException, budget: Iterator[int], depth: int
) -> list[Any]:
    """Serialize an exception's argument or attribute as ``[kind, content]``.

    ``owner`` is that exception, to which the value may refer back. Raises ``ValueError`` if the
    value cannot be stored.
    """
    if depth > _MAX_NESTING_DEPTH or next(budget, None) is None:
        raise ValueError
    kind = type(value).__name__
    content = value
    if value is owner:
        kind = "self"
        content = None
    elif isinstance(value, Exception):
        kind = "error"
        content = _serialize_exception(value, budget, depth + 1)
    elif isinstance(value, Enum) and _can_encode(value.value):
        kind = "enum"
        content = [type(value).__module__, type(value).__qualname__, value.value]
    elif type(value) in {list, tuple, set, frozenset, dict} or isinstance(value, Message):
        kind = "headers" if isinstance(value, Message) else kind
        items = value.items() if kind in {"dict", "headers"} else value
        return [kind, [_serialize_nested_value(item, owner, budget, depth + 1) for item in items]]
    elif isinstance(value, Promise | SafeString):
        # A lazy translation becomes its text. ``str.__str__`` copies a ``SafeString`` to a plain
        # ``str``, which ``str()`` would not do.
        kind = "safe" if isinstance(value, SafeString) else "plain"
        content = _to_storable_string(value)
        content = str.__str__(value) if kind == "safe" else content
    else:
        kind, content = _serialize_object(value)
    if not _can_encode(content, limit=_MAX_PACKED_BYTES):
        raise ValueError
    return [kind, content]


def _serialize_object(value: object) -> tuple[str, object]:
    """Return the kind and content of any other value. The caller checks that it can be stored."""
    if isinstance(value, Path):
        return "path", str(value)
    if message := library_errors.dump_http_message(value):
        return "httpx", message
    if not isinstance(value, str | bytes) and not _can_encode(value):
        with suppress(UnserializableValue):
            return "typed", dump(value, wire_name=None, where="exception", limit=_MAX_VALUE_BYTES)
    return "plain", value


def _deserialize_nested_value(
    packed: list[Any], owner: Exception | None, lost: list[str]
) -> object:
    kind, content = packed
    if kind == "self":
        return owner
    if kind == "error":
        return _rebuild_exception(content, lost)
    if kind in {"list", "tuple", "set", "frozenset", "dict", "headers"}:
        content = [_deserialize_nested_value(item, owner, lost) for item in content]
    return _DESERIALIZERS_BY_KIND[kind](content)


def _build_http_headers(pairs: list[tuple[str, str]]) -> HTTPMessage:
    headers = HTTPMessage()
    for name, value in pairs:
        headers[name] = value
    return headers


_DESERIALIZERS_BY_KIND: Final[dict[str, Callable[[Any], object]]] = {
    **{kind.__name__: kind for kind in (list, tuple, set, frozenset, dict)},
    "enum": lambda content: _find_subclass_by_name(Enum, content[0], content[1])(content[2]),
    "headers": _build_http_headers,
    "httpx": library_errors.load_http_message,
    "path": Path,
    "plain": lambda content: content,
    "safe": SafeString,
    "typed": lambda content: restore_objects(content, wire_name=None, where="exception"),
}


def _can_encode(value: object, *, limit: int = _MAX_VALUE_BYTES) -> bool:
    try:
        encode_with_fallback(value, lambda _unsupported: None, where="exception", limit=limit)
    except PayloadTooLarge, UnserializableValue:
        return False
    return True


def _to_storable_string(value: object) -> str:
    with suppress(Exception):
        return make_storable(str(value)[:MAX_MESSAGE_CHARS])
    return type(value).__name__


def find_exception_class_name(start: str) -> str | None:
    """Return the name of a saved exception's class, given only the ``start`` of its JSON."""
    found = re.search(r'"class":"(?:[^"]*\.)?(\w+)"', start)
    return found[1] if found else None


class _EmptyHttpErrorBody(BytesIO):
    """The body of a rebuilt ``HTTPError``."""

    def close(self) -> None:
        """Stay open, so that the job can still call ``read()``."""


def _rebuild_exception(serialized: Any, lost: list[str]) -> Exception:
    """Create the exception that ``_serialize_exception`` has described, and add to ``lost``.

    Enum members and the exceptions of a group are restored first, because the constructor gets
    them. Packed values come last, because they may refer to the exception itself.
    """
    error_class = _find_subclass_by_name(Exception, serialized["module"], serialized["class"])
    args = serialized["args"]
    for index_or_name, module, name, value in serialized.get("enums", ()):
        values = args if isinstance(index_or_name, int) else serialized["attributes"]
        values[index_or_name] = _find_subclass_by_name(Enum, module, name)(value)
    if serialized["members"]:
        args = [args[0], [_rebuild_exception(member, lost) for member in serialized["members"]]]
    if validation := serialized.get("validation"):
        lost += validation.fields["lost"]
        error = library_errors.load_validation_error(
            validation.fields, lambda packed: _deserialize_nested_value(packed, None, lost)
        )
    else:
        try:
            error = error_class(*args)
        except Exception:  # Its constructor takes other values than it passes on.
            error = error_class.__new__(error_class, *args)
    if isinstance(error, HTTPError):  # Without a file, it raises KeyError for unknown attributes.
        HTTPError.__init__(error, "", 0, "", HTTPMessage(), _EmptyHttpErrorBody())
        error.close()  # Python warns about one that is never closed.
    _restore_args_and_attributes(error, args, serialized, lost)
    return error


def _restore_args_and_attributes(
    error: Exception, args: list[Any], serialized: Any, lost: list[str]
) -> None:
    """Restore the saved args and attributes of ``error``.

    The names of those that cannot be restored are appended to ``lost``.
    """
    lost += serialized.get("lost", ())
    for index_or_name, packed in serialized.get("packed", ()):
        values = args if isinstance(index_or_name, int) else serialized["attributes"]
        try:
            values[index_or_name] = _deserialize_nested_value(packed, error, lost)
        except UndecodablePayload, TypeError, ValueError:  # A deploy has changed its class.
            lost.append(str(index_or_name))
    error.args = tuple(args)
    for name, value in serialized["attributes"].items():
        try:
            object.__setattr__(error, name, value)
        except AttributeError:
            # The attribute is read-only. It is lost only if the constructor gave it another value.
            lost += [name] if getattr(error, name, None) != value else []


def _find_subclass_by_name[T](base: type[T], module: str, name: str) -> type[T]:
    """Return the newest subclass of ``base`` with this module and name.

    This also finds classes that are defined inside a function.
    """
    with suppress(ImportError):
        # A class that has moved is still found under its former name.
        module = import_module(module).__name__
    pending = [base]
    while pending:
        candidate = pending.pop()
        if (candidate.__module__, candidate.__qualname__) == (module, name):
            return candidate
        pending += candidate.__subclasses__()
    raise UndecodablePayload(f"the class {module}.{name} does not exist")
