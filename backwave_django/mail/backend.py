"""The backend that enqueues messages, and the job type that hands them to the real backend."""

from __future__ import annotations

import logging
from contextvars import ContextVar
from inspect import currentframe
from smtplib import SMTPDataError, SMTPRecipientsRefused
from typing import TYPE_CHECKING, Any, Final

import django
from django.conf import settings
from django.core import mail
from django.core.mail.backends import smtp
from django.core.mail.backends.base import BaseEmailBackend
from django.db import Error as DatabaseError
from django.db import transaction

from backwave_django import operations
from backwave_django.conf import get_config
from backwave_django.core.errors import ConfigurationError, InvalidOption, StoreError
from backwave_django.core.signals import GiveUp
from backwave_django.jobs import ports
from backwave_django.jobs.declare.decorators import job
from backwave_django.jobs.declare.registry import MAIL_TYPE
from backwave_django.jobs.payload.codec import decode, encode
from backwave_django.jobs.payload.encryption import decrypt, encrypt
from backwave_django.jobs.runtime.context import current
from backwave_django.jobs.validators import check_queue
from backwave_django.logs import SafeLogger
from backwave_django.mail.messages import MAX_MAIL_BYTES, fields_of, message_of

if TYPE_CHECKING:
    from collections.abc import Sequence

logger = SafeLogger("backwave")

#: While this is true, the backend sends without jobs.
directly: Final = ContextVar("backwave_mail_directly", default=False)
#: A longer message is stored beside its job, in parts of this size, which fit into a payload.
_PART_CHARS: Final = 128 * 1024
#: The reply to a client that has not logged in. The settings are wrong then, not the message.
_LOG_IN_FIRST: Final = 530
_TEMPORARY: Final = 400
_PERMANENT: Final = 500


class EmailBackend(BaseEmailBackend):
    """Enqueues one job for each message, all or none. Delivery is at least once.

    With ``MAILERS``, ``using`` is the alias that sends the messages, and ``queue`` is that of the
    jobs. Otherwise, ``BACKWAVE["MAIL"]`` sets them. Mail from logging handlers is sent directly.
    """

    def __init__(
        self,
        *,
        fail_silently: bool = False,
        alias: str | None = None,
        using: str | None = None,
        queue: str | None = None,
        **others: object,
    ) -> None:
        for name, value in others.items():
            if value is not None and not name.startswith("_"):
                hint = "jobs do not store it: set it for the backend that sends the mail"
                raise InvalidOption(name, "...", hint)
        super().__init__()
        self.alias = alias
        self.fail_silently = fail_silently
        self.using = using
        self.queue = get_config().mail.queue if queue is None else check_queue(queue)

    def send_messages(self, email_messages: Sequence[mail.EmailMessage]) -> int:
        """Enqueue the messages that have recipients, and return their number."""
        if directly.get() or _is_logging():
            return self._send_now(email_messages)
        messages = [fields_of(each) for each in email_messages if each.recipients()]
        try:
            with transaction.atomic(using=get_config().database):
                for fields in messages:
                    self._enqueue(fields)
        except (StoreError, DatabaseError):
            if not self.fail_silently:
                raise
            logger.warning("could not enqueue %d mails", len(messages), exc_info=True)
            return 0
        return len(messages)

    def _send_now(self, messages: Sequence[mail.EmailMessage]) -> int:
        try:
            return sender(self.using).send_messages(messages)
        except Exception:  # API backends raise their own classes, and logging must not raise.
            if not self.fail_silently:
                raise
            return 0

    def _enqueue(self, fields: dict[str, Any]) -> None:
        text = encode(fields, where="the mail", limit=2 * MAX_MAIL_BYTES)
        enqueue = send_mail.options(queue=self.queue).enqueue
        if len(text) <= _PART_CHARS:
            enqueue(self.using, _hidden(fields))
            return
        starts = range(0, len(text), _PART_CHARS)
        parts = [encode(_hidden(text[at : at + _PART_CHARS]), where="the mail") for at in starts]
        # The number is encrypted too, so that a pump without the key leaves the job to another.
        handle = enqueue(self.using, _hidden(len(parts)))
        operations.store_input(handle.id, parts, now=ports.get_ports().now())


