"""Delivery through Django's SMTP backend, with one outcome for each recipient.

A retry must go only to the recipients who still lack the mail. But Django drops the server's
replies to ``RCPT`` unless all are refusals. So this module wraps the methods of the ``smtplib``
connection to record them. It lets the backend open that connection, because a subclass may choose
its server for each message.
"""

from collections.abc import Callable, Collection
from functools import partial
from smtplib import SMTP, SMTPDataError, SMTPRecipientsRefused, SMTPSenderRefused
from typing import Any, Final

from django.core.mail import EmailMessage
from django.core.mail.backends.smtp import EmailBackend

from backwave_django.core.signals import GiveUp
from backwave_django.mail.replies import DeliveryStatuses, RecipientStatus

#: How long a backend without a timeout waits for each reply.
TIMEOUT_SECONDS: Final = 30
#: A mail gets one more second for this many bytes, because the timeout also covers its whole
#: upload.
_BYTES_PER_SECOND: Final = 50_000
#: The reply to a client that has not logged in. The settings are wrong then, not the message.
_AUTH_REQUIRED_CODE: Final = 530
#: The replies to ``RCPT`` for too many recipients. 552 is temporary there: RFC 5321, 4.5.3.1.10.
_TOO_MANY_RECIPIENTS_CODES: Final = (452, 552)
_SUCCESS_CODES: Final = range(200, 300)
_PERMANENT_FAILURE_CODES: Final = range(500, 600)
_NO_RESPONSE_REPLY: Final = RecipientStatus("waiting", "no answer", "before the connection ended")
_SEND_METHOD_NAMES: Final = ("send_messages", "_send")
_REFUSAL_ERRORS: Final = (SMTPDataError, SMTPRecipientsRefused, SMTPSenderRefused)


def check_addresses(backend: Any, message: EmailMessage) -> None:
    """Raise Django's error for an invalid address when the mail is enqueued.

    This is skipped if a subclass of the backend may still change the address.
    """
    backend_class = type(backend)
    if any(
        getattr(backend_class, name, None) is not getattr(EmailBackend, name)
        for name in _SEND_METHOD_NAMES
    ):
        return
    for address in (message.from_email, *message.recipients()):
        backend.prep_address(address)


def is_permanent_refusal(error: Exception) -> bool:
    """Return whether an ``smtplib`` error refuses a mail permanently, for all recipients."""
    if isinstance(error, SMTPRecipientsRefused):
        replies = [
            _classify_smtp_reply(*reply, temporary=_TOO_MANY_RECIPIENTS_CODES)
            for reply in error.recipients.values()
        ]
        return all(reply.state == "refused" for reply in replies)
    is_reply = isinstance(error, SMTPDataError | SMTPSenderRefused)
    return is_reply and _classify_smtp_reply(error.smtp_code, b"").state == "refused"  # type: ignore[attr-defined]


def deliver_via_smtp(backend: Any, message: EmailMessage, replies: DeliveryStatuses) -> int:
    """Send a mail to the recipients who still lack it.

    Return 0 if the backend has neither sent it nor recorded any reply. Any other number only means
    that ``replies`` has the outcome, which may be a refusal.

    This calls the backend again as long as each call settles some recipients and leaves others
    untried.
    """
    recipient_count = len(set(map(str, message.recipients())))
    while True:
        recorder = _SmtpReplyRecorder(backend, settled=replies.in_states("sent", "refused"))
        try:
            sent: int = backend.send_messages([message])
        except BaseException as error:
            replies.add(recorder.replies)
            # A ValueError on an open connection is about the mail itself. An error that is an
            # OSError too, such as a bad certificate, is about the connection.
            if isinstance(error, ValueError) and not isinstance(error, OSError) and recorder.opened:
                raise GiveUp("Django cannot write this mail, or one of its addresses") from error
            if not (isinstance(error, _REFUSAL_ERRORS) and recorder.replies):
                raise
            # A subclass that sends to one recipient after another has stopped at this refusal.
            has_untried = len(replies.in_states("sent", "waiting", "refused")) < recipient_count
            if not (has_untried and recorder.has_reply_in_state("refused")):
                return 1  # The recorded replies decide whether the job succeeds.
        else:
            replies.add(recorder.replies, is_complete=sent != 0)
            hit_recipient_limit = any(
                reply.code in _TOO_MANY_RECIPIENTS_CODES for reply in recorder.replies.values()
            )
            # If the server takes only so many recipients at a time, the next call has the rest.
            if not (hit_recipient_limit and recorder.has_reply_in_state("sent")):
                return sent or len(recorder.replies)


