"""The transactions of an action on many jobs, and its summary entry in the audit log.

``bulk`` splits the jobs into slices. A ``SliceAction`` is a function that takes the IDs of one
slice, and returns a result, or *answer*, for each job.
"""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Any
from uuid import UUID

from msgspec import Struct, field

from backwave_django.core.actions import ActionAnswer, ActionResult, Actor
from backwave_django.models import OperatorAction
from backwave_django.operations.arguments import create_audit_log_entry, run_in_write_transaction
from backwave_django.store import default_store
from backwave_django.store.sql.write_lock import yield_to_other_writers

type SliceAction = Callable[..., tuple[ActionAnswer, ...]]


class SideEffects(Struct):
    """The results for jobs that an action has changed along with others.

    For example, a requeue includes a job's dependents. If a later slice has one of those too, it
    must get this result, and not be changed twice.
    """

    parts: dict[UUID, ActionAnswer] = field(default_factory=dict)
    dependents: dict[UUID, ActionAnswer] = field(default_factory=dict)

    def savepoint(self) -> Callable[[], None]:
        """Return a function that forgets the results that are added from now on."""
        sizes = [(results, len(results)) for results in (self.parts, self.dependents)]

        def roll_back() -> None:
            for results, size in sizes:
                while len(results) > size:
                    results.popitem()

        return roll_back


class BulkAction(Struct, kw_only=True):
    """Applies an action to one slice after another, and counts the results in the audit log."""

    name: str
    apply_action: SliceAction
    side_effects: SideEffects
    conditions: Mapping[str, str]
    actor: Actor
    now: datetime
    #: ``None`` until the first slice has been committed.
    summary: OperatorAction | None = None
    counts: Counter[ActionResult] = field(default_factory=Counter)

    def run_slice(self, job_ids: Sequence[UUID], **options: Any) -> tuple[ActionAnswer, ...]:
        """Act on a slice in one transaction, and return a result for each of its jobs."""
        if self.summary is not None:
            yield_to_other_writers(default_store())
        # After a deadlock, the slice is tried again, and the results of the first try are void.
        forget_failed_try = self.side_effects.savepoint()

        def try_slice() -> tuple[tuple[ActionAnswer, ...], OperatorAction, Counter[ActionResult]]:
            forget_failed_try()
            summary = self.summary or create_audit_log_entry(
                self.name, "jobs", self.actor, at=self.now, before=self.conditions
            )
            actor = replace(self.actor, part_of=summary.pk)
            answers = self.apply_action(job_ids, actor=actor, now=self.now, **options)
            summary.after = counts = self.counts + Counter(answer.result for answer in answers)
            # The summary gets the most common result, and prefers those that changed a job.
            summary.result = max(counts, key=lambda result: (result.changed, counts[result]))
            summary.save(update_fields=["after", "result"])
            return answers, summary, counts

        answers, self.summary, self.counts = run_in_write_transaction(try_slice)
        return answers
