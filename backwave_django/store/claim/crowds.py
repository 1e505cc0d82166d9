"""Crowds: more lanes behind one full limit key than a survey examines.

Thousands of customers may wait for one vendor. A survey takes only a sample of such a family, in a
rotation of its own, and steps over the rest. The pump remembers a crowd only while its common keys
have no room after a claim, so no job that could start is overlooked.
"""

from collections.abc import Iterable, Sequence
from typing import Final

from msgspec import Struct, field

from backwave_django.core.limits.keys import Family, family_of
from backwave_django.store.sql.rows import Lane

#: How many lanes of a crowd one survey examines.
SAMPLE: Final = 16
#: Each crowd costs a survey three statements.
_MAX_CROWDS: Final = 16
_MAX_CURSORS: Final = 1_000


class Crowds(Struct):
    """The large sets of limit keys that one full limit blocks, which a pump's claims only sample.

    Each set is named by a queue and a ``Family``. Its next sample begins after the key in
    ``cursors``, and its last sample ended at the key in ``ends``.
    """

    known: set[tuple[str, Family]] = field(default_factory=set)
    cursors: dict[tuple[str, Family], str] = field(default_factory=dict)
    ends: dict[tuple[str, Family], str] = field(default_factory=dict)

    def of(self, queue: str) -> dict[Family, str]:
        """Map each large set of blocked limit keys in ``queue`` to the start of its next sample."""
        families = sorted(family for name, family in self.known if name == queue)
        return {family: self.cursors.get((queue, family), family.low) for family in families}

    def suspects(self, queues: Sequence[str], lanes: Iterable[Lane]) -> set[tuple[str, Family]]:
        """Return the sets of related limit keys that are known, or now found, to be large."""
        found = [(lane.queue, family_of(lane.key)) for lane in lanes if lane.key and not lane.share]
        large = {(q, f) for q, f in set(found) if f and found.count((q, f)) > SAMPLE}
        room = max(0, _MAX_CROWDS - len(self.known))
        return {each for each in self.known if each[0] in queues} | {*sorted(large)[:room]}

    def move_on(self) -> None:
        """Advance the cursors, so that the next claim examines the limit keys that come next."""
        self.cursors = (self.cursors if len(self.cursors) < _MAX_CURSORS else {}) | self.ends
        self.ends = {}
