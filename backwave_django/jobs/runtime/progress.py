"""Implements ``ctx.progress``, and passes each report on to the pump.

A report may leave out the count, the message or the data. Those are then filled in from the
previous report, which may be that of an earlier attempt.
"""

import json
from collections.abc import Callable
from typing import Final, NamedTuple

from backwave_django.core.bounds import MAX_PROGRESS_DATA_BYTES, MAX_PROGRESS_MESSAGE_CHARS
from backwave_django.core.lifecycle.leases import Progress
from backwave_django.jobs.payload.values import encode_value
from backwave_django.logs import warn_once

#: Takes ``done``, ``total``, the message and the encoded data. Returns what will be stored.
type SendProgress = Callable[[int, int | None, str, str | None], Progress | None]

_LONG_MESSAGE_WARNING: Final = (
    f"a progress message of %s was cut to {MAX_PROGRESS_MESSAGE_CHARS} characters: "
    "pass longer text as data="
)
_FRACTION_WARNING: Final = "a progress of %s was rounded down to 0: pass a total with a fraction"
_PERCENT: Final = 100


class _EarlierReport(NamedTuple):
    done: int = 0
    total: int | None = None
    message: str = ""
    data: str | None = None


class AttemptProgress:
    """Passes a job's progress on to its pump.

    ``earlier`` is the progress of earlier attempts, encoded. ``follows_failure`` is true if one of
    them has failed. The earlier message may then explain that failure, such as "the API is down",
    and so must not be shown beside a success.
    """

    def __init__(
        self, send: SendProgress, *, wire_name: str, earlier: str | None, follows_failure: bool
    ) -> None:
        self._earlier = _decode_report(earlier)
        self._shows_failure_message = follows_failure and bool(self._earlier.message)
        #: What ``ctx.track`` and ``ctx.chunks`` show if they have no message of their own.
        self.message_for_loops = "" if follows_failure else self._earlier.message
        self._send = send
        self._wire_name = wire_name
        #: The ``done``, ``total`` and message of this attempt's last report, before any rounding.
        self._last: tuple[float, float | None, str] = (0, None, "")
        #: Whether a report of this attempt has had a count, and not only a message or data.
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
        if message or done is not None:
            self._shows_failure_message = False
            self.message_for_loops = message
        # Without a count, continue from this attempt's last report, or else from that of an earlier
        # attempt.
        if done is None:
            done, last_total, last_message = self._last
            if self.stored is None and total is None:
                done, last_total, last_message, _data = self._earlier
            total = last_total if total is None else total
            message = message or last_message
        self.stored = self._send(*self._to_integers(done, total), message, self.stored_data)
        self._last = done, total, message

    def drop_failure_message(self) -> None:
        """Erase the message of a failed attempt, if it is still shown. Its count stays.

        A job that has failed before also loses a message that it reported just before a snooze,
        unless the attempt that finishes the job reports that message again.
        """
        if not self._shows_failure_message:
            return
        self._shows_failure_message = False
        self._earlier = self._earlier._replace(message="")
        if self.stored is None:
            # This attempt has reported nothing, so leave ``stored`` unset, or a wait would save it.
            self._send(*self._earlier)
        else:
            done, total, _message = self._last
            self._last = done, total, ""
            self.report(None, None, "", None)  # This sends the last report again.

    def restore(self, count: tuple[int, int | None, str] | None, stored_data: str | None) -> None:
        """Report the progress of an earlier attempt again, unless this one has counted further.

        A replay calls this at each wait that the job has reached before, with the count and the
        data that it had there. The replay may have skipped the code that reported them. Even an
        attempt that has counted further gets the data, if it has none of its own.
        """
        done, total, message = count or (0, None, "")
        own = self.stored if self._has_counted else None
        is_further = own and own.total == total and own.done > done
        if count and not is_further:
            self.report(done, total, message, None)
        if stored_data and not (is_further and self.stored_data):
            self.stored_data = stored_data
            self.report(None, None, "", None)  # This sends the last report with that data.

    def _to_integers(self, done: float, total: float | None) -> tuple[int, int | None]:
        """Round both down, or return a percentage if the total is not a number of items."""
        if total is None:
            if _has_fraction(done) and not int(done):
                warn_once(_FRACTION_WARNING, self._wire_name)
            return int(done), None
        # A total of 1 may mean one item, or the whole of a fraction, as in ``progress(0.75, 1)``.
        # Once it has meant the whole, ``progress(1, 1)`` is reported as a percentage too.
        was_percentage = self._last[1] == total and self.stored and self.stored.total == _PERCENT
        is_fraction_of_one = total == 1 and (was_percentage or _has_fraction(done))
        if is_fraction_of_one or (_has_fraction(total) and 0 < float(total) < _PERCENT):
            # Without round(), 0.29 would be 28 %.
            return int(round(_PERCENT * float(done) / float(total), 6)), _PERCENT
        return int(done), int(total)


def _decode_report(encoded: str | None) -> _EarlierReport:
    if not encoded:
        return _EarlierReport()
    try:
        done, total, message, *rest = json.loads(encoded)
        data = str(rest[0]) if rest else None
        return _EarlierReport(int(done), None if total is None else int(total), str(message), data)
    except ValueError, TypeError:  # the row was edited outside Backwave
        return _EarlierReport()


def _has_fraction(number: float) -> bool:
    return not (isinstance(number, int) or float(number).is_integer())
