"""The delivery status of each recipient of a mail, over all attempts of its job."""

import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final, Literal, NamedTuple

from backwave_django.conf import get_config
from backwave_django.core.errors import BackwaveError
from backwave_django.core.signals import GiveUp
from backwave_django.core.strings import make_storable
from backwave_django.jobs import ports
from backwave_django.jobs.payload.codec import decode, encode
from backwave_django.jobs.payload.encryption import decrypt, encrypt
from backwave_django.jobs.runtime.context import JobContext
from backwave_django.logs import SafeLogger
from backwave_django.mail.messages import MAX_MAIL_BYTES
from backwave_django.store import inputs

logger = SafeLogger("backwave")

#: The output names at most this many recipients of each kind, so that it stays within its limit.
_MAX_RECIPIENTS_IN_OUTPUT: Final = 100
_MAX_REPLY_CHARS: Final = 200
_EMAIL_ADDRESS_PATTERN: Final = r"\S{1,256}@\S+"
_STORED_REPLIES_LABEL: Final = "replies "


class NotDelivered(BackwaveError, OSError):
    """Some recipients do not have the mail yet. The job's output names them."""


class RecipientStatus(NamedTuple):
    """The server's last reply for one recipient, with an SMTP code or a provider's status."""

    state: Literal["sent", "waiting", "refused"]
    code: int | str
    text: str = ""


def encrypt_if_configured(value: object) -> Any:
    """Return ``value`` encrypted if ``SECRET_KEYS`` is set, and otherwise unchanged."""
    if not get_config().secret_keys:
        return value
    return encrypt(value, where="the mail", limit=MAX_MAIL_BYTES)


@contextmanager
def mask_addresses_in_errors(recipients: Collection[object]) -> Iterator[None]:
    """Mask email addresses in the block's exceptions, if ``SECRET_KEYS`` is set.

    Those exceptions are stored with the job.
    """
    try:
        yield
    except Exception as error:
        causes = filter(None, (error, error.__cause__ or error.__context__))
        text = "\n".join(f"{type(item).__name__}: {item}" for item in causes)
        names = [re.escape(str(item)) for item in recipients]
        masked, count = re.subn("|".join([*names, _EMAIL_ADDRESS_PATTERN]), "<address>", text)
        if count and get_config().secret_keys:
            raise (GiveUp if isinstance(error, GiveUp) else NotDelivered)(masked) from None
        raise


class DeliveryStatuses:
    """The mail server's last reply for each recipient, across all attempts of a mail's job.

    A retry reads them, so that nobody gets the mail twice. They are stored beside the job, through
    ``store.inputs``, and not as ordinary checkpoints. A mail that was sent must stay sent, even if
    its attempt has lost the lease, or the job is requeued from the beginning. Addresses and replies
    appear only in the job's output, never in the log of the process.
    """

    def __init__(self, ctx: JobContext) -> None:
        # The token counts the job's runs, and the first run has no earlier replies to read.
        stored = []
        if ctx.lease_token > 1:
            stored = inputs.read_input(ctx.job_id, label=_STORED_REPLIES_LABEL)
        self._ctx = ctx
        self._save_count = 0
        self._latest_by_address = {
            address: RecipientStatus(*reply)
            for entry in stored
            for address, *reply in decrypt(decode(entry))
        }
        if ctx.attempt == 1 and (refused := self.in_states("refused")):
            # The attempts count from 1 again after a requeue. The operator may have removed the
            # cause, so the refused recipients are tried again.
            self.add({key: entry._replace(state="waiting") for key, entry in refused.items()})

    def in_states(self, *states: str) -> dict[str, RecipientStatus]:
        """Return the replies in these states, by address."""
        return {
            address: reply
            for address, reply in self._latest_by_address.items()
            if reply.state in states
        }

    def add(self, replies: Mapping[str, RecipientStatus], *, is_complete: bool = False) -> None:
        """Record the server's replies, and save them unless the job is about to succeed.

        ``is_complete`` means that the backend has offered the mail to all waiting recipients. Their
        old replies are dropped, because the backend may spell their addresses differently now, or
        not report them.
        """
        self._latest_by_address = {
            **(self.in_states("sent", "refused") if is_complete else self._latest_by_address),
            **replies,
        }
        self._update_job_output()
        succeeds = is_complete and not (self.in_states("waiting") or self._ctx.cancelled)
        if replies and not succeeds:
            self._save_count += 1
            rows = encrypt_if_configured([[address, *reply] for address, reply in replies.items()])
            inputs.store_input(
                self._ctx.job_id,
                [encode(rows, where="the replies", limit=2 * MAX_MAIL_BYTES)],
                # The padded numbers make the labels sort in the order in which they were saved.
                label=f"{_STORED_REPLIES_LABEL}{self._ctx.lease_token:09} {self._save_count:09} ",
                now=ports.get_ports().now(),
            )

    def raise_unless_delivered(self) -> None:
        """Raise an exception unless the job may succeed.

        Raises ``NotDelivered`` if a recipient needs a retry, or ``GiveUp`` if all were refused.
        """
        if self.in_states("waiting"):
            raise NotDelivered(self._summarize_state("waiting", "did not accept the mail yet"))
        if self.in_states("refused"):
            summary = self._summarize_state("refused", "refused the mail permanently")
            if not self.in_states("sent"):
                raise GiveUp(summary)
            logger.warning("job %s: %s", self._ctx.job_id, summary)

    def _summarize_state(self, state: str, verb: str) -> str:
        matching = self.in_states(state)
        codes = ", ".join(sorted({str(reply.code) for reply in matching.values()}))
        recipient_count = f"{len(matching)} of {len(self._latest_by_address)} recipients"
        return f"the server {verb} for {recipient_count} ({codes}): see the job's output"

    def _update_job_output(self) -> None:
        """List the waiting and refused recipients in the job's output.

        A mail that meets no problem gets no output. An existing output is always replaced, so that
        it does not go on naming recipients who have the mail by now.
        """
        lines_by_state = {
            state: [
                f"{_truncate(address)}: {reply.code} {_truncate(reply.text)}".strip()
                for address, reply in list(matching.items())[:_MAX_RECIPIENTS_IN_OUTPUT]
            ]
            for state in ("waiting", "refused")
            if (matching := self.in_states(state))
        }
        if lines_by_state or self._ctx.output:
            self._ctx.output = encrypt_if_configured(
                {"sent": len(self.in_states("sent")), **lines_by_state}
            )


def _truncate(text: str) -> str:
    return make_storable(text)[:_MAX_REPLY_CHARS]
