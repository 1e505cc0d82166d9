"""Stores what the exceptions of Pydantic and httpx hold, without importing either for that.

API clients such as ``openai`` put the request and the response of httpx into their own exceptions.
"""

import reprlib
from collections.abc import Callable
from contextlib import suppress
from importlib import import_module
from typing import Any, Final

lazy from pydantic_core import PydanticCustomError, ValidationError

from backwave_django.jobs.payload.extended_types import StoredObject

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
    # Without its content, the response raises an error when it is read, rather than seem empty.
    response = httpx.Response(
        fields["status"], content=fields.get("content", iter(())), request=request
    )
    response.close()
    # The constructor would decompress the content a second time.
    response.headers = httpx.Headers(fields["headers"])
    return response


def dump_validation_error(error: Any, pack: Callable[[object], object]) -> StoredObject | None:
    """Return Pydantic's ``ValidationError`` for the codec, or ``None`` for any other exception.

    ``pack`` serializes an input or a context, or raises ``ValueError``.
    """
    if _get_public_path(error) != _VALIDATION_ERROR:
        return None
    lines = error.errors(include_url=False)
    lost = set()
    chars_left = _MAX_INPUT_CHARS
    for line in lines:
        for key in line.keys() & {"input", "ctx"}:
            value = line[key]
            try:
                line[key] = pack(value)
                # Each missing field repeats the whole input.
                if (chars_left := chars_left - len(repr(line[key]))) < 0:
                    raise ValueError  # noqa: TRY301 - as pack does
            except ValueError:
                line[key] = ["plain", reprlib.repr(value) if key == "input" else None]
                lost.add(f"the {key} of some errors")
    fields = {"title": error.title, "errors": lines, "hides_input": "input_value" not in str(error)}
    return StoredObject(_VALIDATION_ERROR, fields=fields | {"lost": sorted(lost)})


def load_validation_error(fields: dict[str, Any], unpack: Callable[[Any], object]) -> Exception:
    """Return the exception whose ``fields`` were stored by ``dump_validation_error``."""
    build: Any = ValidationError.from_exception_data

    def has_standard_message(line: dict[str, Any], mode: str) -> bool:
        try:
            return bool(build("", [line], mode).errors()[0]["msg"] == line["msg"])
        except KeyError, TypeError:  # The project has defined this type of error.
            return False

    lines = [
        line | {key: unpack(line[key]) for key in line.keys() & {"input", "ctx"}}
        for line in fields["errors"]
    ]
    # Some messages depend on whether JSON was validated, which the exception does not reveal. So
    # choose the mode that reproduces more of the stored messages.
    mode = max(("python", "json"), key=lambda m: sum(has_standard_message(x, m) for x in lines))
    for line in lines:
        if not has_standard_message(line, mode):
            line["type"] = PydanticCustomError(line["type"], line["msg"], line.pop("ctx", None))
    error: Exception = build(fields["title"], lines, mode, fields["hides_input"])
    return error
