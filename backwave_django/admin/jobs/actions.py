"""The admin's actions on jobs.

Each action works on a ``JobSelection``, called ``target``. ``target.selection`` is ``None`` if the
user picked the jobs one by one, and is set if they chose all jobs that match some conditions.
``target.kinds`` counts the jobs by their properties, such as having a unique key or saved steps,
which lets a warning skip its query if no job can be affected.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from functools import partial
from itertools import chain
from typing import Any, Final
from uuid import UUID

from django.db.models import Q
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext

from backwave_django import monitor, operations
from backwave_django.admin.base.actions import (
    Action,
    ActionForm,
    ActionMessage,
    PluralText,
    nothing_changed_message,
)
from backwave_django.admin.jobs.selection import (
    MAX_LISTED,
    MAX_NAMED,
    SEARCH_FILTER_KEY,
    JobSelection,
)
from backwave_django.admin.jobs.waits import END_WAIT, SEND_EVENT
from backwave_django.conf import get_config
from backwave_django.core.actions import OLD_PARTS, ActionAnswer, ActionResult, WorkflowAnswer
from backwave_django.core.errors import StoreUnavailable
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.strings import quote_for_shell
from backwave_django.models import Job
from backwave_django.monitor.database import statement_timeout
from backwave_django.monitor.formats import format_number
from backwave_django.operations import trial_requeues
from backwave_django.operations.arguments import find_started_at_most_once
from backwave_django.store.sql.time_limits import StatementTimeout

#: The form fields that are passed to the operation.
_OPERATION_FIELDS: Final = frozenset(
    {
        "queue",
        "priority",
        "from_beginning",
        "from_step",
        "repeat_succeeded",
        "drop_events",
        "with_parts",
    }
)
_DEPENDENT_RESULT_MESSAGES: Final[dict[ActionResult, PluralText]] = {
    ActionResult.DONE: lambda number: ngettext(
        "%(count)s dependent job is waiting again.",
        "%(count)s dependent jobs are waiting again.",
        number,
    ),
    ActionResult.CONFLICT: lambda number: ngettext(
        "%(count)s dependent job stays cancelled, because another job has its unique key.",
        "%(count)s dependent jobs stay cancelled, because other jobs have their unique keys.",
        number,
    ),
}
_RESULT_MESSAGES: Final[dict[ActionResult, PluralText]] = {
    ActionResult.REQUESTED: lambda number: ngettext(
        "Asked %(count)s running job to stop.", "Asked %(count)s running jobs to stop.", number
    ),
    ActionResult.REFUSED: lambda number: ngettext(
        "%(count)s job could not be changed.", "%(count)s jobs could not be changed.", number
    ),
    ActionResult.CONFLICT: lambda number: ngettext(
        "Skipped %(count)s job, because another job has its unique key.",
        "Skipped %(count)s jobs, because other jobs have their unique keys.",
        number,
    ),
    ActionResult.GONE: lambda number: ngettext(
        "%(count)s job no longer exists.", "%(count)s jobs no longer exist.", number
    ),
}


def _format_count(text: str, number: int) -> str:
    return text % {"count": format_number(number)}


def _describe_results(
    success_text: PluralText, results: Sequence[ActionAnswer], *, has_more: bool, waiting: int = 0
) -> ActionMessage:
    """Return the message that counts an action's results.

    A trial requeue takes only the first few jobs. ``waiting`` is the number of jobs that follow if
    those succeed.
    """
    has_changed = any(each.result.changed for result in results for each in (result, *result.parts))
    if len(results) == 1 and results[0].detail and not has_changed:
        return nothing_changed_message(results[0].detail)
    if not results:
        return nothing_changed_message(_("no matching job needs this change"))
    counts = operations.tally(results)
    changed = counts.pop(ActionResult.DONE, 0)
    dependents = operations.tally(operations.dependents_of(results))
    parts = [(success_text, changed)] if changed else []
    parts += [(_RESULT_MESSAGES[result], number) for result, number in counts.items()]
    parts += [(_DEPENDENT_RESULT_MESSAGES[result], number) for result, number in dependents.items()]
    texts = [_format_count(plural(number), number) for plural, number in parts]
    if duplicate_count := len(operations.left_out(results)):
        texts.append(
            _format_count(_("Unique keys that have succeeded since: %(count)s."), duplicate_count)
        )
    if waiting:
        text = ngettext(
            "If they succeed, %(count)s more job follows.",
            "If they succeed, %(count)s more jobs follow.",
            waiting,
        )
        texts.append(_format_count(text, waiting))
    texts += describe_parts_and_events(results)
    # A rerun leaves the old jobs unchanged, so repeating it would select the same jobs again.
    if has_more and has_changed and not any(result.rerun_as for result in results):
        texts.append(_("More jobs match: repeat the action to continue."))
    elif has_more:
        texts.append(_("More jobs match: narrow the filters to reach them."))
    new_job = results[0].rerun_as if len(results) == 1 else None
    return ActionMessage(" ".join(texts), changed=has_changed, key=str(new_job or ""))


def describe_parts_and_events(results: Sequence[ActionAnswer | WorkflowAnswer]) -> Iterator[str]:
    """Yield sentences about the parts that an action included or left, and the events it kept."""
    from backwave_django.operations.parts import PartsSummary  # noqa: PLC0415

    parts = PartsSummary()
    for result in results:
        parts.add(result)
    if changed := sum(number for result, number in parts.counts.items() if result.changed):
        text = ngettext(
            "The action included %(count)s part.", "The action included %(count)s parts.", changed
        )
        yield _format_count(text, changed)
    # These are the parts that the action did not include, and those that it could not change.
    if left := len(parts.left) + parts.counts.total() - changed:
        text = ngettext("%(count)s part was left out.", "%(count)s parts were left out.", left)
        yield _format_count(text, left)
    if any(OLD_PARTS in result.detail for result in results):
        yield _("New parts will be gathered, while the earlier parts are unfinished.")
    if events := sorted({name for result in results for name in result.kept_events}):
        yield _("Events that were kept: %(names)s.") % {"names": ", ".join(events[:MAX_LISTED])}


def _already_applied_condition(
    name: str, target: JobSelection, options: Mapping[str, Any], now: datetime
) -> Q:
    """Match the jobs that stay selected after an action, and that it would not change again.

    They would inflate the count, and a repeated action would never get past them.
    """
    if options.get("with_parts"):  # Their parts may still need the change.
        return Q()
    if name == "move":
        priority = options["priority"]
        stored = {"queue": options["queue"], "priority": None if priority is None else -priority}
        return Q(**{column: value for column, value in stored.items() if value is not None})
    # Users who pick a job that is already due get the reasons why it does not start.
    return Q(due_at__lte=now) if name == "run_now" and target.selection is not None else Q()


def _warn_jobs_cannot_start(target: JobSelection) -> Iterator[str]:
    """Yield warnings about what would keep the selected jobs from starting.

    There is one for each paused job type, each paused queue, and each queue that no pump serves.
    """
    clock = monitor.database_clock() if target.selection is None else target.selection.now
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


def _warn_of_at_most_once_jobs(target: JobSelection) -> Iterator[str]:
    # For jobs that were picked one by one, ``kinds`` does not record ``has_at_most_once`` or
    # ``has_saved``, so the database must be asked.
    is_listed = target.selection is None
    may_have_any = is_listed or any(kind.has_at_most_once for kind in target.kinds)
    if may_have_any and (started := find_started_at_most_once(target.ids())):
        yield monitor.describe_started_at_most_once(len(started))
    if is_listed or any(kind.has_saved for kind in target.kinds):
        yield from _warn_of_at_most_once_parts(target.find_parts("requeue"))


def warn_of_at_most_once_members(workflow: monitor.WorkflowDetail) -> Iterator[str]:
    """Yield warnings about the jobs that a retry or a restart may start a second time."""
    if started := monitor.find_started_at_most_once_members(workflow.record.id):
        yield monitor.describe_started_at_most_once(len(started))
    members = Job.objects.using(get_config().database).filter(workflow=workflow.record.id)
    parts = operations.find_parts(members.values_list("pk", flat=True), action="requeue")
    yield from _warn_of_at_most_once_parts(parts)


def _warn_of_at_most_once_parts(part_ids: Iterable[UUID]) -> Iterator[str]:
    if parts := find_started_at_most_once(part_ids):
        text = _("Parts with at_most_once whose work may already be done: %(count)s.")
        yield _format_count(text, len(parts))


def _warn_mixed_error_messages(target: JobSelection) -> Iterator[str]:
    if (number := len({kind.message for kind in target.kinds})) > 1:
        text = _("These jobs have %(count)s different error messages. See the Failures page.")
        yield _format_count(text, number)


def _warn_cancelled_jobs_excluded(target: JobSelection) -> Iterator[str]:
    """Yield a note that requeueing all matches skips cancelled jobs, if that applies."""
    # Cancelled jobs do not belong to any failure, so a fingerprint needs no such note.
    if target.selection is not None and not {"state", "fingerprint"} & {*target.filter_values}:
        yield _("Cancelled jobs are not included. To requeue them, choose their tab first.")


def _warn_dependents_requeued(target: JobSelection) -> Iterator[str]:
    if target.selection is not None and not any(kind.is_parent for kind in target.kinds):
        return
    try:
        with statement_timeout():
            number = operations.count_dependents(target.ids())
    except (StatementTimeout, StoreUnavailable):  # The store calls a timeout unavailable.
        yield _("Dependent jobs that were cancelled as a result are requeued too.")
        return
    if number:
        text = ngettext(
            "%(count)s dependent job was cancelled as a result. It is requeued too.",
            "%(count)s dependent jobs were cancelled as a result. They are requeued too.",
            number,
        )
        yield _format_count(text, number)


def _warn_unique_key_already_succeeded(target: JobSelection) -> Iterator[str]:
    """Yield a warning about the jobs whose unique key has succeeded in another job since."""
    number = target.succeeded_duplicate_count
    if number and target.selection is None and target.total == 1:
        yield _(
            "Another job with this unique key has succeeded since. Requeuing this job repeats "
            "that work."
        )
    elif number:
        text = _("Jobs left out because their unique keys have succeeded since: %(count)s.")
        yield _format_count(text, number) + " " + _("To include them, select “Repeat succeeded”.")


def _warn_superseded_debounced_jobs(target: JobSelection) -> Iterator[str]:
    """Yield a warning about the debounced jobs after which a newer one has failed too."""
    has_keys = any(kind.has_key for kind in target.kinds)
    number = len(operations.find_outdated(target.ids())) if has_keys else 0
    if number and target.selection is None and target.total == 1:
        yield _("Another failed job with this unique key has newer arguments.")
    elif number:
        text = _(
            "Jobs left out because a failed job with the same unique key has newer arguments: "
            "%(count)s."
        )
        yield _format_count(text, number)


def _warn_schedule_overlap(target: JobSelection) -> Iterator[str]:
    has_schedules = any(kind.has_schedule for kind in target.kinds)
    if has_schedules and operations.find_overlaps(target.ids()):
        yield _(
            "Jobs of the same schedule may run at the same time, although the schedule does not "
            "allow overlap. To avoid this, requeue them one at a time while the schedule is idle."
        )


def _warn_unfinished_jobs_excluded(target: JobSelection) -> Iterator[str]:
    if target.selection is not None and "state" not in target.filter_values:
        yield _("Unfinished jobs are not included. To delete them, cancel them first.")


def _warn_matching_schedules(target: JobSelection) -> Iterator[str]:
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
    yield _format_count(text, len(names))
    if target.sees_schedules:
        yield _("Matching schedules: %(names)s") % {"names": ", ".join(names[:MAX_LISTED])}


def _warn_running_jobs(target: JobSelection) -> Iterator[str]:
    running = target.count_in_states(frozenset({JobState.LEASED}))
    if running:
        text = ngettext("%(count)d job is running.", "%(count)d jobs are running.", running)
        yield text % {"count": running}


def _warn_steps_skipped_by_cancel(target: JobSelection) -> Iterator[str]:
    """Yield a warning about the steps that the chosen jobs will skip if they are cancelled."""
    ids = [job.pk for job in target.jobs]
    if names := sorted(
        {
            name
            for step_names in monitor.read_steps_skipped_on_cancel(ids).values()
            for name in step_names
        }
    ):
        yield monitor.describe_skipped_steps(names[:MAX_LISTED])
    elif target.count_in_states(frozenset({JobState.LEASED})) and monitor.has_any_saved_progress(
        ids
    ):
        yield _("A cancelled job runs no further steps, not even those in a finally block.")


def _can_run_now(target: JobSelection) -> bool:
    """Return whether to offer "Run now" for these jobs.

    At least one must be scheduled. It is not offered for a single job that is in a durable wait.
    """
    is_waiting = (
        target.total == 1 and target.selection is None and monitor.get_open_waits(target.jobs[0])
    )
    return bool(target.count_in_states(operations.STATES["run_now"])) and not is_waiting


def _equivalent_management_command(name: str, target: JobSelection, *extra_args: str) -> str:
    """Return the management command that is equivalent to an admin action.

    Returns ``""`` if there is no short one.
    """
    ids = [str(job.pk) for job in target.jobs] if target.selection is None else []
    if (
        len(ids) > MAX_LISTED
        or SEARCH_FILTER_KEY in target.filter_values
        or not (ids or target.filter_values)
    ):
        return ""
    options = (
        f"--{option.replace('_', '-')}={quote_for_shell(text)}"
        for option, text in target.filter_values.items()
    )
    return " ".join([name, *ids, *options, *extra_args])


def _warn_of_repeated_work(target: JobSelection) -> Iterator[str]:
    yield from target.rerun_plan.warnings
    if names := target.step_names:
        text = _("These steps are repeated, unless you start from a later one: %(names)s")
        yield text % {"names": ", ".join(names[:MAX_LISTED]) + ("…" if names[MAX_LISTED:] else "")}


def _build_form(action: str, *args: Any, **kwargs: Any) -> ActionForm:
    from backwave_django.admin.jobs.forms import FORM_BY_ACTION  # noqa: PLC0415

    return FORM_BY_ACTION[action](*args, **kwargs)


def _make_job_action(
    name: str,
    success_text: PluralText,
    *warnings: Callable[[JobSelection], Iterator[str]],
    **action_fields: Any,
) -> Action[JobSelection]:
    """Build the admin action for the job operation ``name``.

    ``success_text`` returns its success message for a number of jobs.
    """
    states = operations.STATES[name]

    def run(target: JobSelection, values: Mapping[str, Any], **actor_and_now: Any) -> ActionMessage:
        from backwave_django.operations import reruns  # noqa: PLC0415

        # An empty field is passed as ``None``.
        options: Any = {
            key: None if values[key] == "" else values[key] for key in _OPERATION_FIELDS & {*values}
        }
        conditions = None if target.selection is None else target.filter_values
        is_applied = _already_applied_condition(name, target, options, actor_and_now["now"])
        job_ids = target.ids_to_requeue() if name == "requeue" else target.ids(without=is_applied)
        # The form has a number if the user chose a trial requeue.
        if name == "requeue" and values.get("number"):
            trial_results, waiting = trial_requeues.start_trial_requeue(
                list(job_ids), chosen=target.filter_values, **options, **actor_and_now
            )
            return _describe_results(
                success_text, trial_results, has_more=job_ids.has_more, waiting=waiting
            )
        planned_ids = reruns.plan_rerun(job_ids).job_ids if name == "rerun" else job_ids
        results = tuple(
            operations.on_jobs(name, planned_ids, chosen=conditions, **options, **actor_and_now)
        )
        message = _describe_results(success_text, results, has_more=job_ids.has_more)
        if name == "run_now":
            ids = [job_result.job_id for job_result in results[:MAX_LISTED]]
            reasons = monitor.blocking_reasons(ids, pauses=target.sees_queues)[:MAX_NAMED]
            return ActionMessage(" ".join([message.text, *reasons]), changed=message.changed)
        return message

    def all_warnings(target: JobSelection) -> Iterator[str]:
        inapplicable_count = target.total - target.count_in_states(states)
        if 0 < inapplicable_count < target.total:
            text = ngettext(
                "The action does not apply to %(count)d of the jobs.",
                "The action does not apply to %(count)d of the jobs.",
                inapplicable_count,
            )
            yield text % {"count": inapplicable_count}
        yield from chain.from_iterable(warning(target) for warning in warnings)

    action_fields.setdefault("applies_to", lambda target: bool(target.count_in_states(states)))
    return Action(
        name=name, run=run, warnings=all_warnings, form=partial(_build_form, name), **action_fields
    )


ACTIONS: Final[tuple[Action[JobSelection], ...]] = (
    SEND_EVENT,
    END_WAIT,
    _make_job_action(
        "requeue",
        lambda number: ngettext("Requeued %(count)s job.", "Requeued %(count)s jobs.", number),
        _warn_of_at_most_once_jobs,
        _warn_mixed_error_messages,
        _warn_unique_key_already_succeeded,
        _warn_superseded_debounced_jobs,
        _warn_schedule_overlap,
        _warn_dependents_requeued,
        _warn_cancelled_jobs_excluded,
        _warn_jobs_cannot_start,
        permission="requeue_job",
        label=gettext_lazy("Requeue job"),
        plural=gettext_lazy("Requeue jobs"),
        effect=gettext_lazy("Requeued jobs run again with all attempts available."),
        command=lambda chosen: _equivalent_management_command("backwave_requeue", chosen),
    ),
    _make_job_action(
        "rerun",
        lambda number: ngettext(
            "Enqueued %(count)s job again.", "Enqueued %(count)s jobs again.", number
        ),
        _warn_of_repeated_work,
        _warn_jobs_cannot_start,
        permission="rerun_job",
        label=gettext_lazy("Rerun job"),
        plural=gettext_lazy("Rerun succeeded jobs"),
        effect=gettext_lazy(
            "A rerun is a new job with the same arguments. It repeats the work, including any "
            "emails and payments. The old job and its dependent jobs do not change."
        ),
        command=lambda chosen: _equivalent_management_command(
            "backwave_rerun",
            chosen,
            *([f"--number={len(chosen.rerun_plan.job_ids)}"] if chosen.selection else []),
        ),
    ),
    _make_job_action(
        "cancel",
        lambda number: ngettext("Cancelled %(count)s job.", "Cancelled %(count)s jobs.", number),
        _warn_running_jobs,
        _warn_steps_skipped_by_cancel,
        permission="cancel_job",
        label=gettext_lazy("Cancel job"),
        plural=gettext_lazy("Cancel jobs"),
        effect=gettext_lazy(
            "Waiting jobs will not start. Running jobs are asked to stop, but may still finish."
        ),
        command=lambda chosen: _equivalent_management_command("backwave_cancel", chosen),
        destructive=True,
    ),
    _make_job_action(
        "run_now",
        lambda number: ngettext("%(count)s job is due now.", "%(count)s jobs are due now.", number),
        _warn_jobs_cannot_start,
        applies_to=_can_run_now,
        permission="run_job_now",
        label=gettext_lazy("Run job now"),
        plural=gettext_lazy("Run jobs now"),
        effect=gettext_lazy(
            "The jobs become due now and wait their turn in their queue. Pauses and limits still "
            "apply. This does not end a sleep or a wait for an event."
        ),
    ),
    _make_job_action(
        "move",
        lambda number: ngettext("Changed %(count)s job.", "Changed %(count)s jobs.", number),
        permission="move_job",
        label=gettext_lazy("Change queue or priority"),
        plural=gettext_lazy("Change queue or priority"),
        effect=gettext_lazy(
            "Waiting jobs get the queue and the priority that you choose. "
            "Jobs that already have them are skipped."
        ),
    ),
    _make_job_action(
        "delete",
        lambda number: ngettext("Deleted %(count)s job.", "Deleted %(count)s jobs.", number),
        _warn_unfinished_jobs_excluded,
        _warn_matching_schedules,
        permission="delete_job",
        label=gettext_lazy("Delete job"),
        plural=gettext_lazy("Delete jobs"),
        effect=gettext_lazy(
            "You cannot undo this. The jobs are deleted with their arguments, outputs, attempts "
            "and log lines. The audit log records who deleted them, when and why."
        ),
        command=lambda chosen: _equivalent_management_command(
            "backwave_delete", chosen, *([f"--number={chosen.total}"] if chosen.selection else [])
        ),
        reason_required=True,
        destructive=True,
    ),
)
