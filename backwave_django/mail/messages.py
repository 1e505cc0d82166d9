"""Converts messages to storable fields and back. API backends need the fields, not MIME."""

import email
import email.policy
import sys
from copy import copy
from datetime import date, datetime, time
from email.message import Message, MIMEPart
from email.mime.base import MIMEBase
from inspect import getattr_static, isroutine
from typing import Any, Final

import django
from django.core.mail import EmailAlternative, EmailAttachment, EmailMessage, EmailMultiAlternatives
from django.utils import timezone

from backwave_django.core.errors import InvalidOption, PayloadTooLarge, UnserializableValue
from backwave_django.core.signals import GiveUp
from backwave_django.jobs.runtime.context import current
from backwave_django.logs import warn_once
from backwave_django.mail.values import KIND, pack, unpack

MAX_MAIL_BYTES: Final = 25 * 2**20
_ADDRESSED: Final = ("subject", "from_email", "to", "cc", "bcc", "reply_to")
_FIELDS: Final = {*_ADDRESSED, "body", "alternatives", "attachments", "extra_headers"}
#: These belong to one call of ``send()``. Djoser adds ``request``.
_NO_CONTENT: Final = {"connection", "_connection", "anymail_status", "request", "_stamps", "_lost"}
_DJANGOS: Final = frozenset(dir(EmailMultiAlternatives))
_ANYMAILS: Final = {
    *("envelope_sender", "esp_extra", "metadata", "send_at", "tags", "template_id"),
    *("merge_data", "merge_global_data", "merge_headers", "merge_metadata"),
    *("track_clicks", "track_opens"),
}


class StoredMessage(EmailMessage):
    """A message that a job sends. It has the same ``Date`` and ``Message-ID`` in each attempt."""

    _stamps: dict[str, str]

    def message(self, **options: Any) -> Any:
        """Return the MIME message."""
        built = super().message(**options)
        for name, value in self._stamps.items():
            if name.lower() not in map(str.lower, self.extra_headers):
                built.replace_header(name, value)
        return built

    def __getattr__(self, name: str) -> Any:
        """Raise ``GiveUp`` if a backend reads an attribute that the job could not store."""
        if name in vars(self).get("_lost", ()) and current() is not None:
            raise GiveUp(f"the email backend reads message.{name}, which jobs cannot store")
        raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}")


class StoredAlternatives(StoredMessage, EmailMultiAlternatives):
    """A ``StoredMessage`` whose MIME message includes its alternatives."""


def fields_of(message: EmailMessage) -> dict[str, Any]:
    """Return a message as values that jobs can store.

    Raises ``InvalidOption``, ``PayloadTooLarge``, ``UnserializableValue``, and what Django raises
    for a bad header.
    """
    if name := _own_rendering(type(message)):
        hint = f"overrides {name}(), which a job cannot call: send it with another backend"
        raise InvalidOption("message", type(message).__qualname__, hint)
    given = [list(each) for each in getattr(message, "alternatives", None) or ()]
    contents = {
        "body": pack(message.body, where="message.body"),
        "alternatives": pack(given, where="message.alternatives"),
        "attachments": [_attachment(each) for each in message.attachments],
    }
    if (size := _size(contents)) > MAX_MAIL_BYTES:
        raise PayloadTooLarge("the mail", size, MAX_MAIL_BYTES)
    rendered = copy(message)
    rendered.body = message.body or ""  # Anymail takes None.
    built = rendered.message()
    return {
        "id": str(built["Message-ID"]),
        "date": str(built["Date"]),
        **{name: _header(getattr(message, name), name) for name in _ADDRESSED},
        "headers": {str(name): _header(each, name) for name, each in message.extra_headers.items()},
        **contents,
        "is_plain": bool(given) and not isinstance(message, EmailMultiAlternatives),
        **_other_attributes(message),
    }


def suits_old_pumps(fields: dict[str, Any], text: str) -> bool:
    """Return whether older pumps build the same mail from ``fields``, whose JSON is ``text``."""
    has_none = any(fields[name] is None for name in ("from_email", "reply_to", "body"))
    return not (KIND in text or has_none or fields["is_plain"])


def message_of(fields: dict[str, Any]) -> StoredMessage:
    """Rebuild an email from the ``fields`` that a job stores, in this or an earlier release."""
    message = StoredMessage() if fields.get("is_plain") else StoredAlternatives()
    # The constructor and attach() would put defaults in the place of None.
    vars(message).update(
        {name: unpack(fields[name]) for name in _ADDRESSED},
        **unpack(fields["more"]),
        body=_content(fields["body"]),
        extra_headers=unpack(fields["headers"]),
        alternatives=[
            EmailAlternative(_content(text), kind) for text, kind in fields["alternatives"]
        ],
        attachments=[_attached(*each) for each in fields["attachments"]],
        _stamps={"Message-ID": fields["id"], "Date": fields["date"]},
        _lost=fields.get("lost", ()),
    )
    return message