class _SmtpReplyRecorder:
    """Records the SMTP replies of one send.

    It skips the recipients in ``settled``, whose outcome is already final.
    """

    def __init__(self, backend: Any, *, settled: Collection[str]) -> None:
        self.replies: dict[str, RecipientStatus] = {}
        self.opened = False
        self._settled = settled
        self._accepted: list[str] = []
        _wrap_method(backend, "open", self._intercept_open)

    def has_reply_in_state(self, state: str) -> bool:
        return any(reply.state == state for reply in self.replies.values())

    def _intercept_open(self, backend: Any, call: Callable[[], object]) -> object:
        is_new = call()
        if (connection := backend.connection) is not None:
            self.opened = True
            _wrap_method(connection, "sendmail", self._intercept_sendmail)
            _wrap_method(connection, "rcpt", self._intercept_rcpt)
        return is_new

    def _intercept_sendmail(
        self,
        connection: SMTP,
        call: Callable[..., object],
        from_addr: str,
        to_addrs: Collection[str],
        msg: bytes,
        *args: object,
        **options: object,
    ) -> object:
        addresses = [to_addrs] if isinstance(to_addrs, str) else to_addrs
        remaining = [address for address in addresses if address not in self._settled]
        if not remaining:
            return {}
        # Allow for the upload, unless the project has chosen another timeout than our default.
        if connection.sock is not None and connection.timeout == TIMEOUT_SECONDS:
            connection.sock.settimeout(TIMEOUT_SECONDS + len(msg) / _BYTES_PER_SECOND)
        self._accepted = []
        # Each reply replaces this status, so it stays only if the sending breaks off.
        self.replies |= dict.fromkeys(remaining, _NO_RESPONSE_REPLY)
        try:
            refused = call(from_addr, remaining, msg, *args, **options)
        except (SMTPDataError, SMTPSenderRefused) as error:
            # A refused sender affects everyone. Refused data affects those who had been accepted.
            affected = self._accepted if isinstance(error, SMTPDataError) else remaining
            self.replies |= dict.fromkeys(
                affected, _classify_smtp_reply(error.smtp_code, error.smtp_error)
            )
            raise
        self.replies |= dict.fromkeys(self._accepted, RecipientStatus("sent", 250))
        return refused

    def _intercept_rcpt(
        self, _connection: SMTP, call: Callable[..., tuple[int, bytes]], address: str, *args: object
    ) -> tuple[int, bytes]:
        code, text = call(address, *args)
        if code in _SUCCESS_CODES:
            self._accepted.append(address)
            return 250, text  # smtplib knows only 250 and 251.
        self.replies[address] = _classify_smtp_reply(
            code, text, temporary=_TOO_MANY_RECIPIENTS_CODES
        )
        return code, text


def _wrap_method(owner: object, name: str, wrapper: Callable[..., object]) -> None:
    """Replace a method of ``owner`` by ``wrapper(owner, method, ...)``.

    Wrappers do not nest.
    """
    current = getattr(owner, name)
    # If the method is already wrapped, take the original one out of that wrapper.
    method = current.args[1] if isinstance(current, partial) else current
    setattr(owner, name, partial(wrapper, owner, method))


def _classify_smtp_reply(
    code: int, text: bytes | str, *, temporary: Collection[int] = ()
) -> RecipientStatus:
    """Return the status of a recipient after an error reply.

    A 5xx code is final, so the recipient is "refused", unless it asks for a login or is among the
    ``temporary`` codes. With any other code, the recipient is "waiting" for a retry.
    """
    is_final = code in _PERMANENT_FAILURE_CODES and code not in {_AUTH_REQUIRED_CODE, *temporary}
    decoded = text.decode(errors="replace") if isinstance(text, bytes) else text
    return RecipientStatus("refused" if is_final else "waiting", code, decoded.replace("\0", " "))
