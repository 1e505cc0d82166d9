"""The messages that tell a user what an action has done to the selected jobs.

An operation returns an ``ActionAnswer`` for each job, and ``describe_results`` turns those into one
message. The ``mention_*`` functions add the jobs for which there is no answer.

An action can also reach a job's dependents, its parts and its gatherers.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from django.utils.translation import gettext as _
from django.utils.translation import ngettext
from msgspec.structs import replace

from backwave_django import operations
from backwave_django.admin.base.actions import ActionMessage, PluralText, nothing_changed_message
from backwave_django.admin.jobs.selection import MAX_LISTED, JobSelection
from backwave_django.core.actions import (
    OLD_PARTS,
    ActionAnswer,
    ActionResult,
    WorkflowAnswer,
    count_reasons,
)
from backwave_django.monitor.formats import format_number
lazy from backwave_django.monitor.jobs.gatherers import name_gatherers
lazy from backwave_django.operations.parts import GatherersSummary, PartsSummary

_CANCELLED_DEPENDENT_MESSAGES: Final[dict[ActionResult, PluralText]] = {
    ActionResult.DONE: lambda number: ngettext(
        "Cancelled %(count)s dependent job too.", "Cancelled %(count)s dependent jobs too.", number
    ),
    ActionResult.REQUESTED: lambda number: ngettext(
        "%(count)s dependent job is cancelled unless the running job still succeeds.",
        "%(count)s dependent jobs are cancelled unless the running jobs still succeed.",
        number,
    ),
}
_REQUEUED_DEPENDENT_MESSAGES: Final[dict[ActionResult, PluralText]] = {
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
    ActionResult.REFUSED: lambda number: ngettext(
        "%(count)s dependent job stays cancelled, because its workflow was stopped.",
        "%(count)s dependent jobs stay cancelled, because their workflows were stopped.",
        number,
    ),
}
#: The results whose ``detail`` says why the job is unchanged.
_WITH_REASON: Final = frozenset({ActionResult.REFUSED, ActionResult.CONFLICT})
_RESULT_MESSAGES: Final[dict[ActionResult, PluralText]] = {
    ActionResult.REQUESTED: lambda number: ngettext(
        "Asked %(count)s running job to stop.", "Asked %(count)s running jobs to stop.", number
    ),
    ActionResult.GONE: lambda number: ngettext(
        "%(count)s job no longer exists.", "%(count)s jobs no longer exist.", number
    ),
}


def format_count(text: str, number: int) -> str:
    """Fill in the ``%(count)s`` of a message, in the number format of the user's locale."""
    return text % {"count": format_number(number)}


def describe_reasons(details: Iterable[str]) -> Iterator[str]:
    """Yield a sentence for each reason why jobs are left out, with its number of jobs."""
    for reason, number in count_reasons(details).items():
        text = ngettext(
            "%(count)s job is left out: %(reason)s.",
            "%(count)s jobs are left out. For each: %(reason)s.",
            number,
        )
        yield text % {"count": format_number(number), "reason": reason}


def describe_results(
    action: str,
    success_text: PluralText,
    results: Sequence[ActionAnswer],
    *,
    has_more: bool,
    waiting: int = 0,
) -> ActionMessage:
    """Return the message that counts an action's results.

    ``success_text`` is the sentence about the jobs that were changed. ``has_more`` means that
    further jobs match, which this request has not reached. A trial requeue takes only the first few
    jobs, and ``waiting`` is the number of jobs that follow if those succeed.
    """
    has_changed = any(each.result.changed for result in results for each in (result, *result.parts))
    if len(results) == 1 and results[0].detail and not has_changed:
        return nothing_changed_message(results[0].detail)
    if not results:
        message = nothing_changed_message(_("none of the counted jobs needs this change"))
        more = [_("More jobs match: repeat the action to continue.")] if has_more else []
        return ActionMessage(" ".join([message.text, *more]), changed=False)
    counts = operations.tally(result for result in results if result.result not in _WITH_REASON)
    changed = counts.pop(ActionResult.DONE, 0)
    dependents = operations.tally(operations.dependents_of(results))
    counted_texts = [(success_text, changed)] if changed else []
    counted_texts += [(_RESULT_MESSAGES[result], number) for result, number in counts.items()]
    # Only a cancellation and a requeue reach dependents.
    of_dependents = (
        _CANCELLED_DEPENDENT_MESSAGES if action == "cancel" else _REQUEUED_DEPENDENT_MESSAGES
    )
    counted_texts += [(of_dependents[result], number) for result, number in dependents.items()]
    texts = [format_count(plural(number), number) for plural, number in counted_texts]
    texts += describe_reasons(result.detail for result in results if result.result in _WITH_REASON)
    if waiting:
        text = ngettext(
            "If they succeed, %(count)s more job follows.",
            "If they succeed, %(count)s more jobs follow.",
            waiting,
        )
        texts.append(format_count(text, waiting))
    texts += describe_parts_and_events(results)
    # A rerun leaves the old jobs unchanged, so repeating it would select the same jobs again.
    if has_more and has_changed and not any(result.rerun_as for result in results):
        texts.append(_("More jobs match: repeat the action to continue."))
    elif has_more:
        texts.append(_("More jobs match: narrow the filters to reach them."))
    # After the rerun of a single job, the admin shows the new job next.
    new_job = results[0].rerun_as if len(results) == 1 else None
    return ActionMessage(" ".join(texts), changed=has_changed, key=str(new_job or ""))


