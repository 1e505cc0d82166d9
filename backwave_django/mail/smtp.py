"""Delivery through Django's SMTP backend, with one outcome for each recipient.

Django drops the replies to ``RCPT`` unless all are refusals. So this listens on the connections
that the backend opens by itself, because a subclass may choose its server for each message.
"""

from collections.abc import Callable, Collection
from functools import partial
from smtplib import SMTP, SMTPDataError, SMTPRecipientsRefused, SMTPSenderRefused
from typing import Any, Final

import django
from django.conf import settings
from django.core.mail import EmailMessage
from django.core.mail import message as djangos
from django.core.mail.backends.smtp import EmailBackend

from backwave_django.core.signals import GiveUp
from backwave_django.mail.replies import Replies, Reply

#: How long a backend without a timeout waits for each answer.
TIMEOUT_SECONDS: Final = 30
#: A mail gets one more second for this many bytes, because the timeout also covers its whole
#: upload.
_BYTES_PER_SECOND: Final = 50_000
#: The reply to a client that has not logged in. The settings are wrong then, not the message.
_LOG_IN_FIRST: Final = 530
#: The replies to ``RCPT`` for too many recipients. 552 is temporary there: RFC 5321, 4.5.3.1.10.
_TOO_MANY: Final = (452, 552)
_ACCEPTED: Final = range(200, 300)
_PERMANENT: Final = range(500, 600)
_NO_ANSWER: Final = Reply("waiting", "no answer", "before the connection ended")
_SENDS: Final = ("send_messages", "_send")
_REFUSALS: Final = (SMTPDataError, SMTPRecipientsRefused, SMTPSenderRefused)


def check_addresses(backend: Any, message: EmailMessage) -> None:
    """Raise Django's error for an invalid address now, unless a subclass may still change it."""
    kind = type(backend)
    if any(getattr(kind, name, None) is not getattr(EmailBackend, name) for name in _SENDS):
        return
    for address in (message.from_email, *message.recipients()):
        if django.VERSION >= (6, 0):
            backend.prep_address(address)
        else:
            encoding = message.encoding or settings.DEFAULT_CHARSET
            djangos.sanitize_address(address, encoding)


def is_permanent(error: Exception) -> bool:
    """Return whether an error of ``smtplib`` refuses a mail for all recipients, and for good."""
    if isinstance(error, SMTPRecipientsRefused):
        replies = [_reply(*each, temporary=_TOO_MANY) for each in error.recipients.values()]
        return all(each.state == "refused" for each in replies)
    is_reply = isinstance(error, SMTPDataError | SMTPSenderRefused)
    return is_reply and _reply(error.smtp_code, b"").state == "refused"  # type: ignore[attr-defined]


def deliver(backend: Any, message: EmailMessage, replies: Replies) -> int:
    """Send a mail to the recipients who still lack it. Return 0 if the backend did not send it."""
    everybody = len(set(map(str, message.recipients())))
    while True:
        dialogue = _Dialogue(backend, settled=replies.having("sent", "refused"))
        try:
            sent: int = backend.send_messages([message])
        except BaseException as error:
            replies.add(dialogue.replies)
            if isinstance(error, ValueError) and not isinstance(error, OSError) and dialogue.opened:
                raise GiveUp("Django cannot write this mail, or one of its addresses") from error
            if not (isinstance(error, _REFUSALS) and dialogue.replies):
                raise
            # A subclass that sends to one recipient after another has stopped at this refusal.
            has_more = len(replies.having("sent", "waiting", "refused")) < everybody
            if not (has_more and dialogue.has("refused")):
                return 1
        else:
            replies.add(dialogue.replies, is_complete=sent != 0)
            is_full = any(each.code in _TOO_MANY for each in dialogue.replies.values())
            if not (is_full and dialogue.has("sent")):
                return sent or len(dialogue.replies)


class _Dialogue:
    """Records the SMTP replies of one send, and skips recipients that are ``settled`` already."""

    def __init__(self, backend: Any, *, settled: Collection[str]) -> None:
        self.replies: dict[str, Reply] = {}
        self.opened = False
        self._settled = settled
        self._accepted: list[str] = []
        _wrap(backend, "open", self._open)

    def has(self, state: str) -> bool:
        return any(each.state == state for each in self.replies.values())

    def _open(self, backend: Any, call: Callable[[], object]) -> object:
        is_new = call()
        if (connection := backend.connection) is not None:
            self.opened = True
            _wrap(connection, "sendmail", self._sendmail)
            _wrap(connection, "rcpt", self._rcpt)
        return is_new

    def _sendmail(
        self,
        connection: SMTP,
        call: Callable[..., object],
        from_addr: str,
        to_addrs: Collection[str],
        msg: bytes,
        *args: object,
        **options: object,
    ) -> object:
        given = [to_addrs] if isinstance(to_addrs, str) else to_addrs
        left = [each for each in given if each not in self._settled]
        if not left:
            return {}
        if connection.sock is not None and connection.timeout == TIMEOUT_SECONDS:
            connection.sock.settimeout(TIMEOUT_SECONDS + len(msg) / _BYTES_PER_SECOND)
        self._accepted = []
        self.replies |= dict.fromkeys(left, _NO_ANSWER)
        try:
            refused = call(from_addr, left, msg, *args, **options)
        except (SMTPDataError, SMTPSenderRefused) as error:
            concerned = self._accepted if isinstance(error, SMTPDataError) else left
            self.replies |= dict.fromkeys(concerned, _reply(error.smtp_code, error.smtp_error))
            raise
        self.replies |= dict.fromkeys(self._accepted, Reply("sent", 250))
        return refused

    def _rcpt(
        self, _connection: SMTP, call: Callable[..., tuple[int, bytes]], address: str, *args: object
    ) -> tuple[int, bytes]:
        code, text = call(address, *args)
        if code in _ACCEPTED:
            self._accepted.append(address)
            return 250, text  # smtplib knows only 250 and 251.
        self.replies[address] = _reply(code, text, temporary=_TOO_MANY)
        return code, text


def _wrap(owner: object, name: str, wrapper: Callable[..., object]) -> None:
    """Replace a method of ``owner`` by ``wrapper(owner, method, ...)``. Wrappers do not nest."""
    own = getattr(owner, name)
    method = own.args[1] if isinstance(own, partial) else own
    setattr(owner, name, partial(wrapper, owner, method))


def _reply(code: int, text: bytes | str, *, temporary: Collection[int] = ()) -> Reply:
    is_final = code in _PERMANENT and code not in {_LOG_IN_FIRST, *temporary}
    words = text.decode(errors="replace") if isinstance(text, bytes) else text
    return Reply("refused" if is_final else "waiting", code, words.replace("\0", " "))
