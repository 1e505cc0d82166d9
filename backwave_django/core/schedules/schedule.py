"""Schedules: their stored values, and the decisions about runs that are due.

All scheduled times up to a schedule's ``cursor`` have been enqueued or skipped. ``next_at`` is the
first scheduled time after the cursor. A decision moves both forward. Pumps that see the same row at
the same instant make the same decision. The store applies it only if the row has not changed, so
each run is enqueued once.

A *run* is one scheduled time here, and a schedule's *problem* is the error that operators see.
"""

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Literal, NamedTuple
from uuid import UUID

from msgspec import Struct
from msgspec.structs import replace

from backwave_django.core.bounds import MAX_PRIORITY, MIN_PRIORITY
from backwave_django.core.errors import InvalidOption
from backwave_django.core.lifecycle.job import EdgeMode, NewJob, to_job_type_version
from backwave_django.core.lifecycle.owners import Exemption
from backwave_django.core.schedules.rules import ScheduleRule, Timetable, first_run_time

#: A run that is noticed later than this was missed, because no pump was there to notice it.
MISSED_RUN_THRESHOLD = timedelta(minutes=5)
#: A schedule whose job type no pump has known for this long after a scheduled time is in error.
UNKNOWN_JOB_TYPE_GRACE = timedelta(minutes=1)
#: Missed runs of cron rules are counted up to this number. A higher count would add nothing.
MAX_MISSED_RUNS_COUNTED = 1_000
#: This tag of a saved schedule says which options its runs take from their job type.
INHERITED_OPTIONS_TAG = "backwave.follows"
NO_RUN_LEFT = "no run is left before its end"
#: How the problem of a schedule begins if no pump can enqueue its job.
UNKNOWN_JOB_TYPE_PROBLEM = "no pump knows the job type"
#: How the job name of a walk begins, which reads the rows of a schedule with ``each``.
WALK_PREFIX = "backwave.walk."


class CatchUp(StrEnum):
    """The policy of a schedule for runs that were missed while no pump ran."""

    SKIP = "skip"
    COALESCE = "coalesce"


#: The values of ``CatchUp``, so that type checkers reject a misspelt one.
type CatchUpName = Literal["skip", "coalesce"]


class SkipReason(StrEnum):
    """The reason why a schedule skipped a run."""

    MISSED = "missed"
    OVERLAP = "overlap"
    #: The rule was changed while the run was due.
    CHANGED = "changed"
    OWNER_CLOSED = "owner_closed"


class ScheduleSpec(Struct, frozen=True, kw_only=True):
    """A schedule as code or an operator declares it: a rule, and the job of each run.

    ``priority`` is what a caller writes, high first. ``payload`` and ``tags`` are JSON strings.
    ``job_owner`` is the owner of its jobs. It is empty for ``NOBODY``, and ``None`` if not given.
    """

    name: str
    rule: ScheduleRule
    wire_name: str
    queue: str
    payload: str
    payload_version: int = 1
    priority: int = 0
    tags: str = "{}"
    limit_key: str | None = None
    share: str = ""
    about: str | None = None
    job_owner: str | None = None
    even_if_closed: bool = False
    catch_up: str = CatchUp.SKIP
    no_overlap: bool = False

    @property
    def is_walk(self) -> bool:
        """Whether the schedule has ``each``. Its own jobs then only read the rows."""
        return self.wire_name.startswith(WALK_PREFIX)

    @property
    def polls(self) -> bool:
        """Whether its rule only says how often a walk looks for rows whose time has come."""
        return self.is_walk and self.no_overlap

    def split_tags_and_followed_options(self) -> tuple[str, str]:
        """Return the tags for the schedule's jobs, and which options follow the job type's."""
        if INHERITED_OPTIONS_TAG not in self.tags:
            return self.tags, ""
        tags = json.loads(self.tags)
        follows = str(tags.pop(INHERITED_OPTIONS_TAG, ""))
        return json.dumps(tags, ensure_ascii=False, separators=(",", ":")), follows

    def check(self) -> None:
        """Raise ``InvalidOption`` if the values cannot make a job, as after an edit by hand."""
        try:
            tags = json.loads(self.tags)
        except ValueError:
            tags = None
        if not isinstance(tags, dict):
            raise InvalidOption("tags", self.tags, 'must be a JSON object like {"team": "billing"}')
        # This raises if the value is not one of the policies.
        CatchUp(self.catch_up)
        for name in ("payload_version", "priority"):
            # SQLite stores any value in any column.
            if not isinstance(getattr(self, name), int):
                raise InvalidOption(name, getattr(self, name), "must be an integer")


