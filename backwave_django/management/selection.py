"""What the commands that act on selected jobs, such as ``backwave_requeue``, have in common.

Each passes its action's name to ``run_action_on_selected_jobs``. The user selects the jobs either
by ID, or by conditions such as ``--queue mail``. With conditions, ``--dry-run`` only lists the
jobs, and a deletion or a rerun needs ``--number`` as a confirmation. ``options`` are the command's
parsed arguments, and ``action_options`` are passed on to the operation.
"""

from argparse import Action, ArgumentError, ArgumentParser, Namespace
from collections.abc import Iterable
from dataclasses import replace
from itertools import chain, islice
from typing import Any, Final
from uuid import UUID

from django.core.management.base import BaseCommand, CommandError

from backwave_django import monitor, operations
from backwave_django.core.actions import DISMISSED, MAY_BE_DONE, OUTDATED, OVERLAPS, OWNER_CLOSED
from backwave_django.core.celery_names import readable_job_name
from backwave_django.core.errors import InvalidOption
from backwave_django.core.lifecycle.states import CANCELLABLE_STATES, TERMINAL_JOB_STATES, JobState
from backwave_django.management import results
from backwave_django.management.base import actor_from_options, add_actor_arguments, assume_utc
from backwave_django.management.ids import check_workflow_id, resolve_job_ids
from backwave_django.management.results import (
    format_job_count,
    raise_unless_all_changed,
    run_action_and_print_results,
)
from backwave_django.monitor.jobs.gatherers import find_gatherers, name_gatherers
from backwave_django.operations.arguments import (
    filter_current_tenant_jobs,
    find_started_at_most_once,
    put_lines_in_order,
)
from backwave_django.operations.cancellations import count_waiting_dependents
from backwave_django.operations.closed_owners import STARTING_ACTIONS, find_jobs_of_closed_owners
from backwave_django.operations.requeues import find_dismissed
from backwave_django.operations.reruns import plan_rerun
from backwave_django.store.dismissals import IS_DISMISSED

#: The maximum number of jobs that a dry run lists.
MAX_LISTED_ITEMS: Final = 20
_FLAG_BY_CONDITION: Final = {name: f"--{name.replace('_', '-')}" for name in monitor.FILTERS}


class _StoreOnceAction(Action):
    """An argparse action that rejects a repeated option.

    By default, argparse would silently keep the last value.
    """

    def __call__(
        self, _parser: ArgumentParser, namespace: Namespace, values: Any, _option: Any = None
    ) -> None:
        if getattr(namespace, self.dest) not in {None, values}:
            raise ArgumentError(self, "was given twice: pass each condition once")
        setattr(namespace, self.dest, values)


def add_job_selection_arguments(parser: ArgumentParser) -> None:
    """Add the options that select jobs, and those for the actor and the reason."""
    parser.add_argument(
        "job", nargs="*", metavar="JOB_ID", help="The ID of a job, or of a Celery or Django task."
    )
    group = parser.add_argument_group(
        "conditions", "Act on all jobs that match all of these conditions."
    )
    for name, option in _FLAG_BY_CONDITION.items():
        group.add_argument(option, action=_StoreOnceAction, help=monitor.FILTERS[name].help)
    group.add_argument(
        "--dry-run", action="store_true", help="Print which jobs match, and change nothing."
    )
    add_actor_arguments(parser)


def run_action_on_selected_jobs(
    command: BaseCommand, action: str, options: dict[str, Any], **action_options: Any
) -> None:
    """Run ``action`` on the jobs that a command's ``options`` select, and print the results.

    ``action_options`` go to the operation. Raises ``CommandError`` if any job is unchanged.
    """
    raw_conditions = {
        name: options[name] for name in _FLAG_BY_CONDITION if options[name] is not None
    }
    # Either IDs or conditions are needed, but not both, and ``--dry-run`` needs conditions.
    if bool(raw_conditions) == bool(options["job"]) or (options["job"] and options["dry_run"]):
        raise CommandError(
            f"choose jobs either by ID or by {', '.join(_FLAG_BY_CONDITION.values())}"
        )
    action_options["actor"] = actor_from_options(options)
    action_options["with_parts"] = options.get("with_parts", False)
    if not options["job"]:
        _run_action_on_matching_jobs(command, action, raw_conditions, options, action_options)
        return
    ids = list(dict.fromkeys(resolve_job_ids(command, action, options["job"])))
    if action == "rerun":
        ids = _plan_and_describe_rerun(command, ids, options)
    elif action == "requeue":
        ids = list(put_lines_in_order(ids))
    now = monitor.database_clock()
    counts = run_action_and_print_results(command, action, ids, now=now, **action_options)
    if action == "run_now":
        _print_blocking_reasons(command, filter_current_tenant_jobs(ids[:MAX_LISTED_ITEMS]))
    raise_unless_all_changed(counts)


