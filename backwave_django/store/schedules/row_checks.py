"""Looks up the rows of jobs again, and records which jobs are cancelled because of them."""

import json
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.cron import load_timezone
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.schedules.row_runs import (
    CancelReason,
    Entry,
    RowRun,
    find_cancel_reason,
    to_instant,
    to_row_key,
)
from backwave_django.core.strings import dict_or_empty
from backwave_django.jobs.declare.registry import AnyJobType
from backwave_django.jobs.each.declaration import RowSchedule
from backwave_django.jobs.schedules import schedules
from backwave_django.jobs.tags import CANCEL_REASON_TAG
from backwave_django.store import ledger as ledgers
from backwave_django.store.schedules.walks import read_schedule
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement

_SELECT_UNFINISHED_WORK: Final = Statement(
    """
SELECT 1 FROM {checkpoint} WHERE job_id = %(job)s
UNION ALL
SELECT 1 FROM {outcome} WHERE job_id = %(job)s AND kind IN ('lapsed', 'crashed', 'timed_out')
LIMIT 1
"""
)
_LOCK_TAGS: Final = Statement(
    "SELECT {text:j.tags} FROM {job} j{index:PRIMARY}"
    " WHERE j.id = %(job)s AND j.run = %(run)s AND j.state = 'leased' {lock:j}"
)
_UPDATE_TAGS: Final = Statement("UPDATE {job} SET tags = {json:tags} WHERE id = %(job)s")


class UnknownRowSchedule(LookupError):
    """A job's schedule is in use, but the code of this process lacks it."""


class RowJob(NamedTuple):
    """The job of a row. ``name`` is that of its schedule when the job was enqueued."""

    job: LeasedJob
    name: str
    run: RowRun
    pk: object
    #: The job's ``CANCEL_REASON_TAG``, from an earlier attempt.
    earlier_reason: object


class Finding(NamedTuple):
    """What a job's row says. ``entry`` is the row's, and is only read with ``at``."""

    reason: CancelReason | None
    entry: Entry | None = None


def look_up_rows(
    session: Session, jobs: Iterable[RowJob], job_type: AnyJobType, *, now: datetime
) -> dict[UUID, Finding]:
    """Return what the rows say about these jobs, by job ID. Writes nothing."""
    by_schedule: dict[tuple[str, int, bool], list[RowJob]] = defaultdict(list)
    for each in jobs:
        by_schedule[each.name, each.run.ledger, each.run.has_at].append(each)
    findings: dict[UUID, Finding] = {}
    for of_schedule in by_schedule.values():
        schedule = _find_schedule(session, of_schedule[0], job_type, now=now)
        if schedule is None:
            findings |= {each.job.job_id: Finding(CancelReason.REMOVED) for each in of_schedule}
            continue
        by_queryset: dict[RowRun | None, list[RowJob]] = defaultdict(list)
        for each in of_schedule:
            by_queryset[each.run if schedule.options.takes_time else None].append(each)
        for group in by_queryset.values():
            findings |= _look_up_in_queryset(session, schedule, group, now=now)
    return findings


def _find_schedule(
    session: Session, each: RowJob, job_type: AnyJobType, *, now: datetime
) -> RowSchedule | None:
    """Return a job's schedule, which may have a new name, or ``None`` if it was removed."""
    declared = schedules.following_rows()
    fitting = {
        name: schedule
        for name, schedule in declared.items()
        if schedule.job_type is job_type and bool(schedule.options.at) == each.run.has_at
    }
    if each.name in declared:
        return fitting.get(each.name)
    ledger = ledgers.read_ledger(session, each.run.ledger)
    if ledger is None:
        return None
    if ledger.name in declared:
        return fitting.get(ledger.name)
    # The first walk under a new name, which takes the ledger over, may be yet to come.
    taken = ledgers.read_ledgers(session, fitting) if fitting else {}
    for name, schedule in fitting.items():
        if name not in taken and ledger.shape in schedule.list_shapes(
            schedule.read_rows(now).label
        ):
            return schedule
    stored = read_schedule(session, ledger.name)
    if stored is not None and stored.retired_at is None:
        raise UnknownRowSchedule(f"this process does not declare the schedule {ledger.name!r}")
    return None


