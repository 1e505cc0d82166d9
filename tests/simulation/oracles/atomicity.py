"""The invariant of atomic jobs: a run has written once if it succeeded, and otherwise never."""

from collections import Counter
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING
from uuid import UUID

from backwave_django.core.lifecycle.outcomes import OutcomeKind
from tests.simulation.oracles.invariants import invariant
from tests.support.memory_store.tables import Tables

if TYPE_CHECKING:
    from tests.simulation.oracles.observer import RunObserver
    from tests.simulation.oracles.steps import Step


@invariant("write-iff-success")
def writes_come_with_their_success(step: Step) -> Iterator[str]:
    """This is checked after each step, so the write and the success never appear separately."""
    if step.observer.atomic:
        changed = {job_id for job_id, _, _ in step.changed}
        if step.kind == "Commit":
            changed.add(step.request.job_id)
        yield from find_ledger_mismatches(step.observer, step.tables, changed)


def find_ledger_mismatches(
    observer: RunObserver, tables: Tables, job_ids: Iterable[UUID]
) -> Iterator[str]:
    """Describe each job whose writes in the ledger disagree with its outcomes."""
    for job_id in job_ids:
        if tables.jobs[job_id].new.wire_name not in observer.atomic:
            continue
        history = tables.outcomes.get(job_id, ())
        successes = Counter(
            row.run for row in history if row.kind is OutcomeKind.SUCCEEDED and row.run is not None
        )
        if successes != observer.ledger[job_id]:
            yield f"job {job_id.int} wrote in {observer.ledger[job_id]}, succeeded in {successes}"
