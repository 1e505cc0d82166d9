"""Runs of schedules: each scheduled time that is due becomes a job, once.

A transaction locks the row of a schedule to enqueue a run or to trigger it. Under that lock, a
decision applies only if the row is still as it was seen, and no scheduled time gets a second job.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import datetime
from typing import Final, NamedTuple

from backwave_django import telemetry
from backwave_django.core.lifecycle.job import NewJob
from backwave_django.core.schedules import transitions
from backwave_django.core.schedules.schedule import (
    Decision,
    RunResult,
    RunRow,
    RunsAnswer,
    ScheduleRow,
    SchedulesAnswer,
)
from backwave_django.store.hints import announce
from backwave_django.store.insert import insert_plain
from backwave_django.store.schedules.rows import (
    lock_free_schedules,
    read_active_schedules,
    update_schedules,
)
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement
from backwave_django.store.upkeep.due import find_due_sweeps


class _Run(NamedTuple):
    schedule: str
    scheduled_for: datetime | None


_OVERLAPPING: Final = Statement(
    """
SELECT DISTINCT j.schedule FROM {job} j
WHERE j.schedule {any:names} AND j.state IN ('scheduled', 'awaiting', 'leased')
"""
)
_TAKEN: Final = Statement(
    """
SELECT j.schedule, j.scheduled_for FROM {job} j
WHERE j.schedule {any:names} AND j.scheduled_for {any:ticks}
""",
    _Run,
)


def load_schedules(session: Session, *, after: str, limit: int) -> SchedulesAnswer:
    """Return the next active schedules; see ``Store.load_schedules``."""
    if not after:
        seen = find_due_sweeps(session, now=None)
        if not seen.scheduled:
            return SchedulesAnswer(schedules=(), full=False, clock=seen.clock)
    rows = read_active_schedules(session, after=after, limit=limit)
    return SchedulesAnswer(
        schedules=tuple(rows),
        full=len(rows) == limit,
        clock=session.clock(),
    )


def enqueue_runs(session: Session, decisions: Sequence[Decision], *, now: datetime) -> RunsAnswer:
    """Apply decisions about schedules; see ``Store.enqueue_runs``."""
    with session.executor.transaction():
        rows = lock_free_schedules(session, [decision.name for decision in decisions])
        overlapping = overlapping_schedules(
            session, [name for name, row in rows.items() if row.spec.no_overlap]
        )
        taken = _find_enqueued_runs(session, decisions)
        answers, moved, jobs = [], [], []
        for decision in decisions:
            row, result = transitions.apply_decision(
                rows.get(decision.name),
                decision,
                overlaps=decision.name in overlapping,
                taken=(decision.name, decision.tick) in taken,
            )
            job = _job(session, row, decision, result, now=now)
            jobs += [] if job is None else [job]
            moved += [] if row is None else [row]
            answers.append(RunRow(decision.name, result, None if job is None else job.id))
        update_schedules(session, moved)
        add_jobs(session, jobs)
    return RunsAnswer(rows=tuple(answers), clock=session.clock())


def add_jobs(session: Session, jobs: Sequence[NewJob]) -> None:
    """Insert jobs that are due now, and notify the pumps once that is committed."""
    if jobs:
        insert_plain(session, [telemetry.add_creation_span(job) for job in jobs])
        announce(session, [(job.queue, job.priority) for job in jobs])


def overlapping_schedules(session: Session, names: Iterable[str]) -> set[str]:
    """Return those of the schedules that have a job which is not over."""
    wanted = sorted(names)
    if not wanted:
        return set()
    return {name for (name,) in session.executor.fetch(_OVERLAPPING, {"names": wanted})}


def _find_enqueued_runs(session: Session, decisions: Iterable[Decision]) -> set[_Run]:
    """Return the scheduled times that have a job, whatever the cursors say."""
    ticks = {_Run(one.name, one.tick) for one in decisions if one.tick is not None}
    if not ticks:
        return set()
    names = sorted({tick.schedule for tick in ticks})
    instants = sorted({tick.scheduled_for for tick in ticks if tick.scheduled_for is not None})
    return set(session.executor.fetch(_TAKEN, {"names": names, "ticks": instants}))


def _job(
    session: Session,
    row: ScheduleRow | None,
    decision: Decision,
    result: RunResult,
    *,
    now: datetime,
) -> NewJob | None:
    if row is None or result is not RunResult.MINTED:
        return None
    return row.job(session.new_id(), tick=decision.tick, now=now)
