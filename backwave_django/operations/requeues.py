"""What a requeue involves beyond the store's part: repeated work, events and dependents.

The queries let a confirmation say what a requeue would do. The ``requeue_...`` functions are the
steps that ``bulk`` wraps around the store's requeue of a slice.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Any
from uuid import UUID

from backwave_django import monitor
from backwave_django.conf import get_config
from backwave_django.core import bounds
from backwave_django.core.actions import (
    KEY_SUCCEEDED,
    MAY_BE_DONE,
    OUTDATED,
    OVERLAPS,
    ActionAnswer,
    Actor,
    join_details,
    list_warnings,
)
from backwave_django.core.errors import InvalidOption
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES, JobState
from backwave_django.jobs.validators import check_key
from backwave_django.logs import SafeLogger
from backwave_django.models import Job, Schedule
from backwave_django.operations.arguments import (
    filter_current_tenant_jobs,
    find_started_at_most_once,
    iter_slices,
)
from backwave_django.store import default_store
from backwave_django.store.pooled import releases_pooled_connection
lazy from backwave_django.core.lifecycle.workflow_seals import WorkflowSeal
lazy from backwave_django.operations.parts import warn_of_old_parts
lazy from backwave_django.operations.slices import SliceAction
lazy from backwave_django.store.dismissals import IS_DISMISSED

logger = SafeLogger("backwave.job")


@releases_pooled_connection
def count_dependents(job_ids: Iterable[UUID]) -> int:
    """Return how many dependent jobs a requeue of ``job_ids`` would include.

    This changes nothing.
    """
    return default_store().count_dependents(filter_current_tenant_jobs(job_ids))


@releases_pooled_connection
def find_repeats(job_ids: Iterable[UUID]) -> set[UUID]:
    """Return the jobs whose unique key has since succeeded in another job.

    This changes nothing.
    """
    return {
        job_id
        for id_slice in iter_slices(job_ids)
        for job_id in default_store().find_jobs_already_done(filter_current_tenant_jobs(id_slice))
    }


@releases_pooled_connection
def find_outdated(job_ids: Iterable[UUID]) -> set[UUID]:
    """Return the jobs that are outdated, so that a bulk requeue would skip them."""
    return {
        job_id
        for id_slice in iter_slices(job_ids)
        for job_id in default_store().find_outdated_failures(filter_current_tenant_jobs(id_slice))
    }


def find_dismissed(job_ids: Iterable[UUID]) -> set[UUID]:
    """Return the jobs that a requeue skips, because they are dismissed."""
    jobs = Job.objects.using(get_config().database).filter(IS_DISMISSED)
    return {
        job_id
        for id_slice in iter_slices(job_ids)
        for job_id in jobs.filter(pk__in=id_slice).values_list("pk", flat=True)
    }


@releases_pooled_connection
def find_stopped_steps(job_ids: Iterable[UUID]) -> dict[UUID, WorkflowSeal]:
    """Return the jobs that a requeue skips, because their workflows were cancelled or restarted.

    Each maps to a ``WorkflowSeal``, which says which of the two has happened.
    """
    seals: dict[UUID, WorkflowSeal] = {}
    for id_slice in iter_slices(job_ids):
        seals |= default_store().read_seals_by_job(filter_current_tenant_jobs(id_slice))
    return seals


@releases_pooled_connection
def find_overlaps(job_ids: Iterable[UUID]) -> set[UUID]:
    """Return the jobs that, once requeued, may overlap others of a schedule with ``no_overlap``."""
    jobs = Job.objects.using(get_config().database).exclude(state=JobState.SUCCEEDED.value)
    no_overlap_schedules = Schedule.objects.filter(no_overlap=True).values("name")
    schedule_by_job: dict[UUID, str | None] = {}
    for id_slice in iter_slices(job_ids):
        rows = jobs.filter(
            pk__in=filter_current_tenant_jobs(id_slice), schedule__in=no_overlap_schedules
        )
        schedule_by_job.update(rows.values_list("pk", "schedule"))
    unfinished_states = sorted(state.value for state in frozenset(JobState) - TERMINAL_JOB_STATES)
    unfinished_jobs = jobs.filter(
        schedule__in=set(schedule_by_job.values()), state__in=unfinished_states
    )
    # Count the jobs of each schedule that would be unfinished after the requeue.
    after_requeue = dict(unfinished_jobs.values_list("pk", "schedule")) | schedule_by_job
    counts = Counter(after_requeue.values())
    return {job_id for job_id, name in schedule_by_job.items() if counts[name] > 1}


@releases_pooled_connection
def left_out(answers: Iterable[ActionAnswer]) -> set[UUID]:
    """Return the jobs that a requeue skipped because their unique key has succeeded since."""
    all_answers = (job_answer for answer in answers for job_answer in (answer, *answer.dependents))
    return {
        candidate.job_id
        for candidate in all_answers
        if candidate.detail == KEY_SUCCEEDED and not candidate.result.changed
    }


def repeats_steps(options: Mapping[str, Any]) -> bool:
    """Return whether a requeue with these options runs finished steps again."""
    return bool(options.get("from_beginning") or options.get("from_step"))


def validate_restart_point(options: Mapping[str, Any]) -> None:
    """Raise ``InvalidOption`` if the options for where a job restarts are invalid or conflict."""
    if (from_step := options.get("from_step")) is not None:
        check_key("from_step", from_step, max_chars=bounds.MAX_CHECKPOINT_NAME_CHARS)
        if options.get("from_beginning"):
            raise InvalidOption("from_step", from_step, "cannot be combined with from_beginning")
    if (drop_events := options.get("drop_events")) and not repeats_steps(options):
        raise InvalidOption("drop_events", drop_events, "needs from_step or from_beginning")


def requeue_and_check_steps(
    apply_action: SliceAction, job_ids: Sequence[UUID], *, drop_events: bool = False, **options: Any
) -> tuple[ActionAnswer, ...]:
    """Requeue a slice of jobs, and deal with the events and parts of the steps that they repeat."""
    answers = apply_action(job_ids, **options)
    if not repeats_steps(options):
        return answers
    requeued = [answer.job_id for answer in answers if answer.result.changed]
    kept = keep_or_drop_events(
        requeued, drop=drop_events, actor=options["actor"], now=options["now"]
    )
    return warn_of_old_parts(
        [replace(answer, kept_events=kept.get(answer.job_id, ())) for answer in answers]
    )


def keep_or_drop_events(
    job_ids: Sequence[UUID], *, drop: bool, actor: Actor, now: datetime
) -> dict[UUID, tuple[str, ...]]:
    """Deal with the events that requeued jobs have received for waits that they will now repeat.

    With ``drop``, delete them, so that the jobs wait again. Otherwise, return their names by job.
    """
    if not monitor.has_any_events(job_ids):
        return {}
    store = default_store()
    kept = {}
    for job_id in job_ids:
        names = store.find_events_ahead(job_id)
        if names and drop:
            store.drop_events(job_id, names, actor=actor, now=now)
        else:
            kept[job_id] = tuple(names)
    return kept


def requeue_and_warn(
    apply_action: SliceAction,
    job_ids: Sequence[UUID],
    *,
    allows_outdated: bool = False,
    **options: Any,
) -> tuple[ActionAnswer, ...]:
    """Requeue a slice of jobs, and put a warning in the ``detail`` of those that need one."""
    outdated = find_outdated(job_ids)
    started = find_started_at_most_once(job_ids)
    answers = apply_action(job_ids, outdated=() if allows_outdated else outdated, **options)
    requeued_ids = {answer.job_id for answer in answers if answer.result.changed}
    ids_by_warning = {
        OUTDATED: requeued_ids & outdated,
        OVERLAPS: find_overlaps(requeued_ids),
        MAY_BE_DONE: requeued_ids & started,
    }

    def add_warnings(answer: ActionAnswer) -> ActionAnswer:
        warnings = (warning for warning, ids in ids_by_warning.items() if answer.job_id in ids)
        return replace(answer, detail=join_details(answer.detail, *warnings))

    return tuple(map(add_warnings, answers))


def requeue_without_duplicates(
    apply_action: SliceAction,
    requeued_dependents: dict[UUID, ActionAnswer],
    job_ids: Sequence[UUID],
    **options: Any,
) -> tuple[ActionAnswer, ...]:
    """Requeue a slice of jobs, skipping those that are already requeued.

    ``requeued_dependents`` holds the results for jobs that earlier slices requeued as dependents.
    """
    answers = apply_action(
        [job_id for job_id in job_ids if job_id not in requeued_dependents], **options
    )
    requeued_dependents |= {
        job_answer.job_id: job_answer
        for job_answer in dependents_of(answers)
        if job_answer.result.changed
    }
    _log_warnings_for_code((*answers, *dependents_of(answers)), actor=options["actor"])
    by_id = {answer.job_id: answer for answer in answers}
    return tuple(by_id.get(job_id) or requeued_dependents[job_id] for job_id in job_ids)


def _log_warnings_for_code(answers: Iterable[ActionAnswer], *, actor: Actor) -> None:
    """Log the warnings of a requeue that code or a job has made, since no operator sees them."""
    if actor.source not in {"code", "trial"}:
        return
    for answer in answers:
        if list_warnings(answer.detail):
            verb_phrase = (
                "was requeued, although" if answer.result.changed else "was not requeued, because"
            )
            logger.warning("job %s %s %s", answer.job_id, verb_phrase, answer.detail)


def dependents_of(answers: Iterable[ActionAnswer]) -> list[ActionAnswer]:
    """Return the results for the dependent jobs that an action included automatically."""
    answers_by_id = {answer.job_id: answer for answer in answers}
    dependents = {
        dependent.job_id: dependent
        for parent in answers_by_id.values()
        for dependent in parent.dependents
    }
    return [dependent for job_id, dependent in dependents.items() if job_id not in answers_by_id]
