"""Which pumps are running, and how healthy each worker group is.

A pump is *gone*, or *lost*, if its heartbeats have ended without a shutdown. A *node* is the name
of a pump's process.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime, timedelta
from enum import StrEnum
from itertools import permutations
from operator import attrgetter
from typing import Final, NamedTuple
from uuid import UUID

from django.db.models import Count
from django.utils.functional import Promise
from django.utils.translation import gettext_lazy as _

from backwave_django.conf import get_config
from backwave_django.core.durations import clamp_seconds_to_duration
from backwave_django.core.lifecycle.leases import (
    PUMP_DIED_MESSAGE,
    PUMP_FINISHING_MESSAGE,
    PumpHealth,
    can_run,
    is_pump_running,
)
from backwave_django.logs import warn_once
from backwave_django.models import Lease, Pump

#: Registry rows of dead pumps are purged after a day; a page shows no more than this anyway.
MAX_PUMPS = 500
#: The fraction of its lease that a pump may be silent for: two missed heartbeats by default.
LATE_HEARTBEAT_LEASE_FRACTION = 2 / 3


class PumpLiveness(StrEnum):
    """Whether a pump is alive, and whether it takes work."""

    LIVE = "live"
    LATE = "late"
    DEGRADED = "degraded"
    DRAINING = "draining"
    HALTED = "halted"
    STOPPED = "stopped"
    GONE = "gone"


LIVENESS_LABELS: Final = {
    PumpLiveness.LIVE: _("running"),
    PumpLiveness.LATE: _("heartbeat late"),
    PumpLiveness.DEGRADED: _("database errors"),
    PumpLiveness.DRAINING: _("shutting down"),
    PumpLiveness.HALTED: _("halted"),
    PumpLiveness.STOPPED: _("stopped"),
    PumpLiveness.GONE: _("not responding"),
}
#: The liveness values of pumps that claim jobs.
CLAIMING_STATES = frozenset({PumpLiveness.LIVE, PumpLiveness.LATE, PumpLiveness.DEGRADED})
#: The liveness values of pumps that have ended. A pump that is draining still finishes its jobs.
ENDED_PUMP_STATES = frozenset({PumpLiveness.HALTED, PumpLiveness.STOPPED, PumpLiveness.GONE})


class PumpView(NamedTuple):
    """One pump with its liveness.

    ``silent_for`` is the time since its last heartbeat.
    """

    pump: Pump
    liveness: PumpLiveness
    silent_for: timedelta
    expires_at: datetime

    @property
    def is_claiming(self) -> bool:
        """Whether this pump takes work."""
        return self.liveness in CLAIMING_STATES

    @property
    def exits_after_running_jobs(self) -> bool:
        """Whether this pump will exit as soon as its running jobs end.

        That happens when it has reached its job limit or its memory limit.
        """
        return (
            self.pump.problem == PUMP_FINISHING_MESSAGE and self.liveness not in ENDED_PUMP_STATES
        )

    @property
    def killed_after(self) -> timedelta | None:
        """How long after the start of its shutdown this pump was killed, if it was."""
        since = self.pump.stopping_since
        return self.pump.seen_at - since if since and self.was_killed else None

    @property
    def was_killed(self) -> bool:
        """Whether this pump counts as stopped, although it never finished a shutdown."""
        # Either nobody has recorded the pump's end, or its replacement has recorded its death.
        has_died = self.pump.stopped_at is None or self.pump.problem == PUMP_DIED_MESSAGE
        return has_died and self.liveness is PumpLiveness.STOPPED

    @property
    def label(self) -> Promise:
        """The pump's state as a label, such as "running" or "heartbeat late"."""
        return _("did not stop cleanly") if self.was_killed else LIVENESS_LABELS[self.liveness]

    def serves(self, queue: str) -> bool:
        """Return whether this pump claims from ``queue``."""
        return self.is_claiming and queue in self.pump.queues

    def can_run_job_type(self, wire_name: str, version: int) -> bool:
        """Return whether this pump can run jobs of that type with that payload version."""
        return can_run(dict(self.pump.wire_names), wire_name, version)


def build_pump_view(pump: Pump, *, clock: datetime) -> PumpView:
    """Return a pump with its liveness at the database's time ``clock``."""
    lease_duration = clamp_seconds_to_duration(pump.lease_seconds)
    silent_for = max(clock - pump.seen_at, timedelta(0))
    expires_at = min(pump.seen_at, clock) + lease_duration
    return PumpView(
        pump, _determine_liveness(pump, lease_duration, clock=clock), silent_for, expires_at
    )


