"""The progress of one attempt. Each report adds to the one before."""

import json
from collections.abc import Callable
from typing import Final, TypeAlias

from backwave_django.core.bounds import MAX_PROGRESS_DATA_BYTES, MAX_PROGRESS_MESSAGE_CHARS
from backwave_django.core.lifecycle.leases import Progress
from backwave_django.jobs.payload.values import encode_value
from backwave_django.logs import warn_once

#: Takes ``done``, ``total``, the message and the encoded data. Returns what will be stored.
SendProgress: TypeAlias = Callable[[int, int | None, str, str | None], Progress | None]

_LONG_MESSAGE_WARNING: Final = (
    f"a progress message of %s was cut to {MAX_PROGRESS_MESSAGE_CHARS} characters: "
    "pass longer text as data="
)
_FRACTION_WARNING: Final = "a progress of %s was rounded down to 0: pass a total with a fraction"
_PERCENT: Final = 100


class AttemptProgress:
    """Passes a job's progress on to its pump. ``earlier`` is that of earlier attempts, encoded."""

    def __init__(self, send: SendProgress, *, wire_name: str, earlier: str | None) -> None:
        self._earlier = earlier
        self._send = send
        self._wire_name = wire_name
        self._last: tuple[float, float | None, str] = (0, None, "")
        self._has_counted = False
        #: The last report as it is stored, without the secrets in its message.
        self.stored: Progress | None = None
        #: The last data, as it is stored.
        self.stored_data: str | None = None

    def report(self, done: float | None, total: float | None, message: str, data: object) -> None:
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
        self._has_counted |= done is not None
        if done is None:
            done, last_total, last_message = self._last
            if self.stored is None and total is None and self._earlier:
                done, last_total, last_message = _decode_report(self._earlier)
            total, message = last_total if total is None else total, message or last_message
        self.stored = self._send(*self._to_integers(done, total), message, self.stored_data)
        self._last = done, total, message

    def restore(self, count: tuple[int, int | None, str] | None, stored_data: str | None) -> None:
        """Report the progress of an earlier attempt again, unless this one has counted further."""
        done, total, message = count or (0, None, "")
        own = self.stored if self._has_counted else None
        is_further = own and own.total == total and own.done > done
        if count and not is_further:
            self.report(done, total, message, None)
        if stored_data and not (is_further and self.stored_data):
            self.stored_data = stored_data
            self.report(None, None, "", None)

    def _to_integers(self, done: float, total: float | None) -> tuple[int, int | None]:
        """Round both down, or return a percentage if the total is not a number of items."""
        if total is None:
            if _has_fraction(done) and not int(done):
                warn_once(_FRACTION_WARNING, self._wire_name)
            return int(done), None
        was_percentage = self._last[1] == total and self.stored and self.stored.total == _PERCENT
        is_share = total == 1 and (was_percentage or _has_fraction(done))
        if is_share or (_has_fraction(total) and 0 < float(total) < _PERCENT):
            # Without round(), 0.29 would be 28 %.
            return int(round(_PERCENT * float(done) / float(total), 6)), _PERCENT
        return int(done), int(total)


def _decode_report(encoded: str) -> tuple[int, int | None, str]:
    try:
        done, total, message, *_rest = json.loads(encoded)
        return int(done), None if total is None else int(total), str(message)
    except (ValueError, TypeError):  # the row was edited outside Backwave
        return 0, None, ""


def _has_fraction(number: float) -> bool:
    return not (isinstance(number, int) or float(number).is_integer())
