"""Messages as plain values, and back. Fields are kept, not MIME, because API backends read them."""

from __future__ import annotations

import email
import email.policy
from email.message import Message, MIMEPart
from email.mime.base import MIMEBase
from functools import lru_cache
from typing import Any, Final

import django
from django.core.mail import EmailMessage, EmailMultiAlternatives
from django.utils.functional import Promise

from backwave_django.core.errors import InvalidOption, PayloadTooLarge, UnserializableValue
from backwave_django.core.texts import is_storable
from backwave_django.jobs.payload.codec import encode
from backwave_django.logs import SafeLogger

logger = SafeLogger("backwave")

MAX_MAIL_BYTES: Final = 25 * 2**20
_LISTS: Final = ("to", "cc", "bcc", "reply_to")
_FIELDS: Final = {
    *_LISTS,
    *("subject", "from_email", "body", "alternatives", "attachments", "extra_headers"),
    "connection",
}
_DJANGOS: Final = frozenset(dir(EmailMultiAlternatives))


def fields_of(message: EmailMessage) -> dict[str, Any]:
    """Return a message as values that jobs can store.

    Raises ``InvalidOption``, ``PayloadTooLarge``, and what Django raises for a bad header.
    """
    _refuse_own_rendering(type(message))
    body = _pack(message.body)
    alternatives = [[_pack(text), kind] for text, kind in getattr(message, "alternatives", ())]
    attachments = [_attachment(each) for each in message.attachments]
    contents = (body, *(each[0] for each in (*alternatives, *attachments)))
    size = sum(len(each[0] if isinstance(each, list) else each) for each in contents)
    if size > MAX_MAIL_BYTES:
        raise PayloadTooLarge("the mail", size, MAX_MAIL_BYTES)
    return {
        "id": str(message.message()["Message-ID"]),
        "subject": str(message.subject),
        "from_email": str(message.from_email),
        **{name: [str(each) for each in getattr(message, name) if each] for name in _LISTS},
        "headers": {str(name): _header(each) for name, each in message.extra_headers.items()},
        "body": body,
        "alternatives": alternatives,
        "attachments": attachments,
        "more": _other_attributes(message),
    }


def message_of(fields: dict[str, Any], *, with_id: bool) -> EmailMessage:
    """Return the message that ``fields_of`` stored. ``with_id`` keeps its first ``Message-ID``."""
    headers = fields["headers"]
    if with_id and "message-id" not in map(str.lower, headers):
        headers = {**headers, "Message-ID": fields["id"]}
    message = EmailMultiAlternatives(
        **{name: fields[name] for name in ("subject", "from_email", *_LISTS)},
        body=_unpack(fields["body"]),
        headers=headers,
        alternatives=[(_unpack(text), kind) for text, kind in fields["alternatives"]],
    )
    for content, *described in fields["attachments"]:
        if described:
            message.attach(described[0], _unpack(content), described[1])
        else:
            message.attach(_mime_part(content))
    vars(message).update(fields["more"])
    return message


def _refuse_own_rendering(kind: type) -> None:
    for name in _DJANGOS:
        renders = name in {"message", "recipients"} or (name[0] == "_" and name[1] != "_")
        own = getattr(kind, name, None)
        if renders and callable(own) and own.__module__ != EmailMessage.__module__:
            hint = f"overrides {name}(), which a job cannot call: send it with another backend"
            raise InvalidOption("message", kind.__qualname__, hint)


def _header(value: object) -> object:
    return value if value is None or isinstance(value, int) else _or_text(value)


def _or_text(value: object) -> object:
    try:
        encode(value, where="header")
    except UnserializableValue:
        return str(value)
    return value


def _attachment(attachment: Any) -> list[Any]:
    if isinstance(attachment, Message):
        return [attachment.as_bytes()]
    name, content, kind = attachment
    if isinstance(content, EmailMessage):
        content = content.message()
    if isinstance(content, Message):
        content = content.as_bytes()
    return [_pack(content), name and str(name), kind]


def _mime_part(data: bytes) -> Any:
    if django.VERSION >= (6, 0):
        kind: Any = MIMEPart
        return email.message_from_bytes(data, kind, policy=email.policy.default)
    part = MIMEBase("application", "octet-stream")  # Django 5.2 takes only this class.
    vars(part).update(vars(email.message_from_bytes(data)))
    return part


def _pack(content: object) -> str | bytes | list[bytes]:
    """Return content as it is stored. Text with characters that databases refuse is in a list."""
    if isinstance(content, bytes | bytearray | memoryview):
        return bytes(content)
    text = str(content)
    return text if is_storable(text) else [text.encode(errors="surrogatepass")]


def _unpack(content: Any) -> Any:
    return content[0].decode(errors="surrogatepass") if isinstance(content, list) else content


def _other_attributes(message: EmailMessage) -> dict[str, object]:
    """Return what the message or its class adds, such as ``content_subtype`` or ``tags``."""
    found: dict[str, object] = {}
    of_class = (name for name in dir(type(message)) if not callable(getattr(type(message), name)))
    for name in {*vars(message), *of_class} - _FIELDS:
        if name.startswith("_") or isinstance(getattr(type(message), name, None), property):
            continue
        value = getattr(message, name)
        if name in _DJANGOS and value == getattr(EmailMultiAlternatives, name):
            continue
        value = str(value) if isinstance(value, Promise) else value
        try:
            encode(value, where=name)
        except UnserializableValue:
            _warn_of_attribute(type(message).__qualname__, name)
        else:
            found[name] = value
    return found


@lru_cache(maxsize=1_000)  # so that each is logged once
def _warn_of_attribute(kind: str, name: str) -> None:
    logger.warning("sending mail without %s.%s, because jobs cannot store its value", kind, name)