def read_pump_views(*, clock: datetime, gone: bool = True) -> Sequence[PumpView]:
    """Return the pumps, the one with the newest heartbeat first.

    If ``gone`` is false, only the pumps that claim jobs are returned.
    """
    pumps = Pump.objects.using(get_config().database).order_by("-seen_at", "-id")
    views = [build_pump_view(pump, clock=clock) for pump in pumps[:MAX_PUMPS]]
    if len(views) == MAX_PUMPS:
        text = "pages, alerts and metrics count only the %d pumps seen most recently"
        warn_once(text, MAX_PUMPS, logger="backwave.pump")
    return views if gone else [pump_view for pump_view in views if pump_view.is_claiming]


def find_concurrently_written_servers(views: Iterable[PumpView]) -> list[str]:
    """Return the database servers that running pumps have written to during the same period.

    Limits are not enforced across servers, so this causes an alert. An ordinary failover does not,
    because there the writes to one server end before those to the other begin.
    """
    spans = [
        (pump_view.pump.server, pump_view.pump.server_since, pump_view.pump.seen_at)
        for pump_view in views
        if pump_view.pump.server
        and pump_view.pump.server_since
        and pump_view.liveness not in ENDED_PUMP_STATES
    ]
    if len({server for server, *_span in spans}) <= 1:
        return []
    pairs = permutations(spans, 2)
    return sorted(
        {
            server
            for (server, start, end), (other_server, other_start, other_end) in pairs
            if server != other_server and start < other_end and other_start < end
        }
    )


def redact_pump_errors(views: Sequence[PumpView]) -> None:
    """Replace the pumps' error messages with a notice, because they can quote job data."""
    for pump_view in views:
        if pump_view.pump.problem not in {"", PUMP_FINISHING_MESSAGE}:
            pump_view.pump.problem = str(
                _("Viewing the details requires the “Can view sensitive job data” permission.")
            )


def read_pump_view(pump_id: UUID, *, clock: datetime) -> PumpView | None:
    """Return one pump, or ``None`` when its registry row was purged."""
    pump = Pump.objects.using(get_config().database).filter(pk=pump_id).first()
    return None if pump is None else build_pump_view(pump, clock=clock)


def count_leases_by_pump() -> Counter[UUID]:
    """Return how many slots each pump uses now. A pump's own count is as old as its heartbeat."""
    # A lease with a ``leader`` shares another job's batch call, and takes no slot.
    leases = Lease.objects.using(get_config().database).filter(leader=None)
    return Counter(dict(leases.order_by().values_list("pump_id").annotate(count=Count("pk"))))


def find_pumps_of_same_process(pump: Pump, *, clock: datetime) -> list[PumpView]:
    """Return the other pumps that still run in a pump's process."""
    process = attrgetter("hostname", "pid", "boot_id", "pid_namespace")
    return [
        view
        for view in read_pump_views(clock=clock)
        if view.pump.pk != pump.pk
        and process(view.pump) == process(pump)
        and view.liveness not in ENDED_PUMP_STATES
    ]


def _determine_liveness(pump: Pump, lease_duration: timedelta, *, clock: datetime) -> PumpLiveness:
    if pump.health == PumpLiveness.HALTED:
        return PumpLiveness.HALTED
    if pump.stopped_at is not None:
        return PumpLiveness.STOPPED
    if not is_pump_running(
        seen_at=pump.seen_at, lease_duration=lease_duration, stopped_at=None, now=clock
    ):
        # A pump that falls silent during its shutdown counts as stopped.
        return PumpLiveness.GONE if pump.stopping_since is None else PumpLiveness.STOPPED
    if pump.health == PumpLiveness.DRAINING or pump.drain_requested:
        return PumpLiveness.DRAINING
    if pump.health == PumpLiveness.DEGRADED:
        return PumpLiveness.DEGRADED
    is_late = clock - pump.seen_at > lease_duration * LATE_HEARTBEAT_LEASE_FRACTION
    return PumpLiveness.LATE if is_late else PumpLiveness.LIVE


_UNHEALTHY_STATES: Final = frozenset({PumpLiveness.LATE, PumpLiveness.DEGRADED})
#: How long a vanished pump counts against its group. Its row is deleted at this age.
LOST_PUMP_COUNTS_FOR: Final = timedelta(days=1)
#: Pumps keep dying if three die within an hour. That is over after 15 minutes without a death.
_CRASH_LOOP_MIN_DEATHS = 3
_CRASH_LOOP_WINDOW = timedelta(hours=1)
_CRASH_LOOP_ENDS_AFTER = timedelta(minutes=15)


class GroupHealth(StrEnum):
    """The combined health of a group's pumps."""

    HEALTHY = "healthy"
    #: Some pumps are running. Others have halted, are gone, or have trouble with the database.
    DEGRADED = "degraded"
    #: No pump is running, and the last one did not shut down gracefully.
    HALTED = "halted"
    #: No pump is running, and the last one shut down gracefully.
    STOPPED = "stopped"


