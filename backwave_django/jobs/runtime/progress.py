"""The progress of one attempt. Each report adds to the one before."""

from collections.abc import Callable
from typing import Final, TypeAlias

from backwave_django.core.bounds import MAX_PROGRESS_DATA_BYTES, MAX_PROGRESS_MESSAGE_CHARS
from backwave_django.jobs.payload.values import encode_value
from backwave_django.logs import warn_once

#: Takes ``done``, ``total``, the message and the encoded data.
SendProgress: TypeAlias = Callable[[int, int | None, str, str | None], None]

_LONG_MESSAGE_WARNING: Final = (
    f"a progress message of %s was cut to {MAX_PROGRESS_MESSAGE_CHARS} characters: "
    "pass longer text as data="
)


class AttemptProgress:
    """Passes a job's progress on to its pump."""

    def __init__(self, send: SendProgress, *, wire_name: str) -> None:
        self._send = send
        self._wire_name = wire_name
        self._last: tuple[int, int | None, str] = (0, None, "")
        #: The last data, as it is stored.
        self.stored_data: str | None = None

    def report(self, done: int | None, total: int | None, message: str, data: object) -> None:
        """Report progress as ``JobContext.progress`` describes."""
        if data is not None:
            self.stored_data = encode_value(
                data,
                wire_name=self._wire_name,
                where="progress data",
                limit=MAX_PROGRESS_DATA_BYTES,
            )
        if len(str(message)) > MAX_PROGRESS_MESSAGE_CHARS:
            warn_once(_LONG_MESSAGE_WARNING, self._wire_name)
        if done is None:
            done, last_total, last_message = self._last
            total, message = last_total if total is None else total, message or last_message
        self._send(done, total, message, self.stored_data)
        self._last = done, total, message

    def restore_data(self, stored_data: str) -> None:
        """Report the data of an earlier attempt again."""
        self.stored_data = stored_data
        self._send(*self._last, stored_data)
