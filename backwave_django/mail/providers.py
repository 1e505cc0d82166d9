"""Sends mail through backends other than SMTP, such as Anymail's, which report each recipient.

The mail job calls ``deliver_via_anymail``. It records whether each recipient's mail was sent, was
refused, or is waiting for a retry, and raises ``GiveUp`` if a retry would be useless or would send
the mail twice. Anymail is optional, so its modules are looked up in ``sys.modules``.
"""

import sys
from http import HTTPStatus
from typing import Any, Final

from django.core.mail import EmailMessage

from backwave_django.core.signals import Cancelled, GiveUp
from backwave_django.logs import SafeLogger
from backwave_django.mail import smtp
from backwave_django.mail.replies import DeliveryStatuses, RecipientStatus

logger = SafeLogger("backwave")

#: Anymail's errors about the message itself, which each attempt would meet again.
_PERMANENT_ANYMAIL_ERRORS: Final = (
    "AnymailInvalidAddress",
    "AnymailSerializationError",
    "AnymailUnsupportedFeature",
)
_PERMANENT_HTTP_STATUSES: Final = {
    HTTPStatus.BAD_REQUEST,
    HTTPStatus.REQUEST_ENTITY_TOO_LARGE,
    HTTPStatus.UNPROCESSABLE_ENTITY,
}
_UNSENT_STATUSES: Final = {"failed", "invalid", "rejected"}
#: The prefixes of Amazon SES's error codes for a permanent refusal. The HTTP status is not enough,
#: because SES also responds with 400 while sending is paused.
_SES_PERMANENT_CODE_PREFIXES: Final = (
    "messagerejected",
    "badrequest",
    "invalidparameter",
    "mailfrom",
    "accountsuspended",
)
_PERMANENT_REFUSAL_MESSAGE: Final = "the mail was refused permanently"


def validate_anymail_payload(backend: Any, message: EmailMessage) -> None:
    """Let Anymail validate a message when it is enqueued.

    Anymail validates by building its request, which this does without sending it. That is skipped
    for other backends, and if a ``pre_send`` receiver or a subclass may still change the message.
    """
    methods = (getattr(backend, name, None) for name in ("send_messages", "_send"))
    if not all(getattr(method, "__module__", "").startswith("anymail.") for method in methods):
        return
    if not sys.modules["anymail.signals"].pre_send.has_listeners(type(backend)):
        payload = backend.build_message_payload(message, backend.send_defaults)
        if hasattr(payload, "serialize_data"):
            payload.serialize_data()


def deliver_via_anymail(backend: Any, message: EmailMessage, replies: DeliveryStatuses) -> int:
    """Send a mail through ``backend``, unless an earlier attempt has sent it to anybody.

    Like Django's ``send_messages``, return 0 if the backend has not sent it, and otherwise 1. Even
    then, ``replies`` may have recipients who were refused or are waiting.
    """
    if not replies.in_states("sent"):
        return _send(backend, message, replies)
    if replies.in_states("waiting"):
        raise GiveUp("some recipients have this mail, and only SMTP can leave them out")
    return 1


def _send(backend: Any, message: EmailMessage, replies: DeliveryStatuses) -> int:
    """Send the mail, add each recipient's status to ``replies``, and return the backend's count."""
    try:
        sent: int = backend.send_messages([message])
    except Exception as error:
        if not (statuses := _read_recipient_statuses(backend, message)):
            if reason := _reason_not_to_retry(error, message):
                raise GiveUp(f"{reason}: {type(error).__name__}") from error
            raise
        # The provider has answered for each recipient, so these statuses decide and not the error.
        if any(reply.state == "sent" for reply in statuses.values()):
            logger.exception("an Anymail post_send receiver failed after the mail was sent")
        sent = 1
    # Anymail sets this attribute on each message that it handles. Other backends do not.
    status = vars(message).get("anymail_status")
    # Anymail has handled the mail, but has neither sent it nor raised an error.
    if sent == 0 and status is not None and not backend.fail_silently:
        raise Cancelled("a receiver of Anymail's pre_send cancelled the mail")
    # The provider, which Anymail calls the ESP, has responded, but lists no recipient.
    if sent and status is not None and status.esp_response is not None and not status.recipients:
        raise GiveUp("the provider accepted no recipient")
    replies.add(_read_recipient_statuses(backend, message), is_complete=sent != 0)
    return sent