class UnfinishedJob(NamedTuple):
    """An unfinished job of a schedule. That of a manual run has no ``scheduled_for``."""

    schedule: str
    id: UUID
    scheduled_for: datetime | None
    created_at: datetime

    @property
    def is_catch_up(self) -> bool:
        """Whether the job makes up for a run that was missed."""
        if self.scheduled_for is None:
            return False
        return self.created_at - self.scheduled_for > MISSED_RUN_THRESHOLD


class ScheduleRow(Struct, frozen=True, kw_only=True):
    """One stored schedule.

    ``owner`` is the project whose code has declared or saved it, or ``None`` for an operator's. It
    has a ``retired_at`` once that code no longer declares it.

    ``next_at`` is the next time that the last decision expected. If the rule now gives another,
    somebody has edited the row. ``missed_at`` is the time of a skipped run that nobody asked to
    skip, until the schedule runs again or an operator acknowledges it.

    ``shape`` is empty unless code has saved the schedule at run time. Saved schedules have the same
    shape if they differ in their rules and in the values of their arguments only.

    With ``each``, ``skipped`` and ``missed_at`` count the runs of rows, and ``resumed_at`` is the
    end of the last pause or retirement, or when the schedule began to walk or to poll. No earlier
    run is made up for, or counts as missed.
    """

    spec: ScheduleSpec
    created_at: datetime
    owner: str | None = None
    enabled: bool = True
    retired_at: datetime | None = None
    cursor: datetime | None = None
    next_at: datetime | None = None
    skipped: int = 0
    last_skipped_at: datetime | None = None
    last_skip_reason: str | None = None
    problem: str = ""
    missed_at: datetime | None = None
    shape: str = ""
    resumed_at: datetime | None = None

    @property
    def name(self) -> str:
        """The schedule's name."""
        return self.spec.name

    @property
    def is_active(self) -> bool:
        """Whether the schedule enqueues jobs at all."""
        return self.enabled and self.retired_at is None

    def job(
        self,
        job_id: UUID,
        *,
        scheduled_time: datetime | None,
        now: datetime,
        unfinished: Sequence[UnfinishedJob] = (),
    ) -> NewJob:
        """Return the job to enqueue for the scheduled time ``scheduled_time``.

        For a manual run, ``scheduled_time`` is ``None``. With ``no_overlap``, the job waits for the
        schedule's ``unfinished`` jobs, however they end.
        """
        spec = self.spec
        ahead = unfinished if spec.no_overlap else ()
        return NewJob(
            id=job_id,
            wire_name=spec.wire_name,
            queue=spec.queue,
            payload=spec.payload,
            payload_version=spec.payload_version,
            # Anything may have been written into the row; the job's column holds less.
            priority=max(MIN_PRIORITY, min(spec.priority, MAX_PRIORITY)),
            due_at=now,
            tags=spec.split_tags_and_followed_options()[0],
            limit_key=spec.limit_key,
            share=spec.share,
            about=spec.about,
            owner=spec.job_owner or None,
            exemption=Exemption.MARKED if spec.job_owner and spec.even_if_closed else None,
            parents=tuple((job.id, EdgeMode.ON_ANY) for job in ahead),
            schedule=spec.name,
            scheduled_for=scheduled_time,
        )


class ScheduleDecision(Struct, frozen=True, kw_only=True):
    """A change to one schedule.

    The store applies it only if the row still matches ``expected_row``.

    ``scheduled_time`` is the scheduled time to enqueue a job for, if any. ``skipped`` counts the
    runs that get no job, and ``skipped_at`` is the last of them. ``cursor`` (the last handled time)
    and ``next_at`` replace those of the row.
    """

    expected_row: ScheduleRow
    cursor: datetime | None
    next_at: datetime | None
    scheduled_time: datetime | None = None
    skipped: int = 0
    skipped_at: datetime | None = None
    problem: str = ""

    @property
    def name(self) -> str:
        """The schedule's name."""
        return self.expected_row.name


