"""Decides which rows of a schedule with ``each`` get a run, and which jobs are cancelled.

A *walk* reads the rows. The schedule's *ledger* has an *entry* for each row's last run, so that no
run is enqueued twice. Nothing at or below the ledger's *floor* gets a run, so those entries can go.

Times are whole seconds since 1970 here. A date counts as its midnight on a wall clock, and so is
compared with the wall clock of its zone. For a datetime, that zone is UTC.
"""

from collections.abc import Container, Iterable
from datetime import UTC, datetime, timedelta, tzinfo
from enum import Enum, StrEnum, auto
from hashlib import blake2b
from typing import Final, NamedTuple, Self
from uuid import UUID

from backwave_django.core.cron import Cron, load_timezone, local_time_to_utc
from backwave_django.core.schedules.rules import ScheduleRule
from backwave_django.core.schedules.schedule import (
    MISSED_RUN_THRESHOLD,
    ScheduleRow,
    initial_cursor,
)

SECOND: Final = timedelta(seconds=1)
SECONDS_PER_DAY: Final = 86_400
#: The floor of a new ledger, which is below any time.
NO_FLOOR: Final = -(2**40)
#: Zones are less than this apart, so no change of zone can repeat an older run.
_TICK_MEMORY: Final = 3 * SECONDS_PER_DAY
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MAX_ROW_KEY_CHARS: Final = 64


def to_seconds(instant: datetime, zone: tzinfo = UTC) -> int:
    """Return what the wall clock of ``zone`` shows at ``instant``."""
    if zone is not UTC:
        instant = instant.astimezone(zone).replace(tzinfo=UTC)
    return (instant - _EPOCH) // SECOND


def to_instant(seconds: int, zone: tzinfo = UTC) -> datetime:
    """Return when the wall clock of ``zone`` first shows ``seconds``."""
    instant = _EPOCH + seconds * SECOND
    return instant if zone is UTC else local_time_to_utc(instant.replace(tzinfo=None), zone)


