"""Walks the rows of a schedule with ``each``, and enqueues their runs.

A walk is safe to repeat, and to run beside another. For each page, it reads rows and entries and
builds the jobs without a lock, because that calls the project's code. One transaction then writes
entries and jobs, but only if the ledger's revision has not changed. Otherwise it reads the page
again.
"""

import json
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta, timezone, tzinfo
from functools import cache, partial
from typing import Final, NamedTuple
from uuid import UUID

from django.db import InterfaceError, OperationalError

from backwave_django.conf import get_config
from backwave_django.core.cron import load_timezone
from backwave_django.core.lifecycle.job import NewJob
from backwave_django.core.schedules.row_runs import (
    NO_FLOOR,
    Entry,
    Ledger,
    RowRun,
    RunWindow,
    Span,
    Tick,
    Verdict,
    continues_schedule,
    find_span,
    find_start_of_walk,
    find_tick,
    finish_walk,
    manual_tick,
    to_instant,
    to_row_key,
    to_seconds,
    window_of_row,
    window_of_tick,
)
from backwave_django.core.schedules.rules import ScheduleRule
from backwave_django.core.schedules.schedule import CatchUp, ScheduleRow
from backwave_django.jobs.each.declaration import RowSchedule
from backwave_django.jobs.each.querysets import Position, Row
from backwave_django.jobs.each.walk_type import build_stand_in
from backwave_django.jobs.schedules import schedules
from backwave_django.logs import SafeLogger
from backwave_django.store import ledger as ledgers
from backwave_django.store.closed_owners import read_closed_owners
from backwave_django.store.enqueue.enqueue import enqueue
from backwave_django.store.schedules.rows import SELECT_SCHEDULES_BY_NAME_OR_OWNER, read_schedules
from backwave_django.store.sql.session import Session

logger = SafeLogger("backwave.store")

_SLOWEST_CLOCK: Final = timezone(timedelta(hours=-12))
_FASTEST_CLOCK: Final = timezone(timedelta(hours=14))

type _ReadPage = Callable[[Position], tuple[list[Row], Position | None]]


class _Step(NamedTuple):
    """What a walk does about one row."""

    verdict: Verdict
    entry: Entry
    job: NewJob | None


type _Plan = Callable[[Mapping[str, Row], Mapping[str, Entry]], Iterator[_Step]]


def read_schedule(session: Session, name: str) -> ScheduleRow | None:
    """Return the stored schedule of this name, or ``None``."""
    rows = read_schedules(session, SELECT_SCHEDULES_BY_NAME_OR_OWNER, names=[name], owner=None)
    return rows[0] if rows else None


