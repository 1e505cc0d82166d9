"""Stores what the exceptions of Pydantic and httpx hold, without importing either for that.

The exception of a ``ctx.remember`` call is saved, so that a later attempt can raise it again. The
``exceptions`` module does that, and calls this one for Pydantic's ``ValidationError``, and for the
request and the response of httpx, which API clients such as ``openai`` put into their exceptions.
"""

import reprlib
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from typing import Any, Final, Literal

lazy from pydantic_core import PydanticCustomError, ValidationError

from backwave_django.jobs.payload.extended_types import StoredObject

type Mode = Literal["python", "json"]

#: httpx2 is a fork with the same API.
_HTTP_CLASSES: Final = frozenset(
    f"{package}:{name}" for package in ("httpx", "httpx2") for name in ("Request", "Response")
)
_VALIDATION_ERROR: Final = "pydantic_core:ValidationError"
_MAX_BODY_BYTES: Final = 64 * 1024
_MAX_INPUT_CHARS: Final = 200_000


def _get_public_path(value: object) -> str:
    """Return the top-level package and the name of a value's class, as in ``httpx:Request``."""
    return f"{type(value).__module__.partition('.')[0]}:{type(value).__name__}"


def dump_http_message(message: Any) -> StoredObject | None:
    """Return a request or a response of httpx for the codec, or ``None`` for any other value.

    A request is stored without its headers, its body and the password in its URL.
    """
    if (path := _get_public_path(message)) not in _HTTP_CLASSES:
        return None
    if path.endswith(":Request"):
        url = str(message.url.copy_with(userinfo=b""))
        return StoredObject(path, fields={"method": message.method, "url": url})
    fields = {"status": message.status_code, "headers": list(message.headers.raw)}
    with suppress(RuntimeError):  # It was streamed.
        if len(message.content) <= _MAX_BODY_BYTES:
            fields["content"] = message.content
    with suppress(RuntimeError):  # It has no request.
        fields["request"] = dump_http_message(message.request)
    return StoredObject(path, fields=fields)


def load_http_message(stored: StoredObject) -> Any:
    """Return the request or response that ``dump_http_message`` has stored."""
    if stored.path not in _HTTP_CLASSES or (fields := stored.fields) is None:
        raise ValueError(stored.path)
    httpx = import_module(stored.path.partition(":")[0])
    if stored.path.endswith(":Request"):
        return httpx.Request(fields["method"], fields["url"])
    request = load_http_message(fields["request"]) if "request" in fields else None
    # If no content was stored, pass an empty stream and close it. Reading the response then raises
    # an error, so that it does not seem to be empty.
    response = httpx.Response(
        fields["status"], content=fields.get("content", iter(())), request=request
    )
    response.close()
    # The stored content is already decompressed. Given the headers, the constructor would
    # decompress it again.
    response.headers = httpx.Headers(fields["headers"])
    return response


def dump_validation_error(error: Any, pack: Callable[[object], object]) -> StoredObject | None:
    """Return Pydantic's ``ValidationError`` for the codec, or ``None`` for any other exception.

    ``pack`` serializes an input or a context as ``[kind, content]``, or raises ``ValueError``.
    """
    if _get_public_path(error) != _VALIDATION_ERROR:
        return None
    # Each "line" is a dict that describes one error. ``lost`` names what could not be stored.
    lines = error.errors(include_url=False)
    lost = set()
    chars_left = _MAX_INPUT_CHARS
    for line in lines:
        for key in line.keys() & {"input", "ctx"}:
            packed = None
            with suppress(ValueError):
                packed = pack(line[key])
                chars_left -= len(repr(packed))  # Each missing field repeats the whole input.
            if packed is None or chars_left < 0:
                # Store a short text in place of an input, and nothing in place of a context. The
                # kind "plain" is unpacked as it is.
                packed = ["plain", reprlib.repr(line[key]) if key == "input" else None]
                lost.add(f"the {key} of some errors")
            line[key] = packed
    # Only the exception's text reveals whether the model has ``hide_input_in_errors``.
    fields = {"title": error.title, "errors": lines, "hides_input": "input_value" not in str(error)}
    return StoredObject(_VALIDATION_ERROR, fields=fields | {"lost": sorted(lost)})


def load_validation_error(fields: dict[str, Any], unpack: Callable[[Any], object]) -> Exception:
    """Return the exception whose ``fields`` were stored by ``dump_validation_error``."""
    lines = [
        line | {key: unpack(line[key]) for key in line.keys() & {"input", "ctx"}}
        for line in fields["errors"]
    ]
    # Some messages depend on whether JSON was validated, which the exception does not reveal. So
    # choose the mode that reproduces more of the stored messages.
    python_count = sum(_has_standard_message(line, "python") for line in lines)
    json_count = sum(_has_standard_message(line, "json") for line in lines)
    mode: Mode = "json" if json_count > python_count else "python"
    for line in lines:
        if not _has_standard_message(line, mode):
            line["type"] = PydanticCustomError(line["type"], line["msg"], line.pop("ctx", None))
    return ValidationError.from_exception_data(fields["title"], lines, mode, fields["hides_input"])


def _has_standard_message(line: Any, mode: Mode) -> bool:
    """Return whether Pydantic gives an error of this type the message that was stored."""
    try:
        rebuilt = ValidationError.from_exception_data("", [line], mode)
    except KeyError, TypeError:  # The project has defined this type of error.
        return False
    return bool(rebuilt.errors()[0]["msg"] == line["msg"])