def to_row_key(pk: object) -> str:
    """Return the name of a row in a ledger."""
    text = str(pk)
    if len(text) < _MAX_ROW_KEY_CHARS and text.isprintable():
        return text
    return blake2b(ascii(text).encode(), digest_size=_MAX_ROW_KEY_CHARS // 2).hexdigest()


class Timing(NamedTuple):
    """When a run may start: from ``shift`` after its row's time, for ``within``, or 0 for ever.

    ``look`` is the time between two walks.
    """

    shift: int = 0
    within: int = 0
    spread: int = 0
    look: int = 60


class Ledger(NamedTuple):
    """What the walks of one schedule remember, apart from the entries.

    ``shape`` is equal for schedules that give the same rows the same job. ``rule`` tells those
    apart. ``walked_at`` and the two durations are those of the last complete walk. ``revision``
    grows with each write that another walk must know of.
    """

    id: int
    name: str
    shape: str
    rule: str
    at_field: str
    floor_seconds: int = NO_FLOOR
    walked_at: datetime | None = None
    shift_seconds: int = 0
    within_seconds: int = 0
    revision: int = 0
    enqueued: int = 0
    cancelled: int = 0
    overlapped: int = 0


class Entry(NamedTuple):
    """A row's last run. A run that was missed has no job.

    ``local_seconds`` is its time of day under a rule that names those. ``manual_walk`` is the last
    walk that an operator started for this row. ``is_released`` means that the job was cancelled
    because of its row, so the row may have this run again.
    """

    row_key: str
    seconds: int
    local_seconds: int | None = None
    job_id: UUID | None = None
    manual_walk: UUID | None = None
    is_released: bool = False


class RowRun(NamedTuple):
    """The run that a job stands for. ``seconds`` is the row's ``at``, or else the run's time."""

    ledger: int
    has_at: bool
    seconds: int
    zone: str

    def encode(self) -> str:
        """Return the text for the job's tag."""
        return f"{self.ledger} {'at' if self.has_at else 'tick'} {self.seconds} {self.zone}"

    @classmethod
    def decode(cls, text: object) -> Self | None:
        """Return the run in a tag, or ``None`` if the tag holds something else."""
        try:
            ledger, kind, seconds, zone = str(text).split(" ")
            return cls(int(ledger), kind == "at", int(seconds), zone)
        except ValueError:
            return None


class Verdict(Enum):
    """What a walk does about one row."""

    RUN = auto()
    MISSED = auto()
    #: The run is skipped, because the row's last job has not finished.
    OVERLAP = auto()


class CancelReason(StrEnum):
    """Why the job of a row is cancelled before an attempt."""

    LEFT = "left"
    MOVED = "moved"
    NEWER = "newer"
    LATE = "late"
    REMOVED = "removed"


def find_start_of_walk(ledger: Ledger, schedule: ScheduleRow) -> datetime:
    """Return the time up to which runs have been handled, or were not wanted."""
    since = ledger.walked_at or initial_cursor(schedule.spec.rule, now=schedule.created_at)
    return max(since, schedule.resumed_at or since)


def continues_schedule(
    old: ScheduleRow | None, new: ScheduleRow, unwalked: Iterable[ScheduleRow] = ()
) -> bool:
    """Return whether ``new`` has replaced ``old`` with no gap, and so makes up for its runs.

    ``unwalked`` schedules may bridge the gap, as when a name has changed twice during an outage.
    """
    if old is None or not old.enabled:
        return False
    covered_until = old.retired_at or new.created_at
    for row in sorted(unwalked, key=lambda row: row.created_at):
        if row.retired_at and row.created_at - covered_until <= MISSED_RUN_THRESHOLD:
            covered_until = max(covered_until, row.retired_at)
    return new.created_at - covered_until <= MISSED_RUN_THRESHOLD


class Span(NamedTuple):
    """The values of ``at`` that a walk handles: above ``after``, and up to ``until``.

    The windows of those up to ``closed`` have closed.
    """

    after: int
    closed: int
    until: int

    def decide(
        self, seconds: int, entry: Entry | None, unfinished: Container[UUID | None]
    ) -> Verdict | None:
        """Return what to do about a row, or ``None`` for nothing."""
        if not self.after < seconds <= self.until:
            return None
        if entry is not None and entry.seconds == seconds:
            # A job that has released its entry may yet be retried, or have been requeued.
            is_free = entry.is_released and entry.job_id not in unfinished
            if not is_free:
                return None
        return Verdict.MISSED if seconds <= self.closed else Verdict.RUN


def find_span(
    timing: Timing,
    ledger: Ledger,
    rule: ScheduleRule,
    *,
    since: datetime,
    now: datetime,
    zone: tzinfo,
) -> Span:
    """Return what a walk with ``at`` handles ``now``. Only the dates of ``rule`` count."""
    until = to_seconds(now, zone) - timing.shift
    closed = until - timing.within
    shift, within = timing.shift, timing.within
    if since == ledger.walked_at:  # A deploy may have changed both since.
        shift, within = ledger.shift_seconds, ledger.within_seconds
    # A window that the last walk never saw open is missed. After a late walk, so is one that was
    # open then: its row may have appeared in good time.
    missed_after = to_seconds(since, zone) - shift
    if now - since > MISSED_RUN_THRESHOLD + timing.look * SECOND:
        missed_after -= within
    after = max(min(missed_after, closed), ledger.floor_seconds)
    if rule.start_at is not None:
        after = max(after, to_seconds(rule.start_at, zone) - timing.shift - 1)
    if rule.end_at is not None:
        until = min(until, to_seconds(rule.end_at, zone) - timing.shift)
    return Span(after, closed, until)


def finish_walk(ledger: Ledger, timing: Timing, *, now: datetime, zone: tzinfo | None) -> Ledger:
    """Return the ledger after a complete walk. With ``at``, ``zone`` has the slowest clock."""
    if zone is None:
        floor = to_seconds(now) - _TICK_MEMORY
    else:
        floor = to_seconds(now, zone) - max(timing.shift + timing.within, 0)
    return ledger._replace(
        floor_seconds=max(ledger.floor_seconds, floor),
        walked_at=max(ledger.walked_at or now, now),
        shift_seconds=timing.shift,
        within_seconds=timing.within,
    )


class RunWindow(NamedTuple):
    """When a run may start, and when the row's next run comes."""

    opens_at: datetime
    closes_at: datetime | None = None
    next_at: datetime | None = None

    def due_at(self, spread: int, seed: str, *, now: datetime) -> datetime | None:
        """Return the due time of the run's job, or ``None`` for now. ``seed`` names the row."""
        begin = now if now - self.opens_at > MISSED_RUN_THRESHOLD else self.opens_at
        room = spread * SECOND
        if self.closes_at is not None:
            room = min(room, (self.closes_at - begin) / 2)
        if self.next_at is not None:
            room = min(room, self.next_at - begin)
        part = int.from_bytes(blake2b(seed.encode(), digest_size=2).digest()) / 2**16
        due_at = begin + room * part
        return due_at if due_at > now else None


def window_of_row(seconds: int, timing: Timing, zone: tzinfo) -> RunWindow:
    """Return the window of a row whose ``at`` is ``seconds``."""
    opens = seconds + timing.shift
    return RunWindow(to_instant(opens, zone), to_instant(opens + timing.within, zone))


def window_of_tick(seconds: int, timing: Timing) -> RunWindow:
    """Return the window of a run at the scheduled time ``seconds``."""
    closes_at = to_instant(seconds + timing.within) if timing.within else None
    return RunWindow(to_instant(seconds), closes_at)


class Tick(NamedTuple):
    """A time at which all rows of one zone get a run.

    ``mark`` is the ``Entry`` that those runs leave, without its row and job.
    """

    seconds: int
    window: RunWindow
    mark: Entry
    is_missed: bool = False

    def decide(self, entry: Entry | None, unfinished: Container[UUID | None]) -> Verdict | None:
        """Return what to do about a row. Only with ``no_overlap`` are any jobs ``unfinished``."""
        if entry is not None and self._was_handled(entry):
            return None
        if self.is_missed:
            return Verdict.MISSED
        overlaps = entry is not None and entry.job_id in unfinished
        return Verdict.OVERLAP if overlaps else Verdict.RUN

    def _was_handled(self, entry: Entry) -> bool:
        mark = self.mark
        if mark.manual_walk is not None:
            return entry.manual_walk == mark.manual_walk
        if mark.local_seconds is None or entry.local_seconds is None:
            return mark.seconds <= entry.seconds
        return mark.seconds <= entry.seconds or mark.local_seconds <= entry.local_seconds

    def next_entry(self, row_key: str, entry: Entry | None, job_id: UUID | None) -> Entry:
        """Return a row's entry after this run. Without a job, it remembers the last one."""
        mark = self.mark
        if entry is None:
            return Entry(row_key, mark.seconds, mark.local_seconds, job_id, mark.manual_walk)
        job_id = job_id or entry.job_id
        if mark.manual_walk is None:
            return Entry(row_key, mark.seconds, mark.local_seconds, job_id, entry.manual_walk)
        seconds = max(entry.seconds, mark.seconds)
        return Entry(row_key, seconds, entry.local_seconds, job_id, mark.manual_walk)


def find_tick(
    rule: ScheduleRule,
    timing: Timing,
    *,
    anchor: datetime,
    since: datetime,
    now: datetime,
    skips_unless_asked_at: datetime | None = None,
) -> Tick | None:
    """Return the last time of ``rule`` after ``since``, which stands for any earlier ones.

    With ``catch_up="skip"``, pass when the walk was enqueued. A walk that was enqueued in time is
    not late, however long it has waited.
    """
    timetable = rule.timetable(anchor=anchor)
    run_at = timetable.latest_run_time(now, since=since) if since < now else None
    if run_at is None:
        return None
    seconds = to_seconds(run_at)
    window = window_of_tick(seconds, timing)._replace(next_at=timetable.next_after(run_at))
    is_missed = window.closes_at is not None and window.closes_at <= now
    if skips_unless_asked_at is not None:
        noticed_at = skips_unless_asked_at if skips_unless_asked_at >= run_at else now
        is_missed |= noticed_at - run_at > MISSED_RUN_THRESHOLD
    local = to_seconds(run_at, load_timezone(rule.timezone)) if has_local_times(rule) else None
    return Tick(seconds, window, Entry("", seconds, local), is_missed)


def manual_tick(timing: Timing, *, walk: UUID, asked_at: datetime, since: datetime) -> Tick:
    """Return an operator's run. Its mark keeps no scheduled time after ``since`` from running."""
    seconds = to_seconds(asked_at)
    mark = Entry("", to_seconds(since), manual_walk=walk)
    return Tick(seconds, window_of_tick(seconds, timing), mark)


def has_local_times(rule: ScheduleRule) -> bool:
    """Return whether a rule names times of day, and does not just repeat."""
    if rule.cron is not None:
        return Cron(rule.cron, "UTC").has_fixed_times
    return rule.start_at is not None and not (rule.every_seconds or 0) % SECONDS_PER_DAY


def find_cancel_reason(
    run: RowRun, job_id: UUID, *, seconds: int | None, entry: Entry | None, is_past: bool
) -> CancelReason | None:
    """Return why the job of a row that is still in its queryset must not start, or ``None``.

    ``seconds`` is the row's ``at`` now. ``is_past`` means that the job had to come before that.
    """
    if not run.has_at:
        return None
    if seconds != run.seconds:
        return CancelReason.MOVED
    is_taken = entry is not None and entry.seconds == seconds and not entry.is_released
    if is_taken and entry is not None and entry.job_id not in {None, job_id}:
        return CancelReason.NEWER
    return CancelReason.LATE if is_past else None