class Walk:
    """One pass over the rows of a schedule, as of the time at which it is created.

    ``between_pages`` may raise to stop it.
    """

    def __init__(
        self,
        session: Session,
        schedule: RowSchedule,
        stored: ScheduleRow,
        *,
        between_pages: Callable[[], object] = bool,
    ) -> None:
        self._session = session
        self._schedule = schedule
        self._timing = schedule.options.timing
        self._stored = stored
        self._between_pages = between_pages
        self._now = session.clock()
        self._rows = schedule.read_rows(self._now.astimezone(schedule.zone()))
        self._ledger = self._open_ledger()
        self._counts: Counter[Verdict] = Counter()

    def run(
        self, *, asked_at: datetime | None = None, manual_walk: UUID | None = None
    ) -> Counter[Verdict]:
        """Handle the rows whose time has come. ``asked_at`` is when the walk was enqueued.

        A walk that an operator has started gives each row a run instead, except with ``at``.
        """
        since = find_start_of_walk(self._ledger, self._stored)
        if not self._stored.is_active:
            since = self._now
        asked_at = asked_at or self._now
        if self._schedule.options.at:
            self._walk_windows(since)
            self._finish(self._slowest_zone())
        elif manual_walk is None:
            self._walk_zones(partial(self._find_tick, since=since, asked_at=asked_at))
            self._finish(None)
        else:
            tick = manual_tick(self._timing, walk=manual_walk, asked_at=asked_at, since=since)
            self._walk_zones(lambda _zone: tick)
        if self._counts:
            log = logger.warning if self._counts[Verdict.MISSED] else logger.info
            message = "schedule %r enqueued %d run(s) of rows, missed %d, and skipped %d overlap(s)"
            log(message, self._schedule.name, *(self._counts[verdict] for verdict in Verdict))
        return self._counts

    def find_next_time(self) -> datetime | None:
        """Return when a row next gets a run, if the rows stay as they are."""
        times = []
        for value in self._list_zones():
            if not self._schedule.options.at:
                rule = self._rule_in(self._schedule.zone_name_or_default(value))
                times.append(rule.timetable(anchor=self._stored.created_at).next_after(self._now))
                continue
            zone = self._schedule.zone(value) if self._rows.has_dates else UTC
            opened = to_seconds(self._now, zone) - self._timing.shift
            if (seconds := self._rows.read_first_above(opened, value)) is not None:
                with suppress(OverflowError):  # Projects write "never" as the year 9999.
                    times.append(window_of_row(seconds, self._timing, zone).opens_at)
        return min((time for time in times if time and time > self._now), default=None)

    def _open_ledger(self) -> Ledger:
        """Return the schedule's ledger, which may be that of an earlier name, or a new one."""
        name, at = self._schedule.name, self._schedule.options.at
        shapes = self._schedule.list_shapes(self._rows.label)
        rule = self._schedule.describe()["rule"]
        while True:  # Each write is followed by a read, because another walk may have been first.
            ledger = ledgers.read_ledgers(self._session, [name]).get(name)
            if ledger is not None and (ledger.shape, ledger.rule) == (shapes[0], rule):
                return ledger
            ledger = ledger or self._find_earlier_ledger(shapes, rule)
            if ledger is None:
                ledgers.insert_ledger(self._session, Ledger(0, name, shapes[0], rule, at))
                continue
            if ledger.at_field != at:  # The floor and the last walk were about other times.
                ledger = ledger._replace(floor_seconds=NO_FLOOR, walked_at=self._now)
                ledger = ledger._replace(shift_seconds=self._timing.shift)
            ledger = ledger._replace(name=name, shape=shapes[0], rule=rule, at_field=at)
            ledgers.try_update_ledger(self._session, ledger)

    def _find_earlier_ledger(self, shapes: Sequence[str], rule: str) -> Ledger | None:
        declared = schedules.following_rows()
        candidates = ledgers.find_ledgers_of_shapes(self._session, shapes)
        candidates.sort(key=lambda each: (each.rule != rule, -each.id))
        for ledger in candidates:
            if ledger.name in declared or self._is_kept_for_sibling(ledger, rule):
                continue
            old = read_schedule(self._session, ledger.name)
            if old is None or old.owner == get_config().schedule_owner:
                is_continued = continues_schedule(old, self._stored, self._read_unwalked())
                return ledger if is_continued else ledger._replace(walked_at=None)
        return None

    def _read_unwalked(self) -> list[ScheduleRow]:
        """Return the project's schedules with the same job type that have no ledger."""
        own = {"names": [self._stored.name], "owner": self._stored.owner}
        rows = read_schedules(self._session, SELECT_SCHEDULES_BY_NAME_OR_OWNER, **own)
        job_name = json.dumps(self._schedule.job_type.wire_name)
        similar = {
            row.name: row for row in rows if row.spec.is_walk and job_name in row.spec.payload
        }
        walked = ledgers.read_ledgers(self._session, similar) if similar else {}
        return [row for name, row in similar.items() if name not in walked]

    def _is_kept_for_sibling(self, ledger: Ledger, rule: str) -> bool:
        """Return whether a ledger has the very rule of another schedule that still lacks one."""
        siblings = [
            name
            for name, each in schedules.following_rows().items()
            if each.job_type is self._schedule.job_type and each.describe()["rule"] == ledger.rule
        ]
        if ledger.rule == rule or not siblings:
            return False
        return len(ledgers.read_ledgers(self._session, siblings)) < len(siblings)

    def _reload_ledger(self) -> None:
        self._ledger = ledgers.read_ledger(self._session, self._ledger.id) or self._open_ledger()

    def _list_zones(self) -> list[object]:
        return self._rows.list_zones() if self._schedule.options.zone_field else [None]

    def _slowest_zone(self) -> tzinfo:
        if self._schedule.options.zone_field:
            return _SLOWEST_CLOCK
        return self._schedule.zone() if self._rows.has_dates else UTC

    def _rule_in(self, zone: str) -> ScheduleRule:
        """Return the rule. The stored one has enqueued this walk, and may be of newer code."""
        if self._stored.spec.polls or self._schedule.options.polls:
            return self._schedule.rule_in(zone)
        return self._stored.spec.rule

    def _find_tick(self, zone: str, *, since: datetime, asked_at: datetime) -> Tick | None:
        return find_tick(
            self._rule_in(zone),
            self._timing,
            anchor=self._stored.created_at,
            since=since,
            now=self._now,
            skips_unless_asked_at=asked_at if self._schedule.catch_up is CatchUp.SKIP else None,
        )

    def _walk_zones(self, find: Callable[[str], Tick | None]) -> None:
        for value in self._list_zones():
            zone = self._schedule.zone_name_or_default(value)
            if (tick := find(zone)) is None:
                continue
            rows = self._schedule.read_rows(tick.window.opens_at.astimezone(load_timezone(zone)))
            self._walk_pages(partial(rows.read_zone, value), partial(self._plan_tick, tick, zone))

    def _plan_tick(
        self, tick: Tick, zone: str, rows: Mapping[str, Row], entries: Mapping[str, Entry]
    ) -> Iterator[_Step]:
        if tick.seconds <= self._ledger.floor_seconds:
            return
        watched = entries.values() if self._schedule.no_overlap else ()
        unfinished = ledgers.find_unfinished_jobs(self._session, watched)
        run = RowRun(self._ledger.id, has_at=False, seconds=tick.seconds, zone=zone)
        for key, row in rows.items():
            entry = entries.get(key)
            if verdict := tick.decide(entry, unfinished):
                job = self._build_job(row, run, tick.window) if verdict is Verdict.RUN else None
                yield _Step(verdict, tick.next_entry(key, entry, job.id if job else None), job)

    def _walk_windows(self, since: datetime) -> None:
        schedule, first_ledger = self._schedule, self._ledger

        def span_in(zone: tzinfo, rule: ScheduleRule) -> Span:
            return find_span(
                self._timing, first_ledger, rule, since=since, now=self._now, zone=zone
            )

        @cache
        def clock_of(value: object) -> tuple[Span, str]:
            name = schedule.zone_name_or_default(value)
            zone = name if self._rows.has_dates else "UTC"
            return span_in(load_timezone(zone), schedule.rule_in(name)), zone

        span, _zone = clock_of(None)
        after, until = span.after, span.until
        if schedule.options.zone_field:  # One query serves all zones, and each row has its span.
            after = span_in(_SLOWEST_CLOCK, schedule.rule).after
            until = span_in(_FASTEST_CLOCK, schedule.rule).until
        if after < until:
            read = partial(self._rows.read_span, after, until)
            self._walk_pages(read, partial(self._plan_windows, clock_of))

    def _plan_windows(
        self,
        clock_of: Callable[[object], tuple[Span, str]],
        rows: Mapping[str, Row],
        entries: Mapping[str, Entry],
    ) -> Iterator[_Step]:
        released = [entry for entry in entries.values() if entry.is_released]
        unfinished = ledgers.find_unfinished_jobs(self._session, released)
        for key, row in rows.items():
            seconds = self._rows.seconds_of(row)
            if seconds is None or seconds <= self._ledger.floor_seconds:
                continue
            span, zone = clock_of(self._rows.zone_of(row))
            verdict = span.decide(seconds, entries.get(key), unfinished)
            if verdict is Verdict.RUN:
                run = RowRun(self._ledger.id, has_at=True, seconds=seconds, zone=zone)
                window = window_of_row(seconds, self._timing, load_timezone(zone))
                job = self._build_job(row, run, window)
                yield _Step(verdict, Entry(key, seconds, None, job.id), job)
            elif verdict is not None:
                yield _Step(verdict, Entry(key, seconds), None)

    def _build_job(self, row: Row, run: RowRun, window: RunWindow) -> NewJob:
        try:
            if zone := self._rows.zone_of(row):
                self._schedule.zone_name(zone)  # This raises if the zone is invalid.
            return self._schedule.build_job(row, run, window, now=self._now)
        except OperationalError, InterfaceError:  # That is not this row's fault.
            raise
        except Exception:  # The stand-in raises it again, in a job of its own.
            return build_stand_in(self._schedule, row[0], run)

    def _walk_pages(self, read: _ReadPage, plan: _Plan) -> None:
        position: Position | None = Position()
        while position is not None:
            self._between_pages()
            page, following = read(position)
            rows = {to_row_key(row[0]): row for row in page}  # A join may repeat a row.
            entries = ledgers.read_entries(self._session, self._ledger.id, rows)
            steps = _drop_closed_owners(self._session, list(plan(rows, entries)))
            if not steps or self._try_write(steps):
                position = following
            else:
                self._reload_ledger()

    def _try_write(self, steps: Sequence[_Step]) -> bool:
        """Write a page's entries and jobs, unless the ledger has changed since it was read."""
        counts = Counter(step.verdict for step in steps)
        ledger = self._ledger._replace(
            enqueued=self._ledger.enqueued + counts[Verdict.RUN],
            overlapped=self._ledger.overlapped + counts[Verdict.OVERLAP],
        )
        session = self._session
        with session.executor.transaction():
            if not ledgers.try_update_ledger(session, ledger):
                return False
            ledgers.write_entries(session, ledger.id, [step.entry for step in steps])
            enqueue(session, [step.job for step in steps if step.job is not None])
            if missed := counts[Verdict.MISSED]:
                ledgers.count_missed_runs(session, self._schedule.name, missed, now=self._now)
        self._ledger = ledger._replace(revision=ledger.revision + 1)
        self._counts += counts
        return True

    def _finish(self, zone: tzinfo | None) -> None:
        """Record the complete walk and raise the floor. Once an hour, delete what is below it."""
        last = self._ledger.walked_at
        while True:
            ledger = finish_walk(self._ledger, self._timing, now=self._now, zone=zone)
            if ledgers.try_update_ledger(self._session, ledger):
                break
            self._reload_ledger()
        if last is not None and to_seconds(last) // 3600 != to_seconds(self._now) // 3600:
            ledgers.prune_entries(self._session, ledger)


