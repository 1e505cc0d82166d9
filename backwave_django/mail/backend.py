"""The backend that enqueues messages, and the job type that hands them to the real backend."""

import logging
from collections.abc import Sequence
from contextlib import suppress
from contextvars import ContextVar
from email.utils import format_datetime
from inspect import currentframe
from typing import Any, Final

from django.conf import settings
from django.core import mail
from django.core.mail.backends.base import BaseEmailBackend
from django.core.mail.backends.smtp import EmailBackend as SMTPBackend
from django.db import Error as DatabaseError

from backwave_django.conf import get_config
from backwave_django.core.errors import ConfigurationError, InvalidOption, StoreError
from backwave_django.core.signals import GiveUp
from backwave_django.jobs import ports
from backwave_django.jobs.declare.decorators import job
from backwave_django.jobs.declare.registry import MAIL_TYPE
from backwave_django.jobs.ids import get_id_timestamp
from backwave_django.jobs.payload.codec import decode, encode
from backwave_django.jobs.payload.encryption import decrypt
from backwave_django.jobs.runtime.context import current
from backwave_django.jobs.validators import check_queue
from backwave_django.logs import SafeLogger
from backwave_django.mail import providers, smtp
from backwave_django.mail.messages import (
    MAX_MAIL_BYTES,
    deserialize_message,
    serialize_message,
)
from backwave_django.mail.replies import (
    DeliveryStatuses,
    encrypt_if_configured,
    mask_addresses_in_errors,
)
from backwave_django.store import inputs
from backwave_django.store.opening import atomic
from backwave_django.store.pooled import wrap_to_release_connection

logger = SafeLogger("backwave")

#: While this is true, the backend sends without jobs.
send_directly: Final = ContextVar("backwave_mail_directly", default=False)
#: A longer message is stored beside its job, in parts of this size, which fit into a payload.
_PART_CHARS: Final = 128 * 1024


class EmailBackend(BaseEmailBackend):
    """An email backend that enqueues one job for each message. Delivery is at least once.

    The messages of one call are enqueued atomically. With ``MAILERS``, ``using`` is the alias that
    sends the messages, and ``queue`` is the queue for the jobs. Otherwise, ``BACKWAVE["MAIL"]``
    sets them. Mail from logging handlers is sent directly. A message's ``backwave_about`` attribute
    becomes its job's ``about``.

    Translations use the language that is active at ``send()``, and all attempts have the same
    ``Date`` and ``Message-ID``. A subclass's own methods, ``request`` and other attributes that
    cannot be stored are dropped. If the sending backend needs one, the job is dead-lettered.

    SMTP's 5xx responses are permanent, except for 530, and 552 for a recipient. So are Anymail's
    HTTP 400, 413 and 422, except for a pause or quota of Amazon SES. A requeue tries the rejected
    recipients again.

    The default timeout is 30 s per response, plus 20 s per MB. This timeout and the tracking of
    single SMTP recipients need Django's SMTP backend or a subclass, not a wrapper around it.

    >>> from django.core.mail import EmailMessage
    >>> from backwave_django.mail import EmailBackend
    >>> EmailBackend().send_messages([EmailMessage("Hello", to=["ada@example.com"])])
    1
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
        # Django's mail functions pass options for the real backend, such as ``password``,
        # and use ``None`` for those that are unset. A job would lose them, so they are refused. The
        # error omits the value, which may be a secret.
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
        """Enqueue the messages that have recipients, and return how many there are."""
        if must_send_directly():
            return self._send_now(email_messages)
        addressed = [message for message in email_messages if message.recipients()]
        messages = [
            (serialize_message(message), getattr(message, "backwave_about", None))
            for message in addressed
        ]
        # Check the messages against the real backend now, so that the caller gets the error.
        delivery_backend = None
        with suppress(Exception):  # Only the pumps may have the settings that it needs.
            delivery_backend = get_delivery_backend(self.using)
        for message in addressed:
            smtp.check_addresses(delivery_backend, message)
            if not self.fail_silently:  # With it, Anymail raises nothing.
                providers.validate_anymail_payload(delivery_backend, message)
        try:
            wrap_to_release_connection(self._enqueue_all, using=get_config().database)(messages)
        except StoreError, DatabaseError:
            if not self.fail_silently:
                raise
            logger.warning("could not enqueue %d emails", len(messages), exc_info=True)
            return 0
        return len(messages)

    def _send_now(self, messages: Sequence[mail.EmailMessage]) -> int:
        try:
            return get_delivery_backend(self.using).send_messages(messages)
        except Exception:  # API backends raise their own classes, and logging must not raise.
            if not self.fail_silently:
                raise
            return 0

    def _enqueue_all(self, messages: Sequence[tuple[dict[str, Any], Any]]) -> None:
        with atomic(get_config().database):
            for fields, about in messages:
                self._enqueue(fields, about=about)

    def _enqueue(self, fields: dict[str, Any], *, about: Any) -> None:
        """Enqueue the job for one message. The ``send_mail`` docstring explains its arguments."""
        encoded = encode(fields, where="the mail", limit=2 * MAX_MAIL_BYTES)
        enqueue = send_mail.options(queue=self.queue, about=about).enqueue
        if len(encoded) <= _PART_CHARS:
            enqueue(self.using, encrypt_if_configured(fields))
            return
        # A large mail is stored in pieces beside its job. The payload has only their number, and a
        # summary for searches.
        starts = range(0, len(encoded), _PART_CHARS)
        parts = [
            encode(encrypt_if_configured(encoded[start : start + _PART_CHARS]), where="the mail")
            for start in starts
        ]
        summary = str([fields[name] for name in ("to", "cc", "bcc", "subject")])[:_PART_CHARS]
        # The number is encrypted too, so that a pump without the key leaves the job to another.
        handle = enqueue(
            self.using, encrypt_if_configured(len(parts)), packed=encrypt_if_configured(summary)
        )
        inputs.store_input(handle.id, parts, now=ports.get_ports().now())


def must_send_directly() -> bool:
    """Return whether the caller's mail is sent at once, without a job."""
    return send_directly.get() or _is_called_by_log_handler()


