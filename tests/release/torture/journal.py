"""The journal, to which clients and job functions write what they see before they may be killed.

All processes append to one file. Each line is a single write, so it survives anything but a crash
of the machine. But SIGKILL can end a write at a page boundary. Its process never got past that
write, so the line counts as not written.
"""

import json
import mmap
import os
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from backwave_django.pumps.clock import SystemClock

JOURNAL_VARIABLE = "TORTURE_JOURNAL"
_clock = SystemClock()


@dataclass(frozen=True, slots=True)
class Entry:
    """One line: what happened, when by this machine's clock, in which process, and its details."""

    kind: str
    at: float = 0.0
    pid: int = 0
    data: dict[str, Any] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Journal:
    """The journal file of one run."""

    path: Path

    @classmethod
    def current(cls) -> Journal:
        """The journal that the environment names."""
        return cls(Path(os.environ[JOURNAL_VARIABLE]))

    def write(self, what: str, **data: object) -> None:
        """Append one line."""
        line = json.dumps([what, _clock.now().timestamp(), os.getpid(), data], default=str) + "\n"
        descriptor = os.open(self.path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644)
        try:
            os.write(descriptor, line.encode())
        finally:
            os.close(descriptor)

    def read(self) -> list[Entry]:
        """All complete lines, in the order in which they were written."""
        if not self.path.exists():
            return []
        entries, offset = [], 0
        for line in self.path.read_bytes().split(b"\n")[:-1]:
            entries.append(_parse_line(line, offset=offset))
            offset += len(line) + 1
        return entries


def _parse_line(line: bytes, *, offset: int) -> Entry:
    """Parse the line at this offset, skipping what a killed process has left at its start."""
    try:
        return Entry(*json.loads(line))
    except json.JSONDecodeError:
        if rest := line[mmap.PAGESIZE - offset % mmap.PAGESIZE :]:
            return _parse_line(rest, offset=0)
        raise
