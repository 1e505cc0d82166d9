"""The invariants of a batch's items: a done one never runs again, and each one ends."""

from collections import defaultdict
from collections.abc import Iterator
from typing import TYPE_CHECKING
from uuid import UUID

from backwave_django.core.driver import events as e
from backwave_django.core.lifecycle.outcomes import OutcomeKind
from backwave_django.core.lifecycle.states import JobState
from tests.simulation.oracles.invariants import invariant

if TYPE_CHECKING:
    from tests.simulation.cluster.executions import Execution
    from tests.simulation.oracles.steps import Step

#: Only these steps record a function's end.
_REPORTING_STEPS = {"Report", "Release"}
#: These steps may let a job start from the beginning.
_RESTARTING_STEPS = {"retry workflow"}


class ItemLedger:
    """What the functions have done with the items, which the store's records must agree with."""

    def __init__(self) -> None:
        #: By job, the items that any function has done, whether or not the store knows.
        self.done: dict[UUID, set[int]] = defaultdict(set)
        #: By job, the run that has done each item, if the store has recorded that run's end.
        self._stored: dict[UUID, dict[int, int]] = defaultdict(dict)
        self._done_by_lease: dict[UUID, set[int]] = defaultdict(set)

    def record_end(self, execution: Execution, event: e.ReportableAttemptEnd) -> None:
        if not (execution.has_started and isinstance(event, e.EVENTS_WITH_ITEMS)):
            return
        has_returned = isinstance(event, e.AttemptSucceeded)
        for job, index, result in execution.items:
            if result == "done" or (result is None and has_returned):
                self.done[job.job_id].add(index)
            if result == "done" and not execution.discarded:
                self._done_by_lease[job.lease_id].add(index)

    def record_step(self, step: Step) -> None:
        if step.kind in _RESTARTING_STEPS:
            for job_id, _before, _after in step.changed:
                self._stored.pop(job_id, None)
        for lease in step.ended_leases if step.kind in _REPORTING_STEPS else ():
            done = self._done_by_lease.pop(lease.id, set())
            if step.after[lease.job_id].state is not JobState.SUCCEEDED:
                self._stored[lease.job_id] |= dict.fromkeys(done, lease.run)

    def find_repeated(self, execution: Execution) -> list[tuple[int, int]]:
        """Return the job and index of each item that a function gets although it is done."""
        return [
            (job.job_id.int, index)
            for job, index, _result in execution.items
            # A function may start late, with a lease that has been taken from it.
            if job.run > self._stored[job.job_id].get(index, job.run)
        ]


@invariant("every-item-ends")
def jobs_succeed_only_with_all_their_items(step: Step) -> Iterator[str]:
    """Other invariants make each job end. It may succeed only once each of its items is done."""
    for lease in step.ended_leases:
        job = step.tables.jobs[lease.job_id].new
        has_succeeded = any(row.kind is OutcomeKind.SUCCEEDED for row in step.rows(job.id))
        left = set(range(job.batch_items or 0)) - step.observer.items.done[job.id]
        if has_succeeded and job.batch_key and left:
            yield f"job {job.id.int} has succeeded without its items {sorted(left)}"