def _read_recipient_statuses(backend: Any, message: EmailMessage) -> dict[str, RecipientStatus]:
    """Return whether each address has got the mail, was refused, or is waiting for a retry."""
    anymail_status: Any = vars(message).get("anymail_status")
    reported = {
        address: str(recipient.status)
        for address, recipient in getattr(anymail_status, "recipients", {}).items()
    }
    sent_statuses = {
        status for status in set(reported.values()) if _means_sent(status, backend, anymail_status)
    }
    # A retry goes to all recipients, so there is none once somebody has the mail. The HTTP status
    # matters because Mailjet and Postmark refuse with 400 and 422, and Anymail raises nothing.
    may_retry = not sent_statuses and _http_status(message) not in _PERMANENT_HTTP_STATUSES
    results = {}
    for address, status in reported.items():
        if status in sent_statuses:
            results[address] = RecipientStatus("sent", status)
        elif status == "failed" and may_retry:
            results[address] = RecipientStatus("waiting", status)
        else:
            results[address] = RecipientStatus("refused", status)
    return results


def _means_sent(status: str, backend: Any, anymail_status: Any) -> bool:
    """Return whether the provider has taken the mail for the recipients with this ``status``."""
    if status == "unknown":
        return not _is_unknown_status_unsent(backend, anymail_status.esp_response)
    return status not in _UNSENT_STATUSES


def _is_unknown_status_unsent(backend: Any, response: Any) -> bool:
    """Return whether Anymail's status "unknown" means "not sent" for this provider's response.

    With Postmark it always does, and with SparkPost if no recipient was accepted. With any other
    provider the mail counts as sent, so that a retry cannot send it twice.
    """
    name = getattr(backend, "esp_name", None)
    if name != "SparkPost":
        return name == "Postmark"
    counts = response.json()["results"]  # It only counts the recipients.
    if counts["total_accepted_recipients"] and (rejected := counts["total_rejected_recipients"]):
        logger.warning("SparkPost refused a mail for %s of its recipients", rejected)
    return not counts["total_accepted_recipients"]


def _http_status(message: EmailMessage) -> int | None:
    """Return the HTTP status of the provider's response, if Anymail has kept that."""
    response = getattr(vars(message).get("anymail_status"), "esp_response", None)
    # For Amazon SES, Anymail keeps a dict in place of the HTTP response. That counts as 200.
    is_from_ses = isinstance(response, dict) and "ResponseMetadata" in response
    return HTTPStatus.OK if is_from_ses else getattr(response, "status_code", None)


def _reason_not_to_retry(error: Exception, message: EmailMessage) -> str | None:
    """Return why a retry after this error is useless or harmful, or ``None`` if it may help."""
    anymail = sys.modules.get("anymail.exceptions")
    if anymail is None or not isinstance(error, anymail.AnymailError):
        # The backend may be a wrapper around an SMTP backend.
        return _PERMANENT_REFUSAL_MESSAGE if smtp.is_permanent_refusal(error) else None
    if isinstance(response := error.response, dict):  # Amazon SES
        first, *_ = response.get("BulkEmailEntryResults") or [{}]
        code = first.get("Status") or response.get("Error", {}).get("Code", "")
        is_permanent = code.replace("_", "").lower().startswith(_SES_PERMANENT_CODE_PREFIXES)
        return _PERMANENT_REFUSAL_MESSAGE if is_permanent else None
    is_message_error = isinstance(
        error, tuple(getattr(anymail, name) for name in _PERMANENT_ANYMAIL_ERRORS)
    )
    # Amazon's client library raises this class.
    has_invalid_parameters = type(error.__cause__).__name__ == "ParamValidationError"
    if is_message_error or has_invalid_parameters or error.status_code in _PERMANENT_HTTP_STATUSES:
        return _PERMANENT_REFUSAL_MESSAGE
    if _http_status(message) in range(HTTPStatus.OK, HTTPStatus.MULTIPLE_CHOICES):
        return "the provider took the request, and may have sent the mail to some recipients"
    return None
