"""The warnings that a user sees before confirming an action on jobs.

Most take a ``JobSelection``, called ``target``. ``target.selection`` is ``None`` if the user picked
the jobs one by one. ``target.kinds`` counts the jobs by their properties, such as having a unique
key or saved steps, which lets a warning skip its query if no job can be affected. For jobs that
were picked one by one, it lacks ``is_parent``, ``has_saved`` and ``has_at_most_once``, so a
warning that depends on those always runs its query.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final
from uuid import UUID

from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from backwave_django import monitor, operations
from backwave_django.admin.display.audit import describe_dismissal
from backwave_django.admin.jobs.action_results import describe_reasons, format_count
from backwave_django.admin.jobs.selection import MAX_LISTED, JobSelection
from backwave_django.core.actions import DISMISSED, OWNER_CLOSED, STILL_NEEDED
from backwave_django.core.errors import StoreUnavailable
from backwave_django.core.lifecycle.states import JobState
from backwave_django.monitor.database import statement_timeout
from backwave_django.monitor.formats import format_number
from backwave_django.operations.arguments import find_started_at_most_once
from backwave_django.store.dismissals import get_dismissal
from backwave_django.store.sql.time_limits import StatementTimeout
lazy from backwave_django.monitor.jobs.gatherers import name_gatherers
lazy from backwave_django.operations.cancellations import count_affected_dependents


def warn_jobs_cannot_start(target: JobSelection) -> Iterator[str]:
    """Yield warnings about what would keep the selected jobs from starting.

    There is one for each paused job type, each paused queue, and each queue that no pump serves.
    """
    known_time = target.clock if target.selection is None else target.selection.now
    clock = known_time or monitor.database_clock()
    finder = monitor.BlockerFinder(
        queues=target.queues(), clock=clock, pause_details=target.sees_queues
    )
    for name in sorted({kind.wire_name for kind in target.kinds}):
        yield from (blocker.describe() for blocker in finder.find(wire_name=name))
    pumps = monitor.read_pump_views(clock=clock, gone=False)
    for queue in target.queues():
        blockers = finder.find(queue=queue)
        if pauses := [each for each in blockers if each.kind is monitor.BlockerKind.PAUSED]:
            yield pauses[-1].describe()  # its own pause, or else that of all queues
        elif not any(pump.serves(queue) for pump in pumps):
            yield _("No running pump serves queue %(queue)s.") % {"queue": queue}


def warn_of_at_most_once_jobs(target: JobSelection) -> Iterator[str]:
    """Yield warnings about the ``at_most_once`` jobs and parts whose work may already be done."""
    is_listed = target.selection is None
    may_have_any = is_listed or any(kind.has_at_most_once for kind in target.kinds)
    if may_have_any and (started := find_started_at_most_once(target.job_ids)):
        yield monitor.describe_started_at_most_once(len(started))
    if is_listed or any(kind.has_saved for kind in target.kinds):
        yield from _warn_of_at_most_once_parts(target.find_parts("requeue"))


def warn_of_at_most_once_members(workflow: monitor.WorkflowDetail) -> Iterator[str]:
    """Yield warnings about the ``at_most_once`` jobs that a workflow's retry or restart repeats."""
    if started := monitor.find_started_at_most_once_members(workflow.record.id):
        yield monitor.describe_started_at_most_once(len(started))
    members = monitor.read_workflow_job_ids(workflow.record.id)
    parts = operations.find_parts(members, action="requeue")
    yield from _warn_of_at_most_once_parts(parts)


def _warn_of_at_most_once_parts(part_ids: Iterable[UUID]) -> Iterator[str]:
    if parts := find_started_at_most_once(part_ids):
        text = _("Parts with at_most_once whose work may already be done: %(count)s.")
        yield format_count(text, len(parts))


def warn_mixed_error_messages(target: JobSelection) -> Iterator[str]:
    """Yield a warning if the jobs have failed with different messages."""
    if (number := len({kind.message for kind in target.kinds})) > 1:
        text = _("These jobs have %(count)s different error messages. See the Failures page.")
        yield format_count(text, number)


def warn_cancelled_jobs_excluded(target: JobSelection) -> Iterator[str]:
    """Yield a note that requeueing all matches skips cancelled jobs, if that applies."""
    # Cancelled jobs do not belong to any failure, so a fingerprint needs no such note.
    if target.selection is not None and not {"state", "fingerprint"} & {*target.filter_values}:
        yield _("Cancelled jobs are not included. To requeue them, choose their tab first.")