def initial_cursor(rule: ScheduleRule, *, now: datetime) -> datetime:
    """Return the cursor of a schedule that is stored ``now``.

    A start of ``timezone.now()`` has passed by then. Its run is late, but not missed, so the cursor
    stays before it. No other run from the past is made up for.
    """
    start = rule.start_at
    if start is not None and now - MISSED_RUN_THRESHOLD <= start <= now:
        before_start = start - timedelta(microseconds=1)
        with suppress(ValueError):  # Planning the next run reports an invalid rule.
            if rule.timetable(anchor=now).latest_run_time(now, since=before_start) == start:
                return before_start
    return now


def has_run_left(rule: ScheduleRule, *, now: datetime) -> bool:
    """Return whether a schedule that is stored ``now`` has a run before its end, if any."""
    if rule.end_at is None:
        return True
    return first_run_time(rule, created_at=now, now=initial_cursor(rule, now=now)) is not None


def decide_schedule_run(
    schedule: ScheduleRow, *, now: datetime, known: Mapping[str, int] | None = None
) -> ScheduleDecision | None:
    """Return what to do about the schedule; ``None`` when there is nothing to do.

    A decision enqueues at most one job, however many runs were missed. ``known`` maps the wire
    names that this process can run to the newest payload version of each. ``None`` allows all. This
    pump leaves other job types to other pumps. It records a problem if none of them has enqueued
    the run after ``UNKNOWN_JOB_TYPE_GRACE``.
    """
    try:
        schedule.spec.check()
        timetable = schedule.spec.rule.timetable(anchor=schedule.created_at)
        return _decide_for_valid_schedule(schedule, timetable, now=now, known=known)
    except (ValueError, OverflowError) as error:
        return _decision_to_record_problem(schedule, str(error))


def _decide_for_valid_schedule(
    schedule: ScheduleRow, timetable: Timetable, *, now: datetime, known: Mapping[str, int] | None
) -> ScheduleDecision | None:
    if schedule.cursor is None:
        return _replan_from_cursor(schedule, timetable, cursor=now)
    expected_next_at = timetable.next_after(schedule.cursor)
    # If the rule gives another next time than the stored one, the row was edited.
    if schedule.next_at != expected_next_at:
        restarts_now = expected_next_at is not None and expected_next_at <= now
        replanned = _replan_from_cursor(
            schedule, timetable, cursor=now if restarts_now else schedule.cursor
        )
        # The run was due by both rules, as when an update of time zones has moved it.
        if restarts_now and schedule.next_at is not None and schedule.next_at <= now:
            return replace(replanned, skipped=1, skipped_at=schedule.next_at)
        return replanned
    # No run is due. Record a problem if the clock was set back, and otherwise clear any old one.
    if schedule.next_at is None or now < schedule.next_at:
        return _decision_to_record_problem(
            schedule, describe_backward_clock_jump(schedule.cursor, now=now)
        )
    # This pump does not know the job type, or knows only an older version of it.
    version = to_job_type_version(schedule.spec.payload_version)
    if known is not None and known.get(schedule.spec.wire_name, 0) < version:
        if now - schedule.next_at > UNKNOWN_JOB_TYPE_GRACE:
            return _decision_to_record_problem(schedule, _describe_unknown_job_type(schedule))
        return None
    return _decide_due_run(schedule, timetable, first_due_at=schedule.next_at, now=now)


def _decide_due_run(
    schedule: ScheduleRow, timetable: Timetable, *, first_due_at: datetime, now: datetime
) -> ScheduleDecision:
    """Decide to enqueue the latest due run, unless it is too late, and to skip earlier runs."""
    run_at = first_due_at
    next_run_at = timetable.next_after(first_due_at)
    missed = 0
    last_skipped_at = None
    # If several runs are due, all but the latest are skipped.
    if next_run_at is not None and next_run_at <= now:
        run_at = timetable.latest_run_time(now, since=first_due_at) or first_due_at
        next_run_at = timetable.next_after(run_at)
        missed = 1 + timetable.count(
            since=first_due_at, before=run_at, maximum=MAX_MISSED_RUNS_COUNTED - 1
        )
        last_skipped_at = (
            timetable.latest_run_time(run_at - timedelta(microseconds=1), since=first_due_at)
            or first_due_at
        )
    if now - run_at > MISSED_RUN_THRESHOLD and schedule.spec.catch_up == CatchUp.SKIP:
        return ScheduleDecision(
            expected_row=schedule,
            cursor=run_at,
            next_at=next_run_at,
            skipped=missed + 1,
            skipped_at=run_at,
        )
    return ScheduleDecision(
        expected_row=schedule,
        cursor=run_at,
        next_at=next_run_at,
        scheduled_time=run_at,
        skipped=missed,
        skipped_at=last_skipped_at,
    )


