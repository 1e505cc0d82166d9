"""What a cancellation involves beyond the store's part: dependents and skipped steps.

The ``cancel_...`` functions are the steps that ``bulk`` wraps around the store's cancellation of a
slice.
"""

import json
from collections.abc import Iterable, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Any
from uuid import UUID

from django.db.models import F

from backwave_django.conf import get_config
from backwave_django.core.actions import ActionAnswer, ActionResult, Actor
from backwave_django.core.lifecycle.checkpoints import CLEANUP_ADVICE, SKIPPED_STEPS_CHECKPOINT
from backwave_django.core.lifecycle.job import EdgeMode
from backwave_django.core.lifecycle.states import JobState
from backwave_django.logs import SafeLogger
from backwave_django.models import Checkpoint, Dependency
from backwave_django.operations.arguments import (
    filter_current_tenant_jobs,
    iter_slices,
    run_in_write_transaction,
)
from backwave_django.store import default_store
from backwave_django.store.operators.audit import audited_transaction
from backwave_django.store.pooled import releases_pooled_connection
lazy from backwave_django.operations.slices import SliceAction

logger = SafeLogger("backwave.job")


@releases_pooled_connection
def count_waiting_dependents(job_ids: Iterable[UUID]) -> int:
    """Return how many other jobs cancelling ``job_ids`` would cancel. This changes nothing."""
    return len(_find_waiting_dependents(filter_current_tenant_jobs(job_ids)))


@releases_pooled_connection
def count_affected_dependents(job_ids: Iterable[UUID]) -> tuple[int, int]:
    """Return how many other jobs cancelling ``job_ids`` would cancel, and how many may start.

    A dependent may start if it waits with ``after_mode="on_any"`` for one of the cancelled jobs.
    """
    selected = filter_current_tenant_jobs(job_ids)
    cancelled = _find_waiting_dependents(selected)
    ending = cancelled.union(selected)
    edges = Dependency.objects.using(get_config().database).filter(mode=EdgeMode.ON_ANY.value)
    # The other conditions are tested in Python, so that no planner reads the index of all open
    # edges. Only edges from ``after=`` count, and not those that lines and gathers add.
    columns = edges.values_list("child_id", "settled", "kind", "child__state")
    released = {
        child
        for id_slice in iter_slices(ending)
        for child, is_settled, kind, state in columns.filter(parent_id__in=id_slice)
        if not is_settled and kind not in {"line", "gather"} and state == JobState.AWAITING
    }
    return len(cancelled), len(released - ending)


def _find_waiting_dependents(job_ids: Sequence[UUID]) -> set[UUID]:
    found = set[UUID]()
    for id_slice in iter_slices(job_ids):
        found.update(*default_store().find_waiting_dependents(id_slice).values())
    return found.difference(job_ids)


def cancel_and_report_dependents(
    apply_action: SliceAction, job_ids: Sequence[UUID], *, actor: Actor, now: datetime
) -> tuple[ActionAnswer, ...]:
    """Cancel a slice of jobs, and name their dependents in the results and in the audit log.

    The dependents are read first, because a sweep cancels those that are too many for one call.
    """
    waiting = default_store().find_waiting_dependents(job_ids)
    if not waiting:
        return apply_action(job_ids, actor=actor, now=now)

    def cancel() -> tuple[ActionAnswer, ...]:
        answers = tuple(
            _add_dependents(answer, waiting.get(answer.job_id, ()))
            for answer in apply_action(job_ids, actor=actor, now=now)
        )
        with audited_transaction(default_store(), actor, now) as audit:
            for answer in answers:
                for dependent in answer.dependents:
                    target = ("job", str(dependent.job_id))
                    before = {"state": str(JobState.AWAITING)}
                    after = {"state": str(dependent.state), "with": str(answer.job_id)}
                    audit.add_entry("cancel", target, before, after, dependent.result)
        return answers

    return run_in_write_transaction(cancel)


def _add_dependents(answer: ActionAnswer, job_ids: Iterable[UUID]) -> ActionAnswer:
    """Add a job's dependents to its result.

    They are cancelled at once with a waiting job. A running job is only asked to stop, so its
    dependents stay ``AWAITING`` until it has.
    """
    if not answer.result.changed:
        return answer
    state = JobState.CANCELLED if answer.result is ActionResult.DONE else JobState.AWAITING
    results = (ActionAnswer(job_id=job_id, result=answer.result, state=state) for job_id in job_ids)
    return replace(answer, dependents=tuple(results))


def cancel_and_log_skipped_steps(
    apply_action: SliceAction, job_ids: Sequence[UUID], **options: Any
) -> tuple[ActionAnswer, ...]:
    """Cancel a slice of jobs, and log the steps that waiting jobs will skip.

    When a job begins a wait, it saves the names of the remembered calls that the wait has kept from
    running, as in a ``finally`` block. If it is cancelled during the wait, they never run. For
    running jobs, the pumps log this.
    """
    answers = apply_action(job_ids, **options)
    cancelled_ids = [answer.job_id for answer in answers if answer.result is ActionResult.DONE]
    rows = Checkpoint.objects.using(get_config().database).filter(
        job_id__in=cancelled_ids, name=SKIPPED_STEPS_CHECKPOINT
    )
    # A list that an earlier run has saved is out of date.
    for job_id, value in rows.filter(run=F("job__run")).values_list("job_id", "value"):
        step_names = json.loads(value)
        message = "job %s was cancelled, so step %s will not run: %s"
        logger.warning(message, job_id, ", ".join(map(repr, step_names)), CLEANUP_ADVICE)
    return answers