def _run_action_on_matching_jobs(
    command: BaseCommand,
    action: str,
    raw_conditions: dict[str, str],
    options: dict[str, Any],
    action_options: dict[str, Any],
) -> None:
    """Run ``action`` on the jobs that match conditions, or only list them in a dry run.

    Some actions have further steps:

    - ``rerun`` leaves the choice of jobs to its plan, and needs ``--number`` to confirm it.
    - ``delete`` needs ``--number`` too, and may first cancel waiting jobs, which then match too.
    - ``requeue`` takes the jobs of a line in their original order.
    - ``run_now`` says afterwards what still keeps the first jobs from starting.
    """
    conditions, selection = _select_jobs_by_conditions(command, action, raw_conditions, options)
    if action == "delete":
        _print_matching_schedules(command, conditions)
    if action == "requeue" and conditions.state is JobState.SUCCEEDED:
        raise CommandError(results.ADVICE_BY_RUN_ACTION["rerun"])
    rerun_ids: list[UUID] = []
    if action == "rerun":
        rerun_ids = _plan_and_describe_rerun(command, selection.ids(), options)
    if options["dry_run"]:
        notes = _build_requeue_warnings(selection, action_options) if action == "requeue" else []
        notes += _describe_closed_owners(action, selection)
        notes += _describe_parts(action, selection.ids(), options)
        _print_dry_run(command, selection, notes)
        return
    if rerun_ids and len(rerun_ids) != options["number"]:
        raise _confirmation_error(len(rerun_ids))
    if action == "delete":
        conditions = _cancel_before_delete(command, conditions, selection, options)
        selection = monitor.MatchingJobs(
            conditions, states=operations.target_states(action, conditions.state)
        )
    ids = rerun_ids if action == "rerun" else selection.ids()
    # ``run_now`` explains afterwards what still blocks its first jobs. Read their IDs now, because
    # they may no longer match once they are due.
    first_ids = list(islice(selection.ids(), MAX_LISTED_ITEMS)) if action == "run_now" else []
    counts = run_action_and_print_results(
        command,
        action,
        put_lines_in_order(ids) if action == "requeue" else ids,
        chosen=conditions.texts,
        now=conditions.now,
        **action_options,
    )
    _print_skipped_arguments_note(command, selection)
    _print_blocking_reasons(command, first_ids)
    if action == "delete":
        _print_unfinished_job_count(command, conditions)
    elif action in {"requeue", "rerun"} and not counts and _has_scheduled_jobs(conditions):
        # No finished job matches, but scheduled ones do, so the user probably wants ``run_now``.
        command.stderr.write(results.ADVICE_BY_RUN_ACTION["run_now"])
    raise_unless_all_changed(counts)


def _has_scheduled_jobs(conditions: monitor.JobConditions) -> bool:
    return any(monitor.MatchingJobs(conditions, states={JobState.SCHEDULED}).ids())


def _print_blocking_reasons(command: BaseCommand, ids: list[UUID]) -> None:
    if not ids:
        return
    for reason in monitor.blocking_reasons(ids, pauses=True):
        command.stdout.write(f"* {reason}")


def _confirmation_error(count: int) -> CommandError:
    return CommandError(f"Found {format_job_count(count)}. To confirm, pass --number {count}")


