"""The admin's actions on jobs.

Each action works on a ``JobSelection``, called ``target``. ``target.selection`` is ``None`` if the
user picked the jobs one by one, and is set if they chose all jobs that match some conditions.
``action_warnings`` has what the user reads before an action, and ``action_results`` what they read
after it.
"""

from collections.abc import Iterator, Mapping
from datetime import datetime
from functools import partial
from typing import Any, Final

from django.db.models import OuterRef, Q
from django.utils.translation import gettext_lazy, ngettext
from msgspec.structs import replace

from backwave_django import monitor, operations
from backwave_django.admin.base.actions import Action, ActionForm, ActionMessage, PluralText
from backwave_django.admin.jobs.corrections import CORRECT
from backwave_django.admin.jobs.unaffected import move_skips, run_now_skips
from backwave_django.admin.jobs.waits import END_WAIT, SEND_EVENT
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.strings import quote_for_shell
from backwave_django.models import Dependency
from backwave_django.operations import trial_requeues
from backwave_django.operations.arguments import put_lines_in_order
lazy from backwave_django.admin.jobs.action_results import (
    describe_results,
    mention_dropped_jobs,
    mention_skipped_jobs,
)
lazy from backwave_django.admin.jobs.action_warnings import (
    WARNINGS_BY_ACTION,
    warn_jobs_of_closed_owners,
)
lazy from backwave_django.admin.jobs.forms import FORM_BY_ACTION
lazy from backwave_django.admin.jobs.selection import (
    MAX_LISTED,
    MAX_NAMED,
    SEARCH_FILTER_KEY,
    BoundedJobIds,
    JobSelection,
)
lazy from backwave_django.monitor.jobs.filters import has_rows_condition
lazy from backwave_django.operations import reruns
lazy from backwave_django.operations.closed_owners import STARTING_ACTIONS

#: The form fields that are passed to the operation.
_OPERATION_FIELDS: Final = frozenset(
    {
        "queue",
        "priority",
        "from_beginning",
        "from_step",
        "repeat_succeeded",
        "include_dismissed",
        "drop_events",
        "with_parts",
        "with_gatherers",
    }
)


def _build_skip_condition(
    name: str, target: JobSelection, options: Mapping[str, Any], now: datetime
) -> Q:
    """Match the selected jobs that an action would not change, or return an empty ``Q``."""
    if name == "move":
        condition = move_skips(queue=options["queue"], priority=options["priority"])
    # A selection by conditions has already left out the jobs that "run now" would skip.
    elif name == "run_now" and target.selection is None:
        condition = Q(state=JobState.SCHEDULED.value) & run_now_skips(now=now)
    else:
        return Q()
    if condition and options.get("with_parts"):  # Their parts may still need the change.
        gathers = Dependency.objects.filter(child_id=OuterRef("pk"), kind="gather")
        return condition & ~has_rows_condition(gathers)
    return condition


def _count_applicable(name: str, target: JobSelection) -> int:
    """Return how many of the selected jobs an action applies to.

    A job must be in a state that the action takes. To start, it must not have a closed owner.
    """
    count = target.count_in_states(operations.STATES[name])
    if name == "dismiss":
        return count - target.dismissed_count
    if name not in STARTING_ACTIONS or not count:
        return count
    closed = target.find_jobs_of_closed_owners(name)
    if name == "requeue":
        return count - len(closed | target.stopped_steps.keys() | target.skipped_dismissed_ids)
    if name == "rerun" or target.selection is not None:
        return count - len(closed)
    # What remains is "run now" on jobs that were picked one by one. These are already loaded, so
    # the rule of ``run_now_skips`` is applied here: count those neither due nor in a wait.
    now = target.clock or monitor.database_clock()
    later = [job for job in target.jobs if job.state == JobState.SCHEDULED and job.due_at > now]
    monitor.prefetch_open_waits(later)
    return sum(not monitor.get_open_waits(job) for job in later if job.pk not in closed)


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


def _build_form(action: str, *args: Any, **kwargs: Any) -> ActionForm:
    """Create an action's form. Only this call imports the forms, which keeps startup fast."""
    return FORM_BY_ACTION[action](*args, **kwargs)


