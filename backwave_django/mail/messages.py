"""Converts an ``EmailMessage`` to fields that a job can store, and back.

The job stores the fields, and not the rendered MIME message, because backends for a provider's API,
such as Anymail's, need them.
"""

import email
import email.policy
import sys
from copy import copy
from datetime import date, datetime, time
from email.message import Message, MIMEPart
from inspect import getattr_static, isroutine
from typing import Any, Final

from django.core.mail import EmailAlternative, EmailAttachment, EmailMessage, EmailMultiAlternatives
from django.utils import timezone

from backwave_django.core.errors import InvalidOption, PayloadTooLarge, UnserializableValue
from backwave_django.core.signals import GiveUp
from backwave_django.jobs.runtime.context import current
from backwave_django.logs import warn_once
from backwave_django.mail.values import TYPE_TAG_KEY, deserialize_value, serialize_value

MAX_MAIL_BYTES: Final = 25 * 2**20
_HEADER_ATTRIBUTES: Final = ("subject", "from_email", "to", "cc", "bcc", "reply_to")
_STANDARD_ATTRIBUTES: Final = {
    *_HEADER_ATTRIBUTES,
    "body",
    "alternatives",
    "attachments",
    "extra_headers",
}
#: These belong to one call of ``send()``. Djoser adds ``request``.
_TRANSIENT_ATTRIBUTES: Final = {
    "connection",
    "_connection",
    "anymail_status",
    "backwave_about",
    "request",
    "_stamps",
    "_lost",
}
_DJANGO_ATTRIBUTES: Final = frozenset(dir(EmailMultiAlternatives))
_ANYMAIL_ATTRIBUTES: Final = {
    *("envelope_sender", "esp_extra", "metadata", "send_at", "tags", "template_id"),
    *("merge_data", "merge_global_data", "merge_headers", "merge_metadata"),
    *("track_clicks", "track_opens"),
}


class DeserializedEmail(EmailMessage):
    """A message that a job sends.

    It has the same ``Date`` and ``Message-ID`` in each attempt.
    """

    #: The headers ``Date`` and ``Message-ID``, as they were when the mail was enqueued.
    _stamps: dict[str, str]

    def message(self, **options: Any) -> Any:
        """Return the MIME message."""
        mime_message = super().message(**options)
        for name, value in self._stamps.items():
            if name.lower() not in map(str.lower, self.extra_headers):
                mime_message.replace_header(name, value)
        return mime_message

    def __getattr__(self, name: str) -> Any:
        """Raise ``GiveUp`` if a backend reads an attribute that the job could not store."""
        # ``_lost`` has the names of those attributes. Outside a job, they are simply missing.
        if name in vars(self).get("_lost", ()) and current() is not None:
            raise GiveUp(f"the email backend reads message.{name}, which jobs cannot store")
        raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}")


class DeserializedMultipartEmail(DeserializedEmail, EmailMultiAlternatives):
    """A ``DeserializedEmail`` whose MIME message includes its alternatives."""


def serialize_message(message: EmailMessage) -> dict[str, Any]:
    """Return a message as values that jobs can store.

    Raises ``InvalidOption``, ``PayloadTooLarge``, ``UnserializableValue``, and what Django raises
    for a bad header.
    """
    if name := _find_overridden_render_method(type(message)):
        hint = f"overrides {name}(), which a job cannot call: send it with another backend"
        raise InvalidOption("message", type(message).__qualname__, hint)
    alternatives = [list(item) for item in getattr(message, "alternatives", None) or ()]
    contents = {
        "body": serialize_value(message.body, where="message.body"),
        "alternatives": serialize_value(alternatives, where="message.alternatives"),
        "attachments": [_serialize_attachment(item) for item in message.attachments],
    }
    if (size := _content_size(contents)) > MAX_MAIL_BYTES:
        raise PayloadTooLarge("the mail", size, MAX_MAIL_BYTES)
    rendered = copy(message)
    rendered.body = message.body or ""  # Anymail takes None.
    mime_message = rendered.message()
    return {
        "id": str(mime_message["Message-ID"]),
        "date": str(mime_message["Date"]),
        **{name: _serialize_header(getattr(message, name), name) for name in _HEADER_ATTRIBUTES},
        "headers": {
            str(name): _serialize_header(item, name) for name, item in message.extra_headers.items()
        },
        **contents,
        # This marks a message that has alternatives, but whose class does not render them.
        "is_plain": bool(alternatives) and not isinstance(message, EmailMultiAlternatives),
        **_serialize_extra_attributes(message),
    }


def deserialize_message(fields: dict[str, Any]) -> DeserializedEmail:
    """Rebuild an email from the ``fields`` that a job stores, in this or an earlier release."""
    message = DeserializedEmail() if fields.get("is_plain") else DeserializedMultipartEmail()
    # The constructor and attach() would put defaults in the place of None.
    vars(message).update(
        {name: deserialize_value(fields[name]) for name in _HEADER_ATTRIBUTES},
        **deserialize_value(fields["more"]),
        body=_deserialize_content(fields["body"]),
        extra_headers=deserialize_value(fields["headers"]),
        alternatives=[
            EmailAlternative(_deserialize_content(text), mimetype)
            for text, mimetype in fields["alternatives"]
        ],
        attachments=[_deserialize_attachment(*item) for item in fields["attachments"]],
        _stamps={"Message-ID": fields["id"], "Date": fields["date"]},
        _lost=fields.get("lost", ()),
    )
    return message