def _hidden(value: object) -> Any:
    return encrypt(value, where="the mail") if get_config().secret_keys else value


def _is_logging() -> bool:
    """Return whether a logging handler is sending. A job that failed would log, and mail, again."""
    frame = currentframe()
    while frame is not None:
        if frame.f_code.co_name == "emit" and isinstance(
            frame.f_locals.get("self"), logging.Handler
        ):
            return True
        frame = frame.f_back
    return False


def sender(using: str | None) -> BaseEmailBackend:
    """Return the backend that really sends. Raises ``ConfigurationError`` if it is ours again."""
    found: BaseEmailBackend
    if django.VERSION >= (6, 1) and hasattr(settings, "MAILERS"):
        found = mail.mailers[using or "default"]
        if using is None and isinstance(found, EmailBackend) and found.using:
            found = mail.mailers[found.using]  # The job is older than the setting.
    else:
        found = mail.get_connection(get_config().mail.backend)
    if isinstance(found, EmailBackend):
        raise ConfigurationError(
            "Backwave's email backend is set to send mail through itself.",
            'Name another backend: with MAILERS as "using", otherwise in BACKWAVE["MAIL"].',
        )
    return found


@job(MAIL_TYPE)
def send_mail(using: str | None, message: dict[str, Any] | int) -> None:
    """Send one mail.

    ``message`` has its fields, or the number of the parts in which they are stored.
    """
    fields: Any = message
    if isinstance(message, int):
        ctx = current()
        assert ctx is not None, "a job function has a context"
        parts = operations.read_input(ctx.job_id)
        if len(parts) != message:
            raise GiveUp("the stored parts of this mail were deleted")
        fields = decode("".join(decrypt(decode(part)) for part in parts))
    backend = sender(using)
    is_smtp = isinstance(backend, smtp.EmailBackend)
    built = message_of(fields, with_id=is_smtp)
    try:
        sent = _send_by_smtp(backend, built) if is_smtp else backend.send_messages([built])
    except (SMTPDataError, SMTPRecipientsRefused) as error:
        if isinstance(error, SMTPDataError):
            codes = {error.smtp_code}
        else:
            codes = {code for code, _text in error.recipients.values()}
        if min(codes) < _PERMANENT or _LOG_IN_FIRST in codes:
            raise
        raise GiveUp(f"the server refused this mail with code {max(codes)}") from error
    if sent == 0:
        raise OSError(f"{type(backend).__module__} did not send the mail")


def _send_by_smtp(backend: Any, message: mail.EmailMessage) -> int:
    """Send a message. Django alone would not notice that some of its recipients were refused.

    After a temporary refusal nobody gets it, so that a retry doubles nothing. The last attempt
    sends it to the others, and then fails.
    """
    ctx = current()
    is_last = ctx is None or ctx.attempt >= ctx.max_attempts
    refused: dict[str, tuple[int, bytes]] = {}

    def temporary() -> dict[str, tuple[int, bytes]]:
        return {address: reply for address, reply in refused.items() if reply[0] < _PERMANENT}

    def checked(address: str, *options: Any) -> tuple[int, bytes]:
        reply: tuple[int, bytes] = offer(address, *options)
        if reply[0] >= _TEMPORARY:
            refused[address] = reply
        if temporary() and not is_last:
            raise SMTPRecipientsRefused(refused)
        return reply

    with backend:
        connection = backend.connection
        if connection is not None:
            offer, connection.rcpt = connection.rcpt, checked
        sent: int = backend.send_messages([message])
    if temporary():
        raise SMTPRecipientsRefused(refused)
    if refused:
        logger.warning("the mail server refused %d recipients permanently", len(refused))
    return sent
