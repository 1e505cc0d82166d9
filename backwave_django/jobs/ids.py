"""Ids of jobs, leases and pumps: UUID version 7, so that rows arrive in index order.

An ID has the time in milliseconds in its top 48 bits. Apart from the bits for the UUID's version
and variant, the rest is a counter, which starts at a random number in each millisecond.
"""

import os
import threading
import time
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Final
from uuid import UUID, uuid5

from backwave_django.core.errors import InvalidOption
from backwave_django.core.strings import strip_invisible

_COUNTER_BITS: Final = 74
# Ids of one millisecond count up in steps that nobody can guess; 42 bits remain for the count.
_RANDOM_INCREMENT_BYTES: Final = 4
_ENTROPY_BUFFER_BYTES: Final = 4096


class UUID7Generator:
    """Makes ids that strictly increase within the process, whatever the wall clock does.

    Safe to call from any thread; ``reseed`` makes it safe after a fork.
    """

    def __init__(
        self, *, clock_ns: Callable[[], int] = time.time_ns, entropy: Callable[[int], bytes]
    ) -> None:
        self._clock_ns = clock_ns
        self._entropy = entropy
        self._last_ms = -1
        self.reseed()

    def reseed(self) -> None:
        """Reset the state that was inherited from a parent process.

        That is the lock and the unused entropy.
        """
        self._lock = threading.Lock()
        self._entropy_buffer = b""
        self._entropy_offset = 0
        # A negative counter means that no ID has been made since this reset.
        self._counter = -1

    def new(self) -> UUID:
        """Return an id greater than every id returned before in this process."""
        with self._lock:
            now_ms = self._clock_ns() // 1_000_000
            if now_ms > self._last_ms or self._counter < 0:
                # After a fork, the new counter may be lower than the last one, so the time must
                # advance by at least a millisecond.
                is_first_after_fork = self._counter < 0 <= self._last_ms
                self._last_ms = max(now_ms, self._last_ms + (1 if is_first_after_fork else 0))
                # Keep 73 of 80 random bits. That leaves half the range free above the start, so
                # that the counter cannot overflow.
                self._counter = self._take_random_int(10) >> (80 - _COUNTER_BITS + 1)
            else:
                self._counter += 1 + self._take_random_int(_RANDOM_INCREMENT_BYTES)
            return _build_uuid7(self._last_ms, self._counter)

    def _take_random_int(self, byte_count: int) -> int:
        start = self._entropy_offset
        if start + byte_count > len(self._entropy_buffer):
            self._entropy_buffer = self._entropy(_ENTROPY_BUFFER_BYTES)
            start = 0
        self._entropy_offset = start + byte_count
        return int.from_bytes(self._entropy_buffer[start : self._entropy_offset], "big")


def _build_uuid7(milliseconds: int, counter: int) -> UUID:
    high = counter >> 62
    low = counter & 0x3FFF_FFFF_FFFF_FFFF
    # From the top: 48 bits of time, the version 7, 12 bits of the counter, the variant 2, and the
    # counter's other 62 bits.
    return UUID(int=milliseconds << 80 | 0x7 << 76 | high << 64 | 0x2 << 62 | low)


def parse_id_or_none(value: object) -> UUID | None:
    """Return a UUID or its string form as a ``UUID``, or ``None`` for any other value."""
    if isinstance(value, UUID):
        return value
    try:
        return UUID(strip_invisible(value)) if isinstance(value, str) else None
    except ValueError:
        return None


def parse_id(value: object, *, option: str) -> UUID:
    """Return a UUID, or its string form, as a ``UUID``.

    Raises ``InvalidOption`` for any other value.
    """
    parsed_id = parse_id_or_none(value)
    if parsed_id is None:
        hint = "use all 36 characters, as in the admin or a log line"
        raise InvalidOption(option, value, "pass its id" if hasattr(value, "id") else hint)
    return parsed_id


def derive_celery_task_id(publisher: UUID) -> str:
    """Return the ID of the Celery task that the scheduled job ``publisher`` publishes."""
    return str(uuid5(publisher, "task"))


def min_id_for_time(at: datetime) -> UUID:
    """Return an ID that sorts before all IDs that are created at ``at`` or later."""
    return UUID(int=max(int(at.timestamp() * 1000), 0) << 80)


def get_id_timestamp(generated_id: UUID) -> datetime:
    """Return when ``new_id`` created an ID, to the millisecond."""
    return datetime.fromtimestamp((generated_id.int >> 80) / 1000, tz=UTC)


_id_generator: Final = UUID7Generator(entropy=os.urandom)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_id_generator.reseed)

new_id: Final = _id_generator.new