def _plan_and_describe_rerun(
    command: BaseCommand, ids: Iterable[UUID], options: dict[str, Any]
) -> list[UUID]:
    """Print what a rerun repeats, with its warnings, and return the jobs that it takes."""
    plan = plan_rerun(ids)
    step = options["from_step"]
    repeated = "all of a job's work" if step is None else f"step {step!r} and all later ones"
    for line in (f"A rerun repeats {repeated}.", *plan.warnings):
        command.stderr.write(line)
    return plan.job_ids


def _describe_parts(action: str, ids: Iterable[UUID], options: dict[str, Any]) -> list[str]:
    """Return a line that says what an action would do about the jobs' parts, if they have any."""
    if "with_parts" not in options or not (parts := operations.find_parts(ids, action=action)):
        return []
    count = format_job_count(len(parts), "part")
    if options["with_parts"]:
        # The verb is the first word of the action's name: "run" for ``run_now``.
        return [f"This would also {action.partition('_')[0]} {count}."]
    return [f"This would leave out {count}. To include parts, pass --with-parts."]


def _select_jobs_by_conditions(
    command: BaseCommand, action: str, raw_conditions: dict[str, str], options: dict[str, Any]
) -> tuple[monitor.JobConditions, monitor.MatchingJobs]:
    """Return the conditions and the jobs that match, and print notes about those left out."""
    if "workflow" in raw_conditions:
        check_workflow_id(str(raw_conditions["workflow"]))
    if options.get("include_dismissed"):  # A fingerprint alone would not match those jobs.
        raw_conditions = {"dismissed": "any", **raw_conditions}
    try:
        conditions = _parse_job_conditions(command, raw_conditions)
        states = operations.target_states(action, conditions.state)
        # A real deletion cancels the waiting jobs first, so a dry run must list them too.
        if options["dry_run"] and options.get("include_waiting"):
            states |= CANCELLABLE_STATES
        without = IS_DISMISSED if action == "dismiss" else None
        selection = monitor.MatchingJobs(conditions, states=states, without=without)
    except InvalidOption as error:
        raise CommandError(
            f"{_FLAG_BY_CONDITION[error.option]}={error.value}: {error.hint}"
        ) from None
    if raw_conditions.get("timing") not in {None, "paused"} and monitor.paused_types(
        clock=conditions.now
    ):
        command.stderr.write(
            "The jobs that a paused job type holds back count as delayed or retrying, not as due. "
            "To select only those, pass --timing paused."
        )
    if selection.tenant_note:
        command.stderr.write(selection.tenant_note)
    if note := selection.describe_unselected_names():
        command.stderr.write(note)
    return conditions, selection


def _build_requeue_warnings(
    selection: monitor.MatchingJobs, action_options: dict[str, Any]
) -> list[str]:
    """Return the lines about the jobs that a requeue would skip or warn about."""
    ids = list(selection.ids())
    parts = operations.find_parts(ids, action="requeue") if action_options["with_parts"] else []
    repeats = set() if action_options["repeat_succeeded"] else operations.find_repeats(ids)
    dismissed = set() if action_options["include_dismissed"] else find_dismissed(ids + parts)
    jobs_by_template = {
        results.REQUEUE_MESSAGE_BY_DETAIL[DISMISSED]: dismissed,
        results.REQUEUE_MESSAGE_BY_DETAIL[MAY_BE_DONE]: find_started_at_most_once(ids + parts),
        results.KEY_SUCCEEDED_MESSAGE: repeats,
        results.REQUEUE_MESSAGE_BY_DETAIL[OUTDATED]: operations.find_outdated(ids),
        results.REQUEUE_MESSAGE_BY_DETAIL[OVERLAPS]: operations.find_overlaps(ids),
    }
    lines = [
        template.format(format_job_count(len(jobs)))
        for template, jobs in jobs_by_template.items()
        if jobs
    ]
    if gatherers := find_gatherers(ids):
        count = format_job_count(len(gatherers))
        jobs = f"{count} that died of these parts: {name_gatherers(gatherers)}"
        if action_options["with_gatherers"]:
            lines.append(f"This would also requeue {jobs}.")
        else:
            lines.append(f"This would leave out {jobs}. See --with-gatherers.")
    return lines


