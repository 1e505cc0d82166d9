"""Operator actions on the jobs that the caller lists: cancel, requeue, dismiss, run now and delete.

``bulk`` carries them out.
"""

from collections.abc import Iterable, Mapping
from datetime import datetime
from functools import partial
from typing import Any, Final
from uuid import UUID

from backwave_django.core.actions import ActionAnswer, Actor
from backwave_django.core.settings.validators import validate_bool
from backwave_django.jobs.handles import JobHandle
from backwave_django.jobs.ids import parse_id
from backwave_django.jobs.records import JobHistory
from backwave_django.logs import warn_of_mistake
from backwave_django.operations.arguments import (
    STATES,
    put_lines_in_order,
    run_in_write_transaction,
    to_actor,
    to_time,
)
from backwave_django.operations.bulk import on_jobs
from backwave_django.store import default_store
from backwave_django.store.pooled import releases_pooled_connection
lazy from backwave_django.operations import corrections, deletions

_UNFINISHED_WARNING: Final = (
    "%s kept %d of its jobs, because they are unfinished: pass unfinished=True to cancel and "
    "delete them, or unfinished=False if you want this"
)

#: One job or several, each as a handle, a history or an ID.
type Jobs = "JobHandle | JobHistory | UUID | str | Iterable[JobHandle | JobHistory | UUID | str]"


@releases_pooled_connection
def cancel(
    job_ids: Jobs,
    *,
    with_parts: bool = False,
    actor: Actor | str,
    reason: str = "",
    now: datetime | None = None,
) -> tuple[ActionAnswer, ...]:
    """Cancel waiting jobs, and request running jobs to stop.

    ``job_ids`` is a handle or an ID, or several of them. Returns one result per job, in order.
    Jobs that wait for their success are cancelled too: see the ``dependents`` of each result.
    ``with_parts`` includes the jobs of their ``ctx.gather`` calls, here and in the other actions.

    >>> (answer,) = backwave.operations.cancel(add.enqueue(1, 2), actor="maria")
    >>> answer.state
    <JobState.CANCELLED: 'cancelled'>
    """
    actor = to_actor(actor, reason)
    now = to_time(now)
    return _act_on_listed_jobs("cancel", job_ids, with_parts=with_parts, actor=actor, now=now)


@releases_pooled_connection
def requeue(
    job_ids: Jobs,
    *,
    from_beginning: bool = False,
    from_step: str | None = None,
    repeat_succeeded: bool = False,
    include_dismissed: bool = False,
    drop_events: bool = False,
    with_parts: bool = False,
    with_gatherers: bool = False,
    actor: Actor | str,
    reason: str = "",
    now: datetime | None = None,
) -> tuple[ActionAnswer, ...]:
    """Requeue ended jobs that did not succeed, with all attempts available.

    Jobs are due now, but a cancelled job that has never run keeps a due time in the future.

    Jobs continue from their saved positions, unless ``from_beginning`` or ``from_step``. Jobs that
    were cancelled because of them wait again: see the ``dependents`` of each result.
    A repeated wait gets the event that it got before, unless you pass ``drop_events``.
    ``with_gatherers`` includes the jobs that died of these parts, once no part of theirs is failed.

    A failed step of a cancelled workflow is ``refused``, until the workflow is retried. So is a job
    of a closed owner, unless it runs even then. This also applies to reruns and ``run_now``.

    A job whose unique key has succeeded since is a ``conflict``, unless ``repeat_succeeded``.
    A dismissed job is ``refused``, unless ``include_dismissed``.

    With ``debounce``, ``"replace"`` or ``"supersede"``, only a key's newest failed job is requeued.
    An older one runs, with a warning, if you requeue it alone with ``repeat_succeeded=True``.
    ``detail`` also warns if jobs of a schedule with ``no_overlap`` may now run at the same time,
    and if a job has ``at_most_once``, because its work may already be done.

    >>> failed = divide.enqueue(1, 0).wait(5)
    >>> backwave.operations.requeue([failed.id], actor="maria")[0].state
    <JobState.SCHEDULED: 'scheduled'>
    """
    actor = to_actor(actor, reason)
    now = to_time(now)
    requeue_options: dict[str, Any] = {
        "from_beginning": from_beginning,
        "from_step": from_step,
        "repeat_succeeded": repeat_succeeded,
        "include_dismissed": include_dismissed,
        "drop_events": drop_events,
        "with_parts": with_parts,
        "with_gatherers": with_gatherers,
    }
    return _act_on_listed_jobs("requeue", job_ids, actor=actor, now=now, **requeue_options)


