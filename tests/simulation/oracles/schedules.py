"""The invariants of schedules."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES
from backwave_django.core.schedules.schedule import ScheduledRunStatus
from tests.simulation.oracles.invariants import invariant

if TYPE_CHECKING:
    from tests.simulation.oracles.steps import Step


@invariant("tick-minted-once")
def each_scheduled_run_is_enqueued_once(step: Step) -> Iterator[str]:
    if step.kind != "EnqueueRuns":
        return
    for decision, row in zip(step.request.decisions, step.answer.rows, strict=True):
        if row.result is ScheduledRunStatus.ENQUEUED:
            scheduled_time = (row.name, decision.scheduled_time)
            if scheduled_time in step.observer.enqueued_runs:
                yield f"{row.name} was minted twice for {decision.scheduled_time}"
            step.observer.enqueued_runs.add(scheduled_time)


@invariant("same-save-changes-nothing")
def saving_again_keeps_the_row(step: Step) -> Iterator[str]:
    if step.kind == "save schedule" and step.answer[0] not in {None, step.answer[1]}:
        yield f"{step.answer[0]} became {step.answer[1]}"


def _forbids_overlap(step: Step, schedule: str) -> bool:
    return step.tables.schedules[schedule].spec.no_overlap


@invariant("no-overlap-at-mint")
def scheduled_runs_do_not_overlap(step: Step) -> Iterator[str]:
    jobs = step.tables.jobs
    for job_id, before, _ in step.changed:
        schedule = jobs[job_id].new.schedule
        if before is not None or schedule is None or not _forbids_overlap(step, schedule):
            continue
        live = [
            other.int
            for other, snapshot in step.before.items()
            if jobs[other].new.schedule == schedule and snapshot.state not in TERMINAL_JOB_STATES
        ]
        if live:
            yield f"{schedule} made job {job_id.int} beside {live}"
