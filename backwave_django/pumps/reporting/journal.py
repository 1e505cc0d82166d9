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
from itertools import count
from typing import Final, NamedTuple

#: A log keeps this many lines: half of them from its start, and half from its end.
MAX_LINES: Final = 500
_FIRST_LINES: Final = MAX_LINES // 2
_LAST_LINES: Final = MAX_LINES - _FIRST_LINES
#: The slot, and the line number, of the output that has no line break yet.
_UNFINISHED: Final = 0
#: A slot begins with the line's number, which counts from 1, and its length in bytes.
_HEADER: Final = struct.Struct("<QH")
#: This fits the longest line that a log keeps, at four bytes per character.
_SLOT_BYTES: Final = 4096
_MAX_TEXT_BYTES: Final = _SLOT_BYTES - _HEADER.size


class JournalContents(NamedTuple):
    """The lines in a journal, oldest first, and how many are missing from the middle."""

    lines: list[str]
    dropped: int


class _LogLine(NamedTuple):
    number: int
    text: str


class JournalWriter:
    """Writes a journal that begins at ``offset`` in an open file. No method raises."""

    def __init__(self, descriptor: int, *, offset: int) -> None:
        self._descriptor = descriptor
        self._offset = offset
        self._line_numbers = count(1)

    def write_line(self, line: str) -> None:
        """Store the next line of the log."""
        self._write(next(self._line_numbers), line)

    def write_unfinished(self, lines: Sequence[str]) -> None:
        """Replace the output that follows the last line of the log."""
        self._write(_UNFINISHED, "\n".join(lines))

    def _write(self, number: int, text: str) -> None:
        encoded = text.encode()[-_MAX_TEXT_BYTES:]
        record = _HEADER.pack(number, len(encoded)) + encoded
        with suppress(OSError):  # A full disk must not fail the job.
            os.pwrite(self._descriptor, record, self._offset + _slot_of(number) * _SLOT_BYTES)


class JournalReader:
    """Follows a journal that another process is writing. No method raises."""

    def __init__(self, descriptor: int, *, offset: int) -> None:
        self._descriptor = descriptor
        self._offset = offset
        #: The line that was last read from each slot.
        self._slots = {_UNFINISHED: _LogLine(_UNFINISHED, "")}
        self._next_number = 1

    def read_if_changed(self, *, is_final: bool) -> JournalContents | None:
        """Return the whole log, or ``None`` if nothing is new.

        Reading stops at the first line that is missing. The final read looks at all slots instead,
        because the writer may have been interrupted at that line.
        """
        known = self._slots.copy()
        if is_final:
            for slot in range(MAX_LINES + 1):
                self._read_slot(slot)
        else:
            self._read_slot(_UNFINISHED)
            self._read_new_lines()
        if self._slots == known:
            return None
        unfinished, *lines = sorted(self._slots.values())
        dropped = lines[-1].number - len(lines) if lines else 0
        texts = [line.text for line in lines] + unfinished.text.splitlines()
        return JournalContents(texts, dropped=dropped)

    def _read_new_lines(self) -> None:
        for _ in range(MAX_LINES):  # The job may log faster than we can read.
            number = self._read_slot(_slot_of(self._next_number))
            if number < self._next_number:
                break
            # If the slot has a later line already, skip the lines that have been overwritten.
            oldest_kept = number - _LAST_LINES + 1
            self._next_number = max(self._next_number + 1, oldest_kept)

    def _read_slot(self, slot: int) -> int:
        """Keep the line in a slot, and return its number, or 0 if there is none."""
        try:
            data = os.pread(self._descriptor, _SLOT_BYTES, self._offset + slot * _SLOT_BYTES)
            number, length = _HEADER.unpack_from(data)
        except OSError, struct.error:
            return 0
        if _slot_of(number) == slot:  # A slot that was never written reads as zeros.
            text = data[_HEADER.size :][:length].decode(errors="replace")
            self._slots[slot] = _LogLine(number, text)
        return int(number)


def _slot_of(number: int) -> int:
    if number <= MAX_LINES:
        return number
    # The journal is full, so the line replaces the oldest one in the second half of the slots.
    return _FIRST_LINES + 1 + (number - MAX_LINES - 1) % _LAST_LINES