@releases_pooled_connection
def dismiss(
    job_ids: Jobs, *, actor: Actor | str, reason: str = "", now: datetime | None = None
) -> tuple[ActionAnswer, ...]:
    """Close dead-lettered, quarantined or expired jobs without running them again.

    They leave the Failures page and the alerts, and requeues skip them. They keep their states,
    errors and retention. A job that is requeued after all, and fails again, is no longer dismissed.

    >>> failed = divide.enqueue(1, 0).wait(5)
    >>> backwave.operations.dismiss(failed, actor="maria", reason="a test order")[0].result
    <ActionResult.DONE: 'done'>
    """
    return _act_on_listed_jobs("dismiss", job_ids, actor=to_actor(actor, reason), now=to_time(now))


@releases_pooled_connection
def correct(
    job: JobHandle | JobHistory | UUID | str,
    *,
    arguments: Mapping[str, Any],
    repeat_work: bool = False,
    actor: Actor | str,
    reason: str = "",
    now: datetime | None = None,
) -> ActionAnswer:
    """Run a failed job again with other arguments, as a new job. See ``JobHandle.correct``.

    >>> failed = divide.enqueue(1, 0).wait(5)
    >>> answer = backwave.operations.correct(failed, arguments={"y": 2}, actor="maria")
    >>> answer.corrected_as and backwave.JobHandle(answer.corrected_as).wait(5).output
    0.5
    """
    return corrections.correct_job(
        _to_job_id(job),
        arguments,
        repeat_work=validate_bool(repeat_work, "repeat_work"),
        actor=to_actor(actor, reason),
        now=to_time(now),
    )


@releases_pooled_connection
def run_now(
    job_ids: Jobs,
    *,
    with_parts: bool = False,
    actor: Actor | str,
    reason: str = "",
    now: datetime | None = None,
) -> tuple[ActionAnswer, ...]:
    """Make scheduled jobs due now.

    >>> later = add.options(delay=3600).enqueue(1, 2)
    >>> answers = backwave.operations.run_now(later, actor="maria")
    >>> harness.run_until_idle()
    1
    """
    actor = to_actor(actor, reason)
    now = to_time(now)
    return _act_on_listed_jobs("run_now", job_ids, with_parts=with_parts, actor=actor, now=now)


@releases_pooled_connection
def delete(
    jobs: Jobs,
    *,
    unfinished: bool | None = None,
    with_parts: bool = False,
    actor: Actor | str,
    reason: str = "",
    now: datetime | None = None,
) -> tuple[ActionAnswer, ...]:
    """Delete finished jobs with their arguments, outputs, attempts and log lines.

    Unfinished jobs are kept, with a warning unless you pass ``unfinished=False``. With ``True``,
    waiting jobs are cancelled and deleted too. So a job that needs their success is cancelled, and
    is listed in ``dependents``. The result is ``refused`` while unfinished jobs depend on the job,
    or belong to its workflow.

    A job can start until this call has locked it, which it does first. A running job is only asked
    to stop: its result is ``requested``, and you must call this again later.

    All cancellations share one transaction, so that the end of one job starts no other. On SQLite,
    workers wait for it, so pass no more than a few thousand jobs at a time, the newest first.

    >>> backwave.operations.delete(add.enqueue(1, 2), unfinished=True, actor="maria")[0].result
    <ActionResult.DONE: 'done'>
    """
    ids = _to_job_ids(jobs)
    options: dict[str, Any] = {"actor": to_actor(actor, reason), "now": to_time(now)}
    options["with_parts"] = with_parts
    cancelled: dict[UUID, ActionAnswer] = {}
    if unfinished is not None and validate_bool(unfinished, "unfinished"):
        cancelled = run_in_write_transaction(
            deletions.cancel_unfinished, ids, partial(cancel, **options)
        )
    answers = _act_on_listed_jobs("delete", ids, **options)
    # The states that can be cancelled are the unfinished ones.
    if unfinished is None and (kept := sum(each.state in STATES["cancel"] for each in answers)):
        warn_of_mistake(_UNFINISHED_WARNING, "operations.delete()", kept)
    return tuple(deletions.merge_answers(each, cancelled.get(each.job_id)) for each in answers)


def _act_on_listed_jobs(
    action: str, jobs: Jobs, *, actor: Actor, **options: Any
) -> tuple[ActionAnswer, ...]:
    """Act on each of the jobs once, and return the results in their order."""
    ids = _to_job_ids(jobs)
    ordered = put_lines_in_order(ids) if action == "requeue" else ids
    by_id = {answer.job_id: answer for answer in on_jobs(action, ordered, actor=actor, **options)}
    answers = tuple(by_id[job_id] for job_id in ids)
    default_store().warn_of_other_ids(answers, actor)
    return answers


def _to_job_ids(jobs: Jobs) -> dict[UUID, None]:
    """Return the ID of each job once, in order. Raises ``InvalidOption``."""
    is_single = isinstance(jobs, str) or not isinstance(jobs, Iterable)
    listed: Any = [jobs] if is_single else jobs
    return dict.fromkeys(map(_to_job_id, listed))


def _to_job_id(job: object) -> UUID:
    if isinstance(job, JobHistory):
        return job.record.id
    return job.id if isinstance(job, JobHandle) else parse_id(job, option="job_ids")