def _read_operation_options(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return the form's values that the operation takes, with ``None`` for an empty field."""
    return {
        key: None if values[key] == "" else values[key] for key in _OPERATION_FIELDS & {*values}
    }


def _make_job_action(
    name: str, success_text: PluralText, **action_fields: Any
) -> Action[JobSelection]:
    """Build the admin action for the job operation ``name``.

    ``success_text`` returns its success message for a number of jobs.
    """

    def run(target: JobSelection, values: Mapping[str, Any], **actor_and_now: Any) -> ActionMessage:
        options = _read_operation_options(values)
        filters_for_audit_log = None if target.selection is None else target.filter_values
        skips = _build_skip_condition(name, target, options, actor_and_now["now"])
        ids = target.ids_to_change(without=skips)
        job_ids = BoundedJobIds(put_lines_in_order(ids) if name == "requeue" else ids)
        waiting = 0  # How many jobs follow later, if the first few of a trial requeue succeed.
        is_trial_requeue = name == "requeue" and values.get("number")
        if is_trial_requeue:
            results, waiting = trial_requeues.start_trial_requeue(
                list(job_ids), chosen=target.filter_values, **options, **actor_and_now
            )
        else:
            planned_ids = reruns.plan_rerun(job_ids).job_ids if name == "rerun" else job_ids
            results = tuple(
                operations.on_jobs(
                    name, planned_ids, chosen=filters_for_audit_log, **options, **actor_and_now
                )
            )
        has_more = target.has_more or job_ids.has_more
        # If jobs are left to move, the next confirmation page leaves out those moved so far.
        if target.move_progress:
            target.move_progress.record(
                queue=options["queue"], priority=options["priority"], has_more=has_more
            )
        message = describe_results(name, success_text, results, has_more=has_more, waiting=waiting)
        message = mention_skipped_jobs(
            message, name, target, results, waiting=waiting, is_out_of_time=job_ids.has_more
        )
        message = mention_dropped_jobs(message, target)
        if name == "run_now":
            # Users who pick a job that is already due get the reasons why it does not start.
            reasons = monitor.blocking_reasons(
                target.job_ids[:MAX_LISTED], pauses=target.sees_queues
            )
            return replace(message, text=" ".join([message.text, *reasons[:MAX_NAMED]]))
        return message

    def all_warnings(target: JobSelection) -> Iterator[str]:
        inapplicable_count = target.total - _count_applicable(name, target)
        if 0 < inapplicable_count < target.total:
            text = ngettext(
                "The action does not apply to %(count)d of the jobs.",
                "The action does not apply to %(count)d of the jobs.",
                inapplicable_count,
            )
            yield text % {"count": inapplicable_count}
        if name in STARTING_ACTIONS:
            yield from warn_jobs_of_closed_owners(name, target)
        for warn in WARNINGS_BY_ACTION[name]:
            yield from warn(target)

    return Action(
        name=name,
        run=run,
        applies_to=lambda target: _count_applicable(name, target) > 0,
        warnings=all_warnings,
        form=partial(_build_form, name),
        **action_fields,
    )


ACTIONS: Final[tuple[Action[JobSelection], ...]] = (
    SEND_EVENT,
    END_WAIT,
    _make_job_action(
        "requeue",
        lambda number: ngettext("Requeued %(count)s job.", "Requeued %(count)s jobs.", number),
        permission="requeue_job",
        label=gettext_lazy("Requeue job"),
        plural=gettext_lazy("Requeue jobs"),
        effect=gettext_lazy("Requeued jobs run again with all attempts available."),
        command=lambda target: _equivalent_management_command("backwave_requeue", target),
    ),
    CORRECT,
    _make_job_action(
        "dismiss",
        lambda number: ngettext("Dismissed %(count)s job.", "Dismissed %(count)s jobs.", number),
        permission="dismiss_job",
        label=gettext_lazy("Dismiss job"),
        plural=gettext_lazy("Dismiss jobs"),
        effect=gettext_lazy(
            "Dismissed jobs leave the Failures page and the alerts, and requeues skip them. They "
            "keep their states and errors. Their pages show your name and your reason."
        ),
        command=lambda target: _equivalent_management_command("backwave_dismiss", target),
    ),
    _make_job_action(
        "rerun",
        lambda number: ngettext(
            "Enqueued %(count)s job again.", "Enqueued %(count)s jobs again.", number
        ),
        permission="rerun_job",
        label=gettext_lazy("Rerun job"),
        plural=gettext_lazy("Rerun succeeded jobs"),
        effect=gettext_lazy(
            "A rerun is a new job with the same arguments. It repeats the work, including any "
            "emails and payments. The old job and its dependent jobs do not change."
        ),
        command=lambda target: _equivalent_management_command(
            "backwave_rerun",
            target,
            *([f"--number={len(target.rerun_plan.job_ids)}"] if target.selection else []),
        ),
    ),
    _make_job_action(
        "cancel",
        lambda number: ngettext("Cancelled %(count)s job.", "Cancelled %(count)s jobs.", number),
        permission="cancel_job",
        label=gettext_lazy("Cancel job"),
        plural=gettext_lazy("Cancel jobs"),
        effect=gettext_lazy(
            "Waiting jobs will not start. Running jobs are asked to stop, but may still finish."
        ),
        command=lambda target: _equivalent_management_command("backwave_cancel", target),
        destructive=True,
    ),
    _make_job_action(
        "run_now",
        lambda number: ngettext("%(count)s job is due now.", "%(count)s jobs are due now.", number),
        permission="run_job_now",
        label=gettext_lazy("Run job now"),
        plural=gettext_lazy("Run jobs now"),
        effect=gettext_lazy(
            "The jobs become due now and wait their turn in their queue. Pauses and limits still "
            "apply. Jobs that are already due, sleep or wait for an event are left out."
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
        permission="delete_job",
        label=gettext_lazy("Delete job"),
        plural=gettext_lazy("Delete jobs"),
        effect=gettext_lazy(
            "You cannot undo this. The jobs are deleted with their arguments, outputs, attempts "
            "and log lines. If one of them did not succeed, the jobs that needed its success can "
            "never run. The audit log records who deleted them, when and why."
        ),
        command=lambda target: _equivalent_management_command(
            "backwave_delete", target, *([f"--number={target.total}"] if target.selection else [])
        ),
        reason_required=True,
        destructive=True,
    ),
)
