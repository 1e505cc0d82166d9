"""Delivery through other backends than SMTP. Those of Anymail say what became of the recipients."""

from __future__ import annotations

import sys
from http import HTTPStatus
from typing import Any, Final

from django.core.mail import EmailMessage

from backwave_django.core.signals import Cancelled, GiveUp
from backwave_django.logs import SafeLogger
from backwave_django.mail import smtp
from backwave_django.mail.replies import Replies, Reply

logger = SafeLogger("backwave")

#: Anymail's errors about the message itself, which each attempt would meet again.
_FAULTS: Final = ("AnymailInvalidAddress", "AnymailSerializationError", "AnymailUnsupportedFeature")
_BAD_REQUESTS: Final = {
    HTTPStatus.BAD_REQUEST,
    HTTPStatus.REQUEST_ENTITY_TOO_LARGE,
    HTTPStatus.UNPROCESSABLE_ENTITY,
}
_REFUSED: Final = {"invalid", "rejected"}


def check_payload(backend: Any, message: EmailMessage) -> None:
    """Raise what Anymail would raise before its request, unless other code may change the mail."""
    methods = (getattr(backend, name, None) for name in ("send_messages", "_send"))
    if not all(getattr(each, "__module__", "").startswith("anymail.") for each in methods):
        return
    if not sys.modules["anymail.signals"].pre_send.has_listeners(type(backend)):
        payload = backend.build_message_payload(message, backend.send_defaults)
        if hasattr(payload, "serialize_data"):
            payload.serialize_data()


def deliver(backend: Any, message: EmailMessage, replies: Replies) -> int:
    """Hand a mail to a backend, and return 0 if that did not send it."""
    if replies.having("sent"):
        if replies.having("waiting"):
            raise GiveUp("some recipients have this mail, and only SMTP can leave them out")
        return 1
    try:
        sent: int = backend.send_messages([message])
    except Exception as error:
        if _is_permanent(error):
            raise GiveUp(f"the mail was refused permanently: {type(error).__name__}") from error
        if not (answered := _replies_in(message)):
            raise
        if any(each.state == "sent" for each in answered.values()):
            logger.exception("a receiver of Anymail's post_send failed after the mail was sent")
        sent = 1
    status = vars(message).get("anymail_status")
    if sent == 0 and status is not None and not backend.fail_silently:
        raise Cancelled("a receiver of Anymail's pre_send cancelled the mail")
    replies.add(_replies_in(message), is_complete=sent != 0)
    return sent


def _replies_in(message: EmailMessage) -> dict[str, Reply]:
    """Return Anymail's answers. It cannot send to only some, so all are retried, or none."""
    recipients = getattr(vars(message).get("anymail_status"), "recipients", {})
    found = {address: str(each.status) for address, each in recipients.items()}
    is_sent = not set(found.values()) <= {*_REFUSED, "failed"}
    refused = {*_REFUSED, "failed"} if is_sent else _REFUSED
    return {
        address: Reply("refused" if status in refused else "sent" if is_sent else "waiting", status)
        for address, status in found.items()
    }


def _is_permanent(error: Exception) -> bool:
    anymail = sys.modules.get("anymail.exceptions")
    if anymail is None or not isinstance(error, anymail.AnymailError):
        return smtp.is_permanent(error)  # The backend may wrap an SMTP backend.
    faults = tuple(getattr(anymail, name) for name in _FAULTS)
    return isinstance(error, faults) or error.status_code in _BAD_REQUESTS
