"""How worker groups are, and which pumps they miss: a fleet that has recovered is well again."""

from __future__ import annotations

from collections import defaultdict
from datetime import timedelta
from enum import StrEnum
from typing import TYPE_CHECKING, Final

from backwave_django.core.leases import DIED, PumpHealth
from backwave_django.monitor.pumps import ENDED, Pulse

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping, Sequence
    from datetime import datetime

    from backwave_django.monitor.pumps import PumpView

_UNWELL: Final = frozenset({Pulse.LATE, Pulse.DEGRADED})
#: How long a group misses a pump that vanished. Its row is deleted at this age.
LOST_FOR: Final = timedelta(days=1)


class GroupHealth(StrEnum):
    """How the pumps of a group are, taken together."""

    HEALTHY = "healthy"
    #: Some pumps are running. Others have halted, are gone, or have trouble with the database.
    DEGRADED = "degraded"
    #: No pump is running, and the last one did not stop in an orderly way.
    HALTED = "halted"
    #: No pump is running, as somebody wanted.
    STOPPED = "stopped"


def group_health(views: Iterable[PumpView]) -> Mapping[str, GroupHealth]:
    """Return the health of each group that has had a pump lately."""
    return {name: _health(group) for name, group in sorted(_by_group(views).items())}


def missed_pumps(views: Iterable[PumpView], pulse: Pulse) -> Sequence[PumpView]:
    """Return the pumps that have halted, or are gone, without another one in their place."""
    missed = (view for group in _by_group(views).values() for view in _missed(group))
    return [view for view in missed if view.pulse is pulse]


def _by_group(views: Iterable[PumpView]) -> Mapping[str, list[PumpView]]:
    groups: defaultdict[str, list[PumpView]] = defaultdict(list)
    for view in views:
        groups[view.pump.group].append(view)
    return groups


def _health(group: Sequence[PumpView]) -> GroupHealth:
    running = [view for view in group if view.pulse not in ENDED]
    if not running:
        last = max(group, key=_ended_at)
        return GroupHealth.STOPPED if last.pulse is Pulse.STOPPED else GroupHealth.HALTED
    if _missed(group) or any(view.pulse in _UNWELL for view in running):
        return GroupHealth.DEGRADED
    return GroupHealth.HEALTHY


def _missed(group: Sequence[PumpView]) -> list[PumpView]:
    """Let each loss, the last one first, take the last start that came after it."""
    starts = sorted(view.pump.started_at for view in group)
    halted = [view for view in group if view.pulse is Pulse.HALTED or _is_lost(view)]
    missed = []
    for view in sorted(halted, key=_ended_at, reverse=True):
        if starts and starts[-1] >= _ended_at(view):
            starts.pop()
        else:
            missed.append(view)
    return missed


def _is_lost(view: PumpView) -> bool:
    """Return whether a pump vanished although nobody had asked it to stop."""
    was_stopping = view.pump.drain_requested or view.pump.health == PumpHealth.DRAINING
    return view.pulse is Pulse.GONE and view.silent < LOST_FOR and not was_stopping


def _ended_at(view: PumpView) -> datetime:
    # A death is recorded by the pump that takes its place, so after that one has started.
    pump = view.pump
    return pump.seen_at if pump.stopped_at is None or pump.problem == DIED else pump.stopped_at
