"""Messages between a pump and a job's process: one JSON object per line.

=======================  ===========================================================================
The process sends        The pump answers
=======================  ===========================================================================
``ready``                ``set_up``, for a single job or for a ``pool``.
``joined``               ``job``, whenever it has one.
``began``                Nothing. A pool's process sends this before any of the job's code.
Progress and other news  ``lease``, ``stop``, ``cancel``, ``halt`` or ``permit``, as they arise.
``event``                In a pool, the next ``job``, or the end of the stream to make it exit.
=======================  ===========================================================================

After an upgrade or a rollback in place, a new process would load other code than its pump runs. So
the first message of each side has its ``version``, and the other side goes on only if that is its
own. All later messages are thus free to change with any release.

A late message never reaches the next job: the process says which lease each of its messages is
``about``, and drops what the pump has sent before a ``job``.

Messages hold plain fields, not pickles, so data that a job function writes there by mistake is
never executed.
"""

import json
import selectors
import socket
import threading
from collections.abc import Iterator, Mapping
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Any, Final

from msgspec import ValidationError, convert, to_builtins

from backwave_django.core.driver import events as e
from backwave_django.core.lifecycle.job import LeasedJob

_RECV_BUFFER_BYTES: Final = 65_536
#: Windows lacks this flag, so there the socket itself must be non-blocking.
_DONT_WAIT: Final = getattr(socket, "MSG_DONTWAIT", 0)
#: Unlike the default one, this needs no file descriptor, of which jobs may have left none.
_Selector: Final = getattr(selectors, "PollSelector", selectors.SelectSelector)


class Channel:
    """One end of a socket between two processes. Any thread may send, but one reads at a time."""

    def __init__(self, sock: socket.socket) -> None:
        self._socket = sock
        self._unparsed_bytes = b""
        #: A long message is sent in pieces, between which no other thread may send.
        self._sending = threading.RLock()
        #: Whether the other end was closed.
        self.closed = False

    def fileno(self) -> int:
        """Return the file descriptor, for selectors."""
        return self._socket.fileno()

    def send(self, **message: object) -> bool:
        """Send one message, and return whether that worked. The other end may be closed."""
        line = json.dumps(message, default=_to_json_value).encode() + b"\n"
        try:
            with self._sending:
                self._socket.sendall(line)
        except OSError:
            return False
        return True

    def try_send(self, **message: object) -> None:
        """Send one message without blocking, or drop it if the socket's buffer is full."""
        with suppress(OSError), _Selector() as selector:
            selector.register(self._socket, selectors.EVENT_WRITE)
            if selector.select(0):
                self.send(**message)

    def receive(self) -> Iterator[dict[str, Any]]:
        """Yield the messages that have arrived, without waiting, and skip invalid lines."""
        try:
            while data := self._socket.recv(_RECV_BUFFER_BYTES, _DONT_WAIT):
                self._unparsed_bytes += data
            self.closed = True
        except OSError as error:
            self.closed = self.closed or not isinstance(error, BlockingIOError)
        *lines, self._unparsed_bytes = self._unparsed_bytes.split(b"\n")
        for line in lines:
            with suppress(ValueError):
                message = json.loads(line)
                if isinstance(message, dict):
                    yield message

    def wait_for_messages(self, *, seconds: float | None = None) -> list[dict[str, Any]]:
        """Wait until something arrives, and return the whole messages, which may be none."""
        if not self.closed:
            wait_until_readable(self, seconds=seconds)
        return list(self.receive())


def wait_until_readable(*channels: Channel, seconds: float | None) -> list[object]:
    """Wait until some of the open channels have a message or are closed, and return those."""
    with _Selector() as selector:
        for channel in channels:
            if not channel.closed:  # It would be ready forever.
                selector.register(channel, selectors.EVENT_READ)
        return [key.fileobj for key, _events in selector.select(seconds)]


def decode_leased_job(fields: list[Any]) -> LeasedJob:
    """Return the claimed job from the JSON fields that a pump has sent to the job's process."""
    return convert(fields, LeasedJob, strict=False)


def encode_end_event(event: e.AttemptEnded) -> dict[str, object]:
    """Return the event that ended an attempt as a dict, to send it to the pump as JSON."""
    fields: dict[str, object] = to_builtins(event, enc_hook=_to_json_value)
    return fields


def decode_end_event(fields: Mapping[str, Any]) -> e.AttemptEnded | None:
    """Return the event that ``encode_end_event`` encoded as ``fields``, or ``None`` if invalid."""
    try:
        event: e.AttemptEnded = convert(fields, e.AttemptEnded, strict=False)
    except ValidationError:
        return None
    return event


def _to_json_value(value: object) -> object:
    """Convert what JSON lacks, and the subclasses that msgspec refuses, such as ``SafeString``."""
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, timedelta):
        return value.total_seconds()
    return value.isoformat() if isinstance(value, datetime) else str(value)