def _describe_gatherers(gatherers: GatherersSummary) -> Iterator[str]:
    """Yield sentences about the gatherers that had failed because the requeued parts did."""
    if number := len(gatherers.requeued):
        text = ngettext(
            "Requeued %(count)s job that died of these parts.",
            "Requeued %(count)s jobs that died of these parts.",
            number,
        )
        yield format_count(text, number)
    if left := gatherers.left:
        text = ngettext(
            "%(count)s job died of these parts, and needs a requeue of its own: %(names)s.",
            "%(count)s jobs died of these parts, and need a requeue of their own: %(names)s.",
            len(left),
        )
        yield text % {"count": format_number(len(left)), "names": name_gatherers(left)}


def mention_skipped_jobs(
    message: ActionMessage,
    action: str,
    target: JobSelection,
    results: Sequence[ActionAnswer],
    *,
    waiting: int,
    is_out_of_time: bool,
) -> ActionMessage:
    """Add to a result the selected jobs that never reached the operation, with the reason.

    Nothing records why a job was skipped, so the reason is the one that is typical of ``action``.
    The ``waiting`` jobs of a trial requeue do not count, because the message already has them.
    """
    answered = {each.job_id for job in results for each in (job, *job.dependents, *job.parts)}
    number = len(set(target.job_ids) - answered) - waiting
    if number <= 0 or not results:
        return message
    reasons = {
        "move": _("it already has this queue and priority"),
        "run_now": _("it is already due, sleeps or waits for an event"),
        "rerun": _("it is a part of another selected job"),
    }
    reason = reasons.get(action, _("it has changed meanwhile, or follows only a successful trial"))
    if is_out_of_time:
        reason = _("the time for one request ran out, or it needs no change")
    return replace(message, text=" ".join([message.text, *describe_reasons([reason] * number)]))


def mention_dropped_jobs(message: ActionMessage, target: JobSelection) -> ActionMessage:
    """Add to a result how many jobs were deleted or stopped matching since the confirmation."""
    if not (number := target.dropped_count):
        return message
    text = ngettext(
        "%(count)s counted job no longer matches the filters, or has changed its state.",
        "%(count)s counted jobs no longer match the filters, or have changed their state.",
        number,
    )
    if target.selection is None:  # The jobs were chosen by ID, so they can only have been deleted.
        text = _RESULT_MESSAGES[ActionResult.GONE](number)
    return replace(message, text=f"{message.text} {format_count(text, number)}")


def describe_parts_and_events(results: Sequence[ActionAnswer | WorkflowAnswer]) -> Iterator[str]:
    """Yield sentences about the parts that an action included or left, and the events it kept."""
    parts = PartsSummary()
    for result in results:
        parts.add(result)
    if changed := sum(number for result, number in parts.counts.items() if result.changed):
        text = ngettext(
            "The action included %(count)s part.", "The action included %(count)s parts.", changed
        )
        yield format_count(text, changed)
    # These are the parts that the action did not include, and those that it could not change.
    if left := len(parts.left) + parts.counts.total() - changed:
        text = ngettext("%(count)s part was left out.", "%(count)s parts were left out.", left)
        yield format_count(text, left)
    yield from _describe_gatherers(parts.gatherers)
    if any(OLD_PARTS in result.detail for result in results):
        yield _("New parts will be gathered, while the earlier parts are unfinished.")
    if events := sorted({name for result in results for name in result.kept_events}):
        yield _("Events that were kept: %(names)s.") % {"names": ", ".join(events[:MAX_LISTED])}