def warn_dependents_requeued(target: JobSelection) -> Iterator[str]:
    """Yield a note about the cancelled dependents that a requeue brings back."""
    if target.selection is not None and not any(kind.is_parent for kind in target.kinds):
        return
    try:
        with statement_timeout():
            number = operations.count_dependents(target.ids_to_requeue)
    except StatementTimeout, StoreUnavailable:  # The store calls a timeout unavailable.
        yield _("Dependent jobs that were cancelled as a result are requeued too.")
        return
    if number:
        text = ngettext(
            "%(count)s dependent job was cancelled as a result. It is requeued too.",
            "%(count)s dependent jobs were cancelled as a result. They are requeued too.",
            number,
        )
        yield format_count(text, number)


def warn_of_gatherers(target: JobSelection) -> Iterator[str]:
    """Yield a note about the jobs that failed because the selected jobs, their parts, failed."""
    if number := len(target.gatherers):
        text = ngettext(
            "%(count)s job died of these parts, and goes on only if you include it: %(names)s.",
            "%(count)s jobs died of these parts, and go on only if you include them: %(names)s.",
            number,
        )
        yield text % {"count": format_number(number), "names": name_gatherers(target.gatherers)}


def warn_dependents_cancelled(target: JobSelection) -> Iterator[str]:
    """Yield a warning about the waiting dependents that a cancellation ends."""
    if target.selection is None or any(kind.is_parent for kind in target.kinds):
        yield from warn_of_waiting_dependents(target.job_ids)


def warn_of_waiting_dependents(job_ids: Iterable[UUID]) -> Iterator[str]:
    """Yield warnings about the other jobs that a cancellation of these ends, or lets start."""
    try:
        with statement_timeout():
            cancelled, released = count_affected_dependents(job_ids)
    except StatementTimeout, StoreUnavailable:  # The store calls a timeout unavailable.
        yield _("Dependent jobs that wait for these are cancelled too.")
        yield _("Those that wait for any end of them may start.")
        return
    if cancelled:
        text = ngettext(
            "%(count)s dependent job is cancelled too.",
            "%(count)s dependent jobs are cancelled too.",
            cancelled,
        )
        yield format_count(text, cancelled)
    if released:
        text = ngettext(
            "%(count)s dependent job waits for any end, so the cancellation may start it.",
            "%(count)s dependent jobs wait for any end, so the cancellation may start them.",
            released,
        )
        yield format_count(text, released)


def warn_steps_of_stopped_workflows(target: JobSelection) -> Iterator[str]:
    """Yield warnings about the steps of cancelled or restarted workflows, which a requeue skips."""
    skipped = target.find_jobs_of_closed_owners("requeue") | target.skipped_dismissed_ids
    seals = (seal for job_id, seal in target.stopped_steps.items() if job_id not in skipped)
    return describe_reasons(seal.requeue_refusal for seal in seals)


def warn_of_dismissed_jobs(target: JobSelection) -> Iterator[str]:
    """Yield a warning about the dismissed jobs that a requeue skips, or asks about."""
    if target.is_single_job and (dismissal := get_dismissal(target.jobs[0])):
        yield describe_dismissal(dismissal, clock=target.clock or monitor.database_clock())
    if target.omits_dismissed:
        yield _("Dismissed jobs are not included.")
    closed = target.find_jobs_of_closed_owners("requeue")
    yield from describe_reasons([DISMISSED] * len(target.skipped_dismissed_ids - closed))


def warn_jobs_of_closed_owners(action: str, target: JobSelection) -> Iterator[str]:
    """Yield a warning about the jobs that an action skips, because their owners are closed."""
    return describe_reasons([OWNER_CLOSED] * len(target.find_jobs_of_closed_owners(action)))


def warn_unique_key_already_succeeded(target: JobSelection) -> Iterator[str]:
    """Yield a warning about the jobs whose unique key has succeeded in another job since."""
    number = target.succeeded_duplicate_count
    if number and target.is_single_job:
        yield _(
            "Another job with this unique key has succeeded since. Requeuing this job repeats "
            "that work."
        )
    elif number:
        text = _("Jobs left out because their unique keys have succeeded since: %(count)s.")
        yield format_count(text, number) + " " + _("To include them, select “Repeat succeeded”.")


