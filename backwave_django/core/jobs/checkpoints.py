"""The values that a job saves to continue later: its position, and remembered answers."""

from __future__ import annotations

from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

#: The name under which a position is saved. Remembered calls have names of their own.
POSITION: Final = ""
#: The names of the positions of further ``ctx.chunks()`` loops begin with this.
LOOP_PREFIX: Final = "ctx.chunks "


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