def group_health(views: Iterable[PumpView]) -> Mapping[str, GroupHealth]:
    """Return the health of each group that has had a pump lately."""
    return {
        name: _determine_group_health(group)
        for name, group in sorted(_split_by_worker_group(views).items())
    }


def find_unreplaced_pumps(views: Iterable[PumpView], liveness: PumpLiveness) -> Sequence[PumpView]:
    """Return the ended pumps in the state ``liveness`` (halted or gone) that were not replaced."""
    unreplaced = (
        view
        for group in _split_by_worker_group(views).values()
        for view in _find_unreplaced_failed_pumps(group)
    )
    return [view for view in unreplaced if view.liveness is liveness]


def find_crash_looping_pumps(
    views: Iterable[PumpView], *, clock: datetime
) -> Mapping[str, list[PumpView]]:
    """Return the dead or halted pumps of each group whose pumps keep dying, oldest first.

    Pumps that die together, as with their machine, are one event. So a group counts only if a pump
    that started after the first death has died too.
    """

    def noticed_at(view: PumpView) -> datetime:
        return view.pump.stopped_at or view.pump.seen_at

    recent = (
        pump_view
        for pump_view in views
        if _is_halted_or_lost(pump_view) and clock - noticed_at(pump_view) < _CRASH_LOOP_WINDOW
    )
    return {
        group: dead
        for group, dead in _split_by_worker_group(sorted(recent, key=noticed_at)).items()
        if any(view.pump.started_at > noticed_at(dead[0]) for view in dead)
        and _count_dead_processes(dead) >= _CRASH_LOOP_MIN_DEATHS
        and clock - noticed_at(dead[-1]) < _CRASH_LOOP_ENDS_AFTER
    }


def _count_dead_processes(dead: Sequence[PumpView]) -> int:
    """Count the distinct processes among the ``dead`` pumps.

    The pumps of one process have the same ``node``. A restarted process may reuse that name, so a
    pump counts again if it started after the last counted pump with its name had ended.
    """
    count = 0
    ended_at_by_node: dict[str, datetime] = {}
    for view in dead:
        if (
            view.pump.node not in ended_at_by_node
            or view.pump.started_at >= ended_at_by_node[view.pump.node]
        ):
            count += 1
            ended_at_by_node[view.pump.node] = _ended_at(view)
    return count


def _split_by_worker_group(views: Iterable[PumpView]) -> Mapping[str, list[PumpView]]:
    groups: defaultdict[str, list[PumpView]] = defaultdict(list)
    for view in views:
        groups[view.pump.group].append(view)
    return groups


def _determine_group_health(group: Sequence[PumpView]) -> GroupHealth:
    running = [view for view in group if view.liveness not in ENDED_PUMP_STATES]
    if not running:
        last = max(group, key=_ended_at)
        return GroupHealth.HALTED if _is_halted_or_lost(last) else GroupHealth.STOPPED
    if _find_unreplaced_failed_pumps(group) or any(
        view.liveness in _UNHEALTHY_STATES for view in running
    ):
        return GroupHealth.DEGRADED
    return GroupHealth.HEALTHY


def _find_unreplaced_failed_pumps(group: Sequence[PumpView]) -> list[PumpView]:
    """Return a group's halted or lost pumps that have not been replaced yet.

    Each pump that started later replaces one of them.
    """
    starts = sorted(view.pump.started_at for view in group)
    failed = [view for view in group if _is_halted_or_lost(view)]
    unreplaced = []
    for view in sorted(failed, key=_ended_at, reverse=True):
        if starts and starts[-1] >= _ended_at(view):
            starts.pop()
        else:
            unreplaced.append(view)
    return unreplaced


def _is_halted_or_lost(view: PumpView) -> bool:
    return view.liveness is PumpLiveness.HALTED or _has_vanished_unexpectedly(view)


def _has_vanished_unexpectedly(view: PumpView) -> bool:
    """Return whether a pump vanished although nobody had asked it to stop."""
    # A pump that has reached its job or memory limit drains too, but nobody has asked it to.
    was_draining = (
        view.pump.health == PumpHealth.DRAINING and view.pump.problem != PUMP_FINISHING_MESSAGE
    )
    was_stopping = view.pump.drain_requested or was_draining
    return (
        view.liveness is PumpLiveness.GONE
        and view.silent_for < LOST_PUMP_COUNTS_FOR
        and not was_stopping
    )


def _ended_at(view: PumpView) -> datetime:
    """Return when a pump stopped, or the time of its last heartbeat if it died."""
    # A dead pump's ``stopped_at`` is too late. Its replacement writes it, and so would seem to have
    # started before the death, and not to be a replacement.
    pump = view.pump
    if pump.stopped_at is None or pump.problem == PUMP_DIED_MESSAGE:
        return pump.seen_at
    return pump.stopped_at
