"""Extends the requeue of failed parts to the jobs that failed because of them, or reports those.

Requeuing a part requeues the gatherer that has died of it only if the operator asks for that,
because the gatherer's cleanup may have run already.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from typing import Any
from uuid import UUID

from msgspec import Struct

from backwave_django.core.actions import ActionAnswer
from backwave_django.monitor.jobs.gatherers import find_direct_gatherers, find_gatherers
from backwave_django.operations.parts import find_parts_by_root
from backwave_django.operations.slices import SliceAction


class RequeueWithGatherers(Struct):
    """A requeue of slices of jobs, which includes their gatherers if ``with_gatherers`` is set.

    ``apply_action`` requeues the selected jobs, and ``requeue`` their gatherers.
    """

    apply_action: SliceAction
    requeue: Callable[[Sequence[UUID]], Iterable[ActionAnswer]]
    with_gatherers: bool
    #: The results for the jobs that were changed along with others. They may be selected too.
    changed: dict[UUID, ActionAnswer]

    def __call__(self, job_ids: Sequence[UUID], **options: Any) -> tuple[ActionAnswer, ...]:
        """Requeue a slice, and return a result for each of its jobs."""
        answers = self.apply_action(job_ids, **options)
        requeued = [answer.job_id for answer in answers if answer.result.changed]
        gatherers = find_gatherers(requeued)
        if not gatherers:
            return answers
        results = self._requeue_gatherers_of(requeued) if self.with_gatherers else {}
        by_part: dict[UUID, list[UUID]] = {}
        for gatherer, part in sorted(gatherers.items()):
            by_part.setdefault(part, []).append(gatherer)

        def add_gatherers(answer: ActionAnswer) -> ActionAnswer:
            own = by_part.get(answer.job_id, ())
            return replace(
                answer,
                gatherers=tuple(results[job] for job in own if job in results),
                gatherers_left=tuple(job for job in own if job not in self.changed),
            )

        return tuple(map(add_gatherers, answers))

    def _requeue_gatherers_of(self, parts: Sequence[UUID]) -> dict[UUID, ActionAnswer]:
        """Requeue the gatherers of ``parts``, then theirs, and so on. Return the results."""
        results: dict[UUID, ActionAnswer] = {}
        while gatherers := find_direct_gatherers(parts).keys() - results.keys():
            # A gatherer that still has a failed part would die again at once, so it is skipped. It
            # gets another chance if a later slice requeues that part.
            with_failed_parts = find_parts_by_root("requeue", gatherers)
            answers = list(self.requeue(sorted(gatherers - with_failed_parts.keys())))
            results |= {answer.job_id: answer for answer in answers}
            changed = {answer.job_id: answer for answer in answers if answer.result.changed}
            self.changed |= changed
            parts = list(changed)
        return results