def _own_rendering(kind: type) -> str | None:
    """Return the name of a rendering method that this email class overrides, or ``None``."""
    for name in _DJANGOS:
        renders = name in {"message", "recipients"} or (name[0] == "_" and name[1] != "_")
        own = getattr(kind, name, None)
        if renders and callable(own) and own.__module__ not in {EmailMessage.__module__, __name__}:
            return name
    return None


def _size(value: object) -> int:
    if isinstance(value, dict | list | tuple):
        return sum(map(_size, value.values() if isinstance(value, dict) else value))
    return len(value) if isinstance(value, str | bytes) else 0


def _header(value: object, name: object) -> Any:
    """Return a header's value in a storable form. An object such as ``Address`` becomes text."""
    if isinstance(value, list):
        return [_header(each, name) for each in value]
    try:
        return pack(value, where=f"header {name}")
    except UnserializableValue:
        # A member of an enumeration has two texts, and Anymail's UNSET, a class, has none.
        if isinstance(value, str | type):
            raise
        return pack(str(value), where=f"header {name}")


def _attachment(attachment: Any) -> list[Any]:
    where = "message.attachments"
    if isinstance(attachment, Message):
        return [pack(attachment, where=where)]
    name, content, kind = attachment
    if not isinstance(content, EmailMessage):
        content = pack(content, where=where)
    elif _own_rendering(type(content)):
        content = pack(content.message(), where=where)
    else:
        content = {KIND: "message", "value": fields_of(content)}
    return [content, _header(name, "filename"), pack(kind, where=where)]


def _attached(content: Any, *described: Any) -> Any:
    if described:
        return EmailAttachment(unpack(described[0]), _content(content), described[1])
    if not isinstance(content, bytes):
        return unpack(content)
    # An earlier release stored the bytes of a MIME part.
    if django.VERSION >= (6, 0):
        kind: Any = MIMEPart
        return email.message_from_bytes(content, kind, policy=email.policy.default)
    part = MIMEBase("application", "octet-stream")  # Django 5.2 takes only this class.
    vars(part).update(vars(email.message_from_bytes(content)))
    return part


def _content(stored: Any) -> Any:
    if isinstance(stored, list):  # An earlier release stored text that databases refuse like this.
        return stored[0].decode(errors="surrogatepass")
    if isinstance(stored, dict) and stored.get(KIND) == "message":
        return message_of(stored["value"])
    return unpack(stored)


def _other_attributes(message: EmailMessage) -> dict[str, Any]:
    """Return an email's extra attributes under "more", and unstorable ones' names under "lost".

    Raises ``UnserializableValue`` for an attribute that Django or Anymail reads.
    """
    more: dict[str, object] = {}
    lost = []
    unset = getattr(sys.modules.get("anymail.utils"), "UNSET", more)
    for name in sorted(set(dir(message)) - _FIELDS - _NO_CONTENT):
        static = getattr_static(message, name, None)
        is_known = name in _DJANGOS or name in _ANYMAILS
        is_code = name not in vars(message) and hasattr(type(static), "__get__")
        if name.startswith("__") or (name in _DJANGOS and is_code and isroutine(static)):
            continue
        if is_code and not is_known:  # A property may do anything, so it is not called.
            lost.append(name)
            continue
        value = getattr(message, name, unset)
        if value is unset or (name in _DJANGOS and value == getattr(EmailMultiAlternatives, name)):
            continue
        try:
            more[name] = pack(
                _aware(value) if name == "send_at" else value, where=f"message.{name}"
            )
        except UnserializableValue:
            if is_known:
                raise
            lost.append(name)
            if not name.startswith("_"):
                text = "sending mail without %s.%s, because jobs cannot store its value"
                warn_once(text, type(message).__qualname__, name, logger="backwave")
    return {"more": more, "lost": lost}


def _aware(send_at: object) -> object:
    """Make a naive ``send_at`` aware now, because the job will run in another time zone."""
    if isinstance(send_at, date) and not isinstance(send_at, datetime):
        send_at = datetime.combine(send_at, time())
    if isinstance(send_at, datetime) and timezone.is_naive(send_at):
        return timezone.make_aware(send_at)
    return send_at