def _look_up_in_queryset(
    session: Session, schedule: RowSchedule, jobs: Sequence[RowJob], *, now: datetime
) -> dict[UUID, Finding]:
    first = jobs[0].run
    rows = schedule.read_rows(to_instant(first.seconds).astimezone(load_timezone(first.zone)))
    found = {to_row_key(row[0]): row for row in rows.find(each.pk for each in jobs)}
    entries = ledgers.read_entries(session, first.ledger, found) if first.has_at else {}
    timing = schedule.options.timing
    comes_before_row = first.has_at and timing.shift + timing.within <= 0
    findings = {}
    for each in jobs:
        key, run = to_row_key(each.pk), each.run
        reason: CancelReason | None = CancelReason.LEFT
        if key in found:
            reason = find_cancel_reason(
                run,
                each.job.job_id,
                seconds=rows.seconds_of(found[key]) if run.has_at else None,
                entry=entries.get(key),
                is_past=comes_before_row
                and to_instant(run.seconds, load_timezone(run.zone)) <= now,
            )
        findings[each.job.job_id] = Finding(reason, entries.get(key))
    return findings


def has_work_to_finish(session: Session, each: RowJob) -> bool:
    """Return whether a job has saved a step, or may have been cut off halfway."""
    job = each.job
    # A job that the check has cancelled has not begun since, even if that attempt was lost.
    if job.run == 1 or each.earlier_reason in set(CancelReason):
        return False
    if job.lost or job.crashed or job.interrupted:
        return True
    return bool(session.executor.fetch(_SELECT_UNFINISHED_WORK, {"job": job.job_id}))


def record_cancellation(session: Session, each: RowJob, reason: CancelReason) -> None:
    """Store why a job is cancelled, and let a row that returns have its run."""
    with session.executor.transaction():
        is_new = each.earlier_reason is None
        ledgers.count_cancelled_runs(session, each.run.ledger, int(is_new))
        is_leased = set_tags(session, each.job, {CANCEL_REASON_TAG: reason.value})
        if is_leased and each.run.has_at and reason is not CancelReason.LATE:
            key = to_row_key(each.pk)
            ledgers.release_entry(session, each.run.ledger, key, job_id=each.job.job_id)


def try_to_start(session: Session, each: RowJob, entry: Entry | None) -> bool:
    """Make a job that has passed its check stand for its run. Return false if a walk was first."""
    key = to_row_key(each.pk)
    own = Entry(key, each.run.seconds, None, each.job.job_id)
    if each.earlier_reason is None and entry in {None, own}:
        return True
    with session.executor.transaction():
        if entry not in {None, own}:
            ledgers.revise_ledger(session, each.run.ledger)
            if ledgers.read_entries(session, each.run.ledger, [key]).get(key) != entry:
                return False
            ledgers.write_entries(session, each.run.ledger, [own])
        set_tags(session, each.job, {CANCEL_REASON_TAG: None})
    return True


def set_tags(session: Session, job: LeasedJob, changes: Mapping[str, object]) -> bool:
    """Set tags, or remove them with ``None``. Return false if the attempt has lost its job.

    This needs a transaction. An outcome could store tags too, but it may never be reported.
    """
    locked = session.executor.fetch(_LOCK_TAGS, {"job": job.job_id, "run": job.run})
    if not locked:
        return False
    tags = {**dict_or_empty(json.loads(locked[0][0])), **changes}
    kept = {name: value for name, value in tags.items() if value is not None}
    session.executor.execute(_UPDATE_TAGS, {"job": job.job_id, "tags": json.dumps(kept)})
    return True
