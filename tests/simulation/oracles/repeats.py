"""The invariants of runs that use no attempt: they are bounded, and some must be free."""

from collections.abc import Iterator
from copy import replace
from typing import TYPE_CHECKING
from uuid import UUID

from backwave_django.core.lifecycle.interruptions import (
    BRIEF_RUN,
    MAX_BLAMELESS_INTERRUPTIONS,
    MAX_INTERRUPTIONS,
    MAX_INTERRUPTIONS_WITHOUT_BACKOFF,
    SHUTDOWN_FAILURE,
)
from backwave_django.core.lifecycle.outcomes import (
    ATTEMPT_USING_KINDS,
    PROCESS_SURVIVED_KINDS,
    OutcomeKind,
)
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES
from tests.simulation.oracles.invariants import invariant
from tests.simulation.plans import JobPlan, Plan

if TYPE_CHECKING:
    from tests.simulation.oracles.steps import Step

#: A job whose every run is released, however often it runs.
ALWAYS_RELEASED = JobPlan(at=0.0, bodies=[("cut off", 0.1, False)] * 50)


def with_released_job(plan: Plan) -> Plan:
    """Add a job that is always released to every tenth plan."""
    if plan.seed % 10 != 9:
        return plan
    return replace(plan, jobs=[*plan.jobs, replace(ALWAYS_RELEASED, queue=plan.jobs[0].queue)])


@invariant("repeats-bounded")
def released_runs_back_off_and_end(step: Step) -> Iterator[str]:
    """This counts the real starts, so it does not rely on the count in the job's row."""
    for job_id, _, _ in step.changed:
        has_progress = bool(step.tables.checkpoints.get(job_id))
        for row in step.rows(job_id)[-1:]:
            if has_progress or row.next_due_at is None or not _is_repeat(step, job_id, row):
                continue
            rows = _list_repeats_in_a_row(step, job_id)
            repeats, blamed = len(rows), sum(map(_is_blamed, rows))
            backs_off = row.next_due_at > row.finished_at and row.failure is not None
            if blamed >= MAX_INTERRUPTIONS or repeats - blamed >= MAX_BLAMELESS_INTERRUPTIONS:
                yield f"job {job_id.int} runs again after {repeats} releases"
            elif repeats > MAX_INTERRUPTIONS_WITHOUT_BACKOFF and not backs_off:
                yield f"job {job_id.int} has no backoff or no cause after {repeats} releases"


def _is_repeat(step: Step, job_id: UUID, row) -> bool:
    return row.kind is OutcomeKind.RELEASED and (job_id, row.run) in step.observer.started_runs


def _is_blamed(row) -> bool:
    """The first few releases record no cause, so only their length can prove blame."""
    is_brief = row.finished_at - row.started_at < BRIEF_RUN
    return not (is_brief and row.failure in {None, SHUTDOWN_FAILURE})


def _list_repeats_in_a_row(step: Step, job_id: UUID) -> list:
    rows = []
    for row in step.history(job_id):
        if row.kind in PROCESS_SURVIVED_KINDS or row.state in TERMINAL_JOB_STATES:
            rows = []
        elif _is_repeat(step, job_id, row):
            rows.append(row)
    return rows


@invariant("unstarted-unspent")
def only_started_runs_use_attempts(step: Step) -> Iterator[str]:
    for job_id, _, _ in step.changed:
        for row in step.rows(job_id):
            has_started = (job_id, row.run) in step.observer.started_runs
            if row.kind in ATTEMPT_USING_KINDS and not has_started:
                yield f"job {job_id.int} paid for run {row.run}, which never started: {row.kind}"