def warn_superseded_debounced_jobs(target: JobSelection) -> Iterator[str]:
    """Yield a warning about the debounced jobs after which a newer one has failed too."""
    has_keys = any(kind.has_key for kind in target.kinds)
    number = len(operations.find_outdated(target.job_ids)) if has_keys else 0
    if number and target.is_single_job:
        yield _("Another failed job with this unique key has newer arguments.")
    elif number:
        text = _(
            "Jobs left out because a failed job with the same unique key has newer arguments: "
            "%(count)s."
        )
        yield format_count(text, number)


def warn_schedule_overlap(target: JobSelection) -> Iterator[str]:
    """Yield a warning if requeued jobs of a schedule with ``no_overlap`` may run together."""
    has_schedules = any(kind.has_schedule for kind in target.kinds)
    if has_schedules and operations.find_overlaps(target.job_ids):
        yield _(
            "Jobs of the same schedule may run at the same time, although the schedule does not "
            "allow overlap. To avoid this, requeue them one at a time while the schedule is idle."
        )


def warn_unfinished_jobs_excluded(target: JobSelection) -> Iterator[str]:
    """Yield a note that deleting all matches skips unfinished jobs, if that applies."""
    if target.selection is not None and "state" not in target.filter_values:
        yield _("Unfinished jobs are not included. To delete them, cancel them first.")


def warn_needed_jobs_stay(target: JobSelection) -> Iterator[str]:
    """Yield a warning about the ended jobs that a deletion leaves, as unfinished jobs need them."""
    return describe_reasons([STILL_NEEDED] * target.needed_count)


def warn_matching_schedules(target: JobSelection) -> Iterator[str]:
    """Yield a warning about the schedules that would bring a customer's deleted data back."""
    names = (
        [] if target.selection is None else monitor.find_matching_schedules(target.selection.wanted)
    )
    if not names:
        return
    text = ngettext(
        "%(count)s schedule also matches, and will enqueue more jobs. Delete it separately.",
        "%(count)s schedules also match, and will enqueue more jobs. Delete them separately.",
        len(names),
    )
    yield format_count(text, len(names))
    if target.sees_schedules:
        yield _("Matching schedules: %(names)s") % {"names": ", ".join(names[:MAX_LISTED])}


def warn_running_jobs(target: JobSelection) -> Iterator[str]:
    """Yield a warning that counts the selected jobs that are running, if there are any."""
    running = target.count_in_states(frozenset({JobState.LEASED}))
    if running:
        text = ngettext("%(count)d job is running.", "%(count)d jobs are running.", running)
        yield text % {"count": running}


def warn_steps_skipped_by_cancel(target: JobSelection) -> Iterator[str]:
    """Yield a warning about the steps that the chosen jobs will skip if they are cancelled."""
    ids = [job.pk for job in target.jobs]
    skipped_by_job = monitor.read_steps_skipped_on_cancel(ids)
    if names := sorted({name for step_names in skipped_by_job.values() for name in step_names}):
        yield monitor.describe_skipped_steps(names[:MAX_LISTED])
    elif target.count_in_states(frozenset({JobState.LEASED})) and monitor.has_any_saved_progress(
        ids
    ):
        # A job saves the names of those steps only at a wait, so a running one may have none yet.
        yield _("A cancelled job runs no further steps, not even those in a finally block.")


def warn_of_repeated_work(target: JobSelection) -> Iterator[str]:
    """Yield the warnings of a rerun, including which steps it repeats."""
    yield from target.rerun_plan.warnings
    if names := target.step_names:
        text = _("These steps are repeated, unless you start from a later one: %(names)s")
        yield text % {"names": ", ".join(names[:MAX_LISTED]) + ("…" if names[MAX_LISTED:] else "")}


#: The warnings of each action, in the order of its confirmation page.
WARNINGS_BY_ACTION: Final[dict[str, Sequence[Callable[[JobSelection], Iterator[str]]]]] = {
    "requeue": (
        warn_of_dismissed_jobs,
        warn_of_at_most_once_jobs,
        warn_steps_of_stopped_workflows,
        warn_mixed_error_messages,
        warn_unique_key_already_succeeded,
        warn_superseded_debounced_jobs,
        warn_schedule_overlap,
        warn_dependents_requeued,
        warn_of_gatherers,
        warn_cancelled_jobs_excluded,
        warn_jobs_cannot_start,
    ),
    "rerun": (warn_of_repeated_work, warn_jobs_cannot_start),
    "cancel": (warn_running_jobs, warn_dependents_cancelled, warn_steps_skipped_by_cancel),
    "run_now": (warn_jobs_cannot_start,),
    "move": (),
    "dismiss": (),
    "delete": (warn_unfinished_jobs_excluded, warn_needed_jobs_stay, warn_matching_schedules),
}
