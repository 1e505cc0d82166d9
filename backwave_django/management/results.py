"""Running an action on jobs from a command, and printing its results.

An operation yields an ``ActionAnswer`` for each job, whose ``detail`` is a warning or the reason
for a refusal. An answer also covers the job's dependents, parts and gatherers.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final
from uuid import UUID

from django.core.management.base import BaseCommand, CommandError

from backwave_django import operations
from backwave_django.core import bounds
from backwave_django.core.actions import (
    DISMISSED,
    MAY_BE_DONE,
    OLD_PARTS,
    OUTDATED,
    OVERLAPS,
    OWNER_CLOSED,
    ActionAnswer,
    ActionResult,
    count_reasons,
    list_warnings,
)
from backwave_django.core.lifecycle.workflow_seals import WORKFLOW_CANCELLED, WORKFLOW_RESTARTED
from backwave_django.management.progress import InterruptibleProgress
from backwave_django.monitor.jobs.gatherers import name_gatherers
from backwave_django.monitor.remedies import read_hanging_job_advice
from backwave_django.operations.parts import GatherersSummary, PartsSummary

_SUCCESS_MESSAGE_BY_ACTION: Final = {
    "requeue": "Requeued {}.",
    "rerun": "Enqueued {} again.",
    "dismiss": "Dismissed {}.",
    "run_now": "Made {} due now.",
    "cancel": "Cancelled {}.",
    "delete": "Deleted {}.",
}
#: The three actions that make a job run. Each takes jobs in different states, so if one refuses a
#: job, the command prints the advice for the action that would take it.
ADVICE_BY_RUN_ACTION: Final = {
    "run_now": "To run a delayed or retrying job now, use backwave_run_now.",
    "requeue": "To run a job again that has ended without success, use backwave_requeue.",
    "rerun": "To run a succeeded job again, use backwave_rerun.",
}
KEY_SUCCEEDED_MESSAGE: Final = (
    "Left out: {} whose unique key has succeeded since. See --repeat-succeeded."
)
#: The summary lines of a requeue, by the ``detail`` of the results that they count.
REQUEUE_MESSAGE_BY_DETAIL: Final = {
    OUTDATED: "Left out: {} whose unique key has a failed job with newer arguments.",
    DISMISSED: "Left out: {} that an operator has dismissed. See --include-dismissed.",
    OWNER_CLOSED: "Left out: {} whose owner is closed. Reopen the owner first.",
    WORKFLOW_CANCELLED: "Left out: {} whose workflow was cancelled. Retry the workflow instead.",
    WORKFLOW_RESTARTED: "Left out: {} whose workflow was restarted.",
    OLD_PARTS: "Warning: {} will gather new parts, while the earlier parts are unfinished.",
    MAY_BE_DONE: "Warning: this includes {} with at_most_once, whose work may already be done.",
    OVERLAPS: (
        "Warning: {} may run at the same time as other jobs of a schedule with no_overlap. To "
        "avoid this, requeue such jobs one by one, while their schedule is idle."
    ),
}
_MESSAGE_BY_RESULT: Final = {
    ActionResult.REQUESTED: "Asked {} to stop.",
    ActionResult.REFUSED: "Could not change {}.",
    ActionResult.CONFLICT: "Skipped {} because of a unique key.",
    ActionResult.GONE: "Did not find {}.",
}


def format_job_count(number: int, noun: str = "job") -> str:
    """Return ``1 job`` or ``2,000 jobs``."""
    return f"{number:,} {noun}{'' if number == 1 else 's'}"


def run_action_and_print_results(
    command: BaseCommand,
    action: str,
    ids: Iterable[UUID],
    *,
    reports_parts: bool = True,
    **options: Any,
) -> Counter[ActionResult]:
    """Run an action on jobs, print the results even if it is interrupted, and count them.

    ``options`` go to ``operations.on_jobs``. If they include ``chosen``, the conditions that have
    selected the jobs, only totals are printed. Otherwise, each job gets a line. Summaries follow:
    of the dependents, of the warnings and refusals, and with ``reports_parts``, of the parts.

    The returned counts include the parts, but not the dependents.
    """
    counts: Counter[ActionResult] = Counter()
    # This counts the warnings about changed jobs, and the reasons for leaving the others out.
    details: Counter[str] = Counter()
    dependents: dict[UUID, ActionAnswer] = {}
    has_line_per_job = "chosen" not in options
    lines = []
    # These are the jobs that were left out because their unique key has succeeded since. Unlike
    # ``details``, this includes dependents, which several answers may name.
    already_succeeded = set[UUID]()
    parts = PartsSummary()
    advice = dict[str, None]()  # The keys serve as an ordered set.
    with InterruptibleProgress(command) as work:
        try:
            for answer in operations.on_jobs(action, work.until_interrupted(ids), **options):
                counts[answer.result] += 1
                parts.add(answer)
                advice |= dict.fromkeys(_iter_advice(action, answer))
                already_succeeded |= operations.left_out([answer])
                # A job with a result of its own is not also counted as a dependent job.
                dependents.pop(answer.job_id, None)
                dependents |= {item.job_id: item for item in answer.dependents}
                if has_line_per_job:
                    lines.append(
                        _format_result_message(
                            action, answer.result, f"job {answer.job_id}", answer
                        )
                    )
                details.update(_iter_unlisted_details(answer, has_own_line=has_line_per_job))
                if counts.total() % bounds.MAX_BATCH == 0:
                    work.show_progress(f"{format_job_count(counts.total())} so far")
        finally:
            work.show_progress("")
            # If no job has a line of its own, print a total for each result.
            lines = lines or [
                _format_result_message(action, result, format_job_count(count))
                for result, count in counts.items()
            ]
            lines += _iter_dependent_lines(action, dependents.values())
            lines += _iter_detail_lines(details, already_succeeded=len(already_succeeded))
            lines += _iter_part_lines(action, parts, options) if reports_parts else ()
            _print_lines(command, results=lines, advice=advice)
    return counts + parts.counts


def _iter_detail_lines(details: Counter[str], *, already_succeeded: int) -> Iterator[str]:
    """Yield a line for each warning and each reason for a refusal, with its number of jobs.

    The warnings of a requeue are a fixed set with messages of their own. Any other detail is the
    reason for a refusal, and is quoted.
    """
    if already_succeeded:
        yield KEY_SUCCEEDED_MESSAGE.format(format_job_count(already_succeeded))
    for detail, message in REQUEUE_MESSAGE_BY_DETAIL.items():
        if details[detail]:
            yield message.format(format_job_count(details[detail]))
    refusals = (detail for detail in details.elements() if not list_warnings(detail))
    for reason, number in count_reasons(refusals).items():
        yield f"Left out: {format_job_count(number)}. Reason: {reason}."


def _print_lines(command: BaseCommand, *, results: Iterable[str], advice: Iterable[str]) -> None:
    for line in results:
        command.stdout.write(line)
    for line in advice:
        command.stderr.write(line)


def _iter_unlisted_details(answer: ActionAnswer, *, has_own_line: bool) -> Iterator[str]:
    """Yield the warnings and refusals that the summary must count, because no line shows them.

    A job's own line shows its detail, but its parts never have lines of their own.
    """
    unlisted = answer.parts if has_own_line else (answer, *answer.parts)
    for each in unlisted:
        if warnings := list_warnings(each.detail):
            yield from warnings
        elif each.detail and not each.result.changed:
            yield each.detail


def _iter_advice(action: str, answer: ActionAnswer) -> Iterator[str]:
    """Yield what the operator should know or do next."""
    if answer.result is ActionResult.REQUESTED:
        yield "To see where a job is still running, use backwave_why."
        if hanging_advice := read_hanging_job_advice(answer.job_id):
            yield hanging_advice
    if action in ADVICE_BY_RUN_ACTION and answer.result is ActionResult.REFUSED:
        for other_action, advice in ADVICE_BY_RUN_ACTION.items():
            if other_action != action and answer.state in operations.STATES[other_action]:
                yield advice
    for name in answer.kept_events:
        yield f"Kept the event {name!r}, so its wait ends immediately. See --drop-events."


def _iter_dependent_lines(action: str, dependents: Iterable[ActionAnswer]) -> Iterator[str]:
    for result, number in operations.tally(dependents).items():
        jobs = format_job_count(number, "dependent job")
        # The job that they wait for was only asked to stop, so their fate is still open.
        if result is ActionResult.REQUESTED:
            yield f"This cancels {jobs} too, unless the running job still succeeds."
        else:
            yield _format_result_message(action, result, jobs)


def _iter_part_lines(action: str, parts: PartsSummary, options: Mapping[str, Any]) -> Iterator[str]:
    """Yield what happened to the parts and gatherers, and how to include those left out."""
    for result, number in parts.counts.items():
        yield _format_result_message(action, result, format_job_count(number, "part"))
    if parts.left:
        yield f"Left out: {format_job_count(len(parts.left), 'part')}. See --with-parts."
    yield from _iter_gatherer_lines(parts.gatherers, is_asked=options.get("with_gatherers", False))
    if action != "delete":
        return
    for workflow in parts.find_workflows_left():
        yield f"To delete the parts now: backwave_delete --workflow {workflow} --include-waiting"


def _iter_gatherer_lines(gatherers: GatherersSummary, *, is_asked: bool) -> Iterator[str]:
    """Yield what a requeue of parts did to their gatherers.

    ``is_asked`` means that the operator has already passed ``--with-gatherers``.
    """
    if gatherers.requeued:
        yield f"Requeued {format_job_count(len(gatherers.requeued))} that died of these parts."
    if left := gatherers.left:
        jobs = format_job_count(len(left))
        yield f"Left out: {jobs} that died of these parts: {name_gatherers(left)}."
        if is_asked:
            yield "To requeue those with their other failed parts, select them with --with-parts."
        else:
            yield "Select those with --error PartFailed. Next time, pass --with-gatherers."


def raise_unless_all_changed(counts: Counter[ActionResult]) -> None:
    """Raise ``CommandError`` if an action found no jobs, or left any job unchanged."""
    unchanged = sum(number for result, number in counts.items() if not result.changed)
    if unchanged:
        verb = "was" if unchanged == 1 else "were"
        raise CommandError(
            f"{unchanged:,} of {format_job_count(counts.total())} {verb} not changed."
        )
    if not counts:
        raise CommandError("No job matches.")


def _format_result_message(
    action: str, result: ActionResult, jobs_label: str, answer: ActionAnswer | None = None
) -> str:
    """Return the sentence for one result, such as ``Cancelled 3 jobs.``

    For a single job, ``answer`` adds the ID of its rerun, or else its ``detail``. If the job was
    changed, the detail is added only if it has a warning.
    """
    message = _MESSAGE_BY_RESULT.get(result, _SUCCESS_MESSAGE_BY_ACTION[action]).format(jobs_label)
    if answer is not None and answer.rerun_as:
        return f"{message.removesuffix('.')}, as job {answer.rerun_as}."
    if answer is None or not answer.detail:
        return message
    if result.changed and not list_warnings(answer.detail):
        return message
    return f"{message.removesuffix('.')}: {answer.detail}."