def _drop_closed_owners(session: Session, steps: list[_Step]) -> list[_Step]:
    """Leave out the runs of closed owners. They get no entry, so a reopening still finds them."""
    owners = {step.job.owner for step in steps if step.job and step.job.owner}
    closed = read_closed_owners(session, owners)
    if not closed:
        return steps
    return [
        step
        for step in steps
        if step.job is None or step.job.owner not in closed or step.job.exemption is not None
    ]


def replace_stand_in(
    session: Session, schedule: RowSchedule, *, pk: str, run: RowRun, stand_in: UUID
) -> None:
    """Enqueue the job that a walk could not build, or raise what has kept it from that."""
    now = session.clock()
    zone = load_timezone(run.zone)
    rows = schedule.read_rows(to_instant(run.seconds).astimezone(zone))
    row = next(iter(rows.find([pk])), None)
    if row is None:
        return
    schedule.zone_name(rows.zone_of(row))  # This raises if the zone is still invalid.
    timing = schedule.options.timing
    window = window_of_tick(run.seconds, timing)
    if run.has_at:
        window = window_of_row(run.seconds, timing, zone)
    if window.closes_at is not None and window.closes_at <= now:
        window = window._replace(closes_at=None)  # As with any requeue, the deadline goes.
    job = schedule.build_job(row, run, window, now=now)
    with session.executor.transaction():
        ledgers.revise_ledger(session, run.ledger)
        for entry in ledgers.read_entries(session, run.ledger, [to_row_key(row[0])]).values():
            if entry.job_id == stand_in:
                ledgers.write_entries(session, run.ledger, [entry._replace(job_id=job.id)])
        enqueue(session, [job])