def _is_called_by_log_handler() -> bool:
    """Return whether a logging handler is the caller.

    If a job sent that mail and failed, the error would be logged and cause another mail, forever.
    """
    frame = currentframe()
    while frame is not None:
        if frame.f_code.co_name == "emit" and isinstance(
            frame.f_locals.get("self"), logging.Handler
        ):
            return True
        frame = frame.f_back
    return False


def get_delivery_backend(using: str | None) -> BaseEmailBackend:
    """Return the backend that delivers mail.

    Raises ``ConfigurationError`` if it is Backwave's.
    """
    backend: BaseEmailBackend
    if hasattr(settings, "MAILERS"):
        backend = mail.mailers[using or "default"]
        if using is None and isinstance(backend, EmailBackend) and backend.using:
            # The job was enqueued before ``MAILERS`` was set up, so it has no alias. The default
            # mailer is ours, and says which alias delivers.
            backend = mail.mailers[backend.using]
    else:
        backend = mail.get_connection(get_config().mail.backend)
    if isinstance(backend, EmailBackend):
        raise ConfigurationError(
            "Backwave's email backend is set to send email through itself.",
            'Name another backend: with MAILERS as "using", otherwise in BACKWAVE["MAIL"].',
        )
    if isinstance(backend, SMTPBackend) and getattr(backend, "timeout", None) is None:
        backend.timeout = smtp.TIMEOUT_SECONDS
    return backend


@job(MAIL_TYPE)
def send_mail(using: str | None, message: dict[str, Any] | int, *, packed: object = None) -> None:  # noqa: ARG001 - The docstring says why.
    """Send one mail.

    ``message`` has its fields, or the number of the parts in which they are stored. For a mail in
    parts, ``packed`` has the recipients and the subject, so that a search finds the job. Other
    stored mails may have ``packed=True``, which means nothing.
    """
    ctx = current()
    assert ctx is not None, "a job function has a context"
    fields: Any = message
    if isinstance(message, int):
        parts = inputs.read_input(ctx.job_id)
        if len(parts) != message:
            raise GiveUp("the stored parts of this mail were deleted")
        fields = decode("".join(decrypt(decode(part)) for part in parts))
    # An earlier release stored no date.
    email_message = deserialize_message(
        {"date": format_datetime(get_id_timestamp(ctx.job_id)), **fields}
    )
    replies = DeliveryStatuses(ctx)
    backend = get_delivery_backend(using)
    # A backend that wraps the SMTP backend, instead of subclassing it, hides rejected recipients.
    deliver = (
        smtp.deliver_via_smtp if isinstance(backend, SMTPBackend) else providers.deliver_via_anymail
    )
    with mask_addresses_in_errors(email_message.recipients()):
        sent = deliver(backend, email_message, replies)
    if sent == 0:
        raise OSError(f"{type(backend).__module__} did not send the mail")
    replies.raise_unless_delivered()