def _find_overridden_render_method(message_class: type) -> str | None:
    """Return the name of a rendering method that this email class overrides, or ``None``."""
    for name in _DJANGO_ATTRIBUTES:
        # Any private method of Django's class, except a special one, counts as rendering.
        renders = name in {"message", "recipients"} or (name[0] == "_" and name[1] != "_")
        method = getattr(message_class, name, None)
        if (
            renders
            and callable(method)
            and method.__module__ not in {EmailMessage.__module__, __name__}
        ):
            return name
    return None


def _content_size(value: object) -> int:
    if isinstance(value, dict | list | tuple):
        return sum(map(_content_size, value.values() if isinstance(value, dict) else value))
    return len(value) if isinstance(value, str | bytes) else 0


def _serialize_header(value: object, name: object) -> Any:
    """Return a header's value in a storable form.

    An object such as ``Address`` becomes a string.
    """
    if isinstance(value, list):
        return [_serialize_header(item, name) for item in value]
    try:
        return serialize_value(value, where=f"header {name}")
    except UnserializableValue:
        # ``str()`` is no safe fallback for these. A member of a string enumeration may give its
        # name instead of its value, and Anymail's UNSET is a class that stands for no value.
        if isinstance(value, str | type):
            raise
        return serialize_value(str(value), where=f"header {name}")


def _serialize_attachment(attachment: Any) -> list[Any]:
    """Return ``[part]`` for a MIME part, and otherwise ``[content, filename, mimetype]``.

    An attached ``EmailMessage`` is stored by its fields. If its class renders it in a way of its
    own, which a job cannot repeat, it is rendered now instead.
    """
    where = "message.attachments"
    if isinstance(attachment, Message):
        return [serialize_value(attachment, where=where)]
    name, content, mimetype = attachment
    if not isinstance(content, EmailMessage):
        content = serialize_value(content, where=where)
    elif _find_overridden_render_method(type(content)):
        content = serialize_value(content.message(), where=where)
    else:
        content = {TYPE_TAG_KEY: "message", "value": serialize_message(content)}
    return [content, _serialize_header(name, "filename"), serialize_value(mimetype, where=where)]


def _deserialize_attachment(content: Any, *name_and_mimetype: Any) -> Any:
    """Rebuild an attachment from the items of the list that ``_serialize_attachment`` returns."""
    if name_and_mimetype:
        name, mimetype = name_and_mimetype[0], name_and_mimetype[1]
        return EmailAttachment(deserialize_value(name), _deserialize_content(content), mimetype)
    if not isinstance(content, bytes):
        return deserialize_value(content)
    # An earlier release stored the bytes of a MIME part.
    part_class: Any = MIMEPart
    return email.message_from_bytes(content, part_class, policy=email.policy.default)


def _deserialize_content(stored: Any) -> Any:
    # An earlier release stored text that databases refuse as a list with the text's bytes.
    if isinstance(stored, list):
        return stored[0].decode(errors="surrogatepass")
    if isinstance(stored, dict) and stored.get(TYPE_TAG_KEY) == "message":
        return deserialize_message(stored["value"])
    return deserialize_value(stored)


def _serialize_extra_attributes(message: EmailMessage) -> dict[str, Any]:
    """Return an email's extra attributes under "more", and unstorable ones' names under "lost".

    Raises ``UnserializableValue`` for an attribute that Django or Anymail reads.
    """
    extra: dict[str, object] = {}
    unstorable = []
    # Anymail marks an attribute without a value as UNSET. Without Anymail, any sentinel will do.
    unset = getattr(sys.modules.get("anymail.utils"), "UNSET", object())
    for name in sorted(set(dir(message)) - _STANDARD_ATTRIBUTES - _TRANSIENT_ATTRIBUTES):
        static = getattr_static(message, name, None)
        is_known = name in _DJANGO_ATTRIBUTES or name in _ANYMAIL_ATTRIBUTES
        is_descriptor = name not in vars(message) and hasattr(type(static), "__get__")
        # Skip Python's special attributes and Django's methods.
        if name.startswith("__") or (
            name in _DJANGO_ATTRIBUTES and is_descriptor and isroutine(static)
        ):
            continue
        if is_descriptor and not is_known:  # A property may do anything, so it is not called.
            unstorable.append(name)
            continue
        value = getattr(message, name, unset)
        # Skip an attribute that has no value, or still has Django's default.
        if value is unset or (
            name in _DJANGO_ATTRIBUTES and value == getattr(EmailMultiAlternatives, name)
        ):
            continue
        try:
            extra[name] = serialize_value(
                _make_send_at_aware(value) if name == "send_at" else value, where=f"message.{name}"
            )
        except UnserializableValue:
            if is_known:
                raise
            unstorable.append(name)
            if not name.startswith("_"):
                text = "sending mail without %s.%s, because jobs cannot store its value"
                warn_once(text, type(message).__qualname__, name, logger="backwave")
    return {"more": extra, "lost": unstorable}


def _make_send_at_aware(send_at: object) -> object:
    """Make a naive ``send_at`` aware now, because the job will run in another time zone."""
    if isinstance(send_at, date) and not isinstance(send_at, datetime):
        send_at = datetime.combine(send_at, time())
    if isinstance(send_at, datetime) and timezone.is_naive(send_at):
        return timezone.make_aware(send_at)
    return send_at