def _describe_closed_owners(action: str, selection: monitor.MatchingJobs) -> list[str]:
    """Return a line about the jobs that an action would skip, because their owners are closed."""
    if action not in STARTING_ACTIONS:
        return []
    number = len(find_jobs_of_closed_owners(selection.ids()))
    template = results.REQUEUE_MESSAGE_BY_DETAIL[OWNER_CLOSED]
    return [template.format(format_job_count(number))] if number else []


def _print_dry_run(command: BaseCommand, selection: monitor.MatchingJobs, notes: list[str]) -> None:
    for job_id, job in selection.count_jobs(count=MAX_LISTED_ITEMS).items():
        command.stdout.write(f"{job_id} {readable_job_name(job.wire_name)} {job.state}")
    for note in notes:
        command.stdout.write(note)
    command.stdout.write(
        f"Found {format_job_count(_count_selected_jobs(selection))}. Nothing was changed."
    )
    _print_skipped_arguments_note(command, selection)


def _parse_job_conditions(
    command: BaseCommand, raw_conditions: dict[str, str]
) -> monitor.JobConditions:
    conditions = monitor.JobConditions(raw_conditions, monitor.database_clock())
    for name in ("since", "until"):
        if parsed_time := monitor.parse_user_datetime(raw_conditions.get(name, ""), option=name):
            assume_utc(command, _FLAG_BY_CONDITION[name], parsed_time)
    return conditions


def _count_selected_jobs(selection: monitor.MatchingJobs) -> int:
    return sum(1 for _id in selection.ids())


def _cancel_before_delete(
    command: BaseCommand,
    conditions: monitor.JobConditions,
    ended_jobs: monitor.MatchingJobs,
    options: dict[str, Any],
) -> monitor.JobConditions:
    """Check ``--number``, and cancel waiting jobs if ``--include-waiting`` is set.

    Returns the conditions that select the jobs to delete.
    """
    states = CANCELLABLE_STATES if options["include_waiting"] else frozenset[JobState]()
    waiting_jobs = monitor.MatchingJobs(conditions, states=states)
    waiting_ids = set(waiting_jobs.ids())
    if dependents := count_waiting_dependents(waiting_ids):
        others = format_job_count(dependents, "dependent job")
        command.stderr.write(f"Warning: cancelling the waiting jobs also cancels {others}.")
    # Nothing is changed unless ``--number`` confirms the count.
    if (count := _count_selected_jobs(ended_jobs) + len(waiting_ids)) != options["number"]:
        _print_skipped_arguments_note(command, ended_jobs, waiting_jobs)
        for note in _describe_parts("delete", chain(ended_jobs.ids(), waiting_jobs.ids()), options):
            command.stderr.write(note)
        raise _confirmation_error(count)
    if not options["include_waiting"]:
        return conditions
    # The audit log does not get the conditions: they may name a customer whose data is deleted.
    actor = actor_from_options(options)
    run_action_and_print_results(
        command,
        "cancel",
        waiting_jobs.ids(),
        chosen={},
        reports_parts=False,
        actor=actor,
        now=conditions.now,
    )
    return replace(conditions, now=monitor.database_clock())


def _print_matching_schedules(command: BaseCommand, conditions: monitor.JobConditions) -> None:
    names = monitor.find_matching_schedules(conditions)
    for name in names[:MAX_LISTED_ITEMS]:
        command.stderr.write(f"Schedule {name!r} also matches, and is kept. Delete it separately.")
    if len(names) > MAX_LISTED_ITEMS:
        command.stderr.write(f"In total, {len(names):,} schedules match.")


def _print_skipped_arguments_note(command: BaseCommand, *selections: monitor.MatchingJobs) -> None:
    if note := monitor.describe_skipped_masked_arguments(
        {name for selection in selections for name in selection.skipped_masked_arguments}
    ):
        command.stderr.write(note)


def _print_unfinished_job_count(command: BaseCommand, conditions: monitor.JobConditions) -> None:
    if count := _count_selected_jobs(
        monitor.MatchingJobs(conditions, states=frozenset(JobState) - TERMINAL_JOB_STATES)
    ):
        formatted_count = format_job_count(count, "unfinished job")
        command.stdout.write(
            f"Left {formatted_count} alone. Cancel such jobs, then repeat the command."
        )