def _replan_from_cursor(
    schedule: ScheduleRow, timetable: Timetable, *, cursor: datetime
) -> ScheduleDecision:
    """Return a decision that restarts a new or edited schedule from ``cursor``.

    Past runs of an edited rule are not caught up, because nobody asked for them.
    """
    return ScheduleDecision(
        expected_row=schedule, cursor=cursor, next_at=timetable.next_after(cursor)
    )


def _decision_to_record_problem(schedule: ScheduleRow, problem: str) -> ScheduleDecision | None:
    """Return a decision that only stores or clears a problem.

    Return ``None`` if the problem has not changed.
    """
    if problem == schedule.problem:
        return None
    return ScheduleDecision(
        expected_row=schedule, cursor=schedule.cursor, next_at=schedule.next_at, problem=problem
    )


def describe_backward_clock_jump(cursor: datetime, *, now: datetime) -> str:
    """Return a message if ``now`` is well before a schedule's last handled time, or ``""``."""
    if cursor - now <= MISSED_RUN_THRESHOLD:
        return ""
    return (
        f"the clock was set back, and runs until {cursor:%Y-%m-%d %H:%M:%S} UTC are already "
        "handled: pause and resume the schedule to continue from now"
    )


def _describe_unknown_job_type(schedule: ScheduleRow) -> str:
    version = to_job_type_version(schedule.spec.payload_version)
    version_note = f" (payload version {version})" if version > 1 else ""
    return (
        f"{UNKNOWN_JOB_TYPE_PROBLEM} {schedule.spec.wire_name!r}{version_note}: "
        "deploy the code that declares it, or pause the schedule"
    )


class DueSchedulesQuery(Struct, frozen=True, kw_only=True):
    """A request for at most ``limit`` due schedules, by a pump that knows these job names.

    A request for a further page has the ``next_at`` and name of the last schedule in ``after``. Its
    ``until`` is the time of the first page, so that the pages end although more runs become due.
    """

    limit: int
    known: tuple[str, ...]
    after: tuple[datetime, str] | None = None
    until: datetime | None = None


class SchedulePage(Struct, frozen=True, kw_only=True):
    """A page of active schedules. ``full`` means that another page may follow.

    On the last page of due schedules, ``next_at`` is when the next run is due. On the first page,
    ``has_non_runtime_schedules`` says whether any active schedule comes from a declaration or an
    operator.
    """

    schedules: tuple[ScheduleRow, ...]
    full: bool
    clock: datetime
    next_at: datetime | None = None
    has_non_runtime_schedules: bool = False


class ScheduledRunStatus(StrEnum):
    """Whether the store enqueued a schedule's run, skipped it, or found the schedule changed."""

    ENQUEUED = "minted"
    #: The run was skipped, because an earlier job of the schedule is not over.
    OVERLAPPED = "overlapped"
    #: The run was skipped, because the owner of the schedule's jobs is closed.
    CLOSED = "closed"
    #: There was no run to enqueue. The rest of the decision was applied.
    NO_RUN = "noted"
    #: The row is not as it was seen, or another transaction holds it: nothing was applied.
    STALE = "stale"


class ScheduledRunResult(Struct, frozen=True):
    """The result for one schedule's due run.

    ``job_id`` is the enqueued job, if there is one.
    """

    name: str
    result: ScheduledRunStatus
    job_id: UUID | None = None


class EnqueueRunsResult(Struct, frozen=True, kw_only=True):
    """The store's result for ``enqueue_runs``: one row for each decision, in the same order."""

    rows: tuple[ScheduledRunResult, ...]
    clock: datetime


class ScheduleSyncStatus(StrEnum):
    """The effect of a declaration on its stored schedule."""

    CREATED = "created"
    UNCHANGED = "unchanged"
    UPDATED = "updated"
    #: The row differs from the declaration, and only missing ones were wanted.
    DRIFTED = "drifted"
    RETIRED = "retired"
    #: The schedule has another owner.
    REFUSED = "refused"


class ScheduleSyncResult(Struct, frozen=True):
    """The result of syncing one declared schedule.

    ``detail`` says which fields differ, or why the declaration was refused.
    """

    name: str
    result: ScheduleSyncStatus
    detail: str = ""
