"""The values that a job saves to continue later: its position, and remembered answers."""

from __future__ import annotations

import json
from datetime import datetime
from enum import StrEnum
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

#: The name under which a position is saved. Remembered calls have names of their own.
POSITION: Final = ""
#: The names of the positions of further ``ctx.chunks()`` loops begin with this.
LOOP_PREFIX: Final = "ctx.chunks "
#: The names of the parts of an input that is too large for a payload begin with this.
INPUT_PREFIX: Final = "backwave.input "
#: The name under which an attempt saves the ``Wait`` that ends it.
WAITING: Final = "ctx.waiting"
#: The value of an event that did not come in time. No encoded value is empty.
TIMED_OUT: Final = ""
#: The names of events begin with this.
EVENT_PREFIX: Final = "ctx.event "


class WaitKind(StrEnum):
    """What a job function waits for. The names of its checkpoints begin with this."""

    SNOOZE = "ctx.snooze"
    EVENT = "ctx.wait_for"
    GATHER = "ctx.gather"

    def key(self, name: str) -> str:
        """Return the name of the checkpoint with the end time, or with the gathered jobs."""
        return f"{self} {name}"


def event_key(name: str) -> str:
    """Return the name of the checkpoint with the value of an event, or with ``TIMED_OUT``."""
    return EVENT_PREFIX + name


class Wait(Struct, frozen=True):
    """The wait that ended an attempt. A wait for gathered jobs has no end time."""

    kind: WaitKind
    name: str
    until: datetime | None = None

    def encode(self) -> str:
        """Return the wait as it is stored."""
        return json.dumps([self.kind, self.name, self.until and self.until.isoformat()])

    @classmethod
    def decode(cls, text: str) -> Wait | None:
        """Return the wait that ``encode`` wrote, or ``None`` for any other text."""
        try:
            kind, name, until = json.loads(text)
            return cls(WaitKind(kind), str(name), until and datetime.fromisoformat(until))
        except (ValueError, TypeError):
            return None


class Checkpoint(NamedTuple):
    """One saved value.

    ``value`` is a text of the payload codec, which ``version`` of the job type wrote. ``saves``
    counts how often the value was written. Its text leaves the value out, as that of a job does.
    """

    name: str
    value: str
    version: int = 1
    saves: int = 0

    def __repr__(self) -> str:
        return f"{type(self).__name__}(name={self.name!r}, saves={self.saves})"


class Setbacks(NamedTuple):
    """The counts against a job: used attempts, and deaths of its process in a row."""

    spent: int = 0
    lost: int = 0
    crashed: int = 0

    def after_progress(self) -> Setbacks:
        """Return the setbacks after the job made progress. After a loss, it remains a suspect."""
        return Setbacks(lost=min(self.lost, 1))


class SetbackCount(Struct, frozen=True):
    """Counts the setbacks of a job from its last progress, during one attempt.

    ``before`` are those of earlier attempts. An attempt has got further if a saved value differs
    from the one that it began with. A job function that saves the same positions in each attempt,
    because it does not read them, gets no further and runs out of attempts.
    """

    before: Setbacks
    changed: frozenset[str] = frozenset()

    def after(self, name: str, *, differs: bool) -> SetbackCount:
        """Return the count after a value was saved; ``differs``: from that of the beginning."""
        names = {name}
        return replace(self, changed=self.changed | names if differs else self.changed - names)

    def correction(self, written: SetbackCount) -> Setbacks | None:
        """Return the setbacks to write, or ``None`` if they are the same as those ``written``."""
        if bool(self.changed) == bool(written.changed):
            return None
        return self.before.after_progress() if self.changed else self.before
