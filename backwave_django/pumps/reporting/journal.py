"""The file through which a job's own process hands its log to the pump.

Each line is written before the call that logs it returns. So the pump can read the line even if
the process crashes right afterwards, or hangs in C code. A message on the socket would be as safe,
but the pump would then have to receive every line of a job that logs in a loop.

The file has slots of a fixed size. The first slot holds the output that has no line break yet. The
first lines of the log keep their slots, and all later lines take turns in the remaining slots.
"""

import os
import struct
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, NamedTuple

#: A log keeps this many lines: half of them from its start, and half from its end.
MAX_LINES: Final = 500
_FIRST_LINES: Final = MAX_LINES // 2
#: A slot begins with the line's number, which counts from 1, and its length in bytes.
_HEADER: Final = struct.Struct("<QH")
#: This fits the longest line that a log keeps, at four bytes per character.
_SLOT_BYTES: Final = 4096
_MAX_TEXT_BYTES: Final = _SLOT_BYTES - _HEADER.size


class JournalContents(NamedTuple):
    """The lines in a journal, oldest first, and how many are missing from the middle."""

    lines: list[str]
    dropped: int


class LogJournal:
    """A journal that begins at ``offset`` in an open file. No method raises."""

    def __init__(self, descriptor: int, *, offset: int) -> None:
        self._descriptor = descriptor
        self._offset = offset
        self._pid = os.getpid()

    def write_line(self, line: str, *, number: int) -> None:
        """Store a line of the log. The first line has the number 1."""
        slot = number
        if number > MAX_LINES:
            # The journal is full, so overwrite the oldest line in the second half of the slots.
            slot = _FIRST_LINES + 1 + (number - MAX_LINES - 1) % (MAX_LINES - _FIRST_LINES)
        self._write_slot(slot, line, number=number)

    def write_unfinished(self, lines: Sequence[str]) -> None:
        """Replace the output that follows the last line of the log."""
        self._write_slot(0, "\n".join(lines), number=0)

    def _write_slot(self, slot: int, text: str, *, number: int) -> None:
        if os.getpid() != self._pid:
            return  # A fork numbers its lines in the same way, and would overwrite its parent's.
        encoded = text.encode()[-_MAX_TEXT_BYTES:]
        record = _HEADER.pack(number, len(encoded)) + encoded
        with suppress(OSError):  # A full disk must not fail the job.
            os.pwrite(self._descriptor, record, self._offset + slot * _SLOT_BYTES)

    def read(self) -> JournalContents:
        """Return what has been written so far, by any process."""
        try:
            data = os.pread(self._descriptor, (MAX_LINES + 1) * _SLOT_BYTES, self._offset)
        except OSError:
            data = b""
        texts: dict[int, str] = {}
        for start in range(0, len(data) - _HEADER.size, _SLOT_BYTES):
            number, length = _HEADER.unpack_from(data, start)
            text_start = start + _HEADER.size
            if length:
                texts[number] = data[text_start : text_start + length].decode(errors="replace")
        unfinished = texts.pop(0, "").splitlines()
        lines = [texts[number] for number in sorted(texts)]
        return JournalContents(lines + unfinished, dropped=max(texts, default=0) - len(lines))
