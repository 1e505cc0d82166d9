"""The IDs that people pass to commands, which may be of any kind that we show or return."""

from collections.abc import Iterable, Iterator
from typing import Final
from uuid import UUID

from django.core.management.base import BaseCommand, CommandError

from backwave_django.core.errors import InvalidOption
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.ids import parse_id
from backwave_django.monitor.jobs.identify import Identified, IdKind, identify
from backwave_django.monitor.jobs.short_ids import find_jobs_by_short_id

_DESCRIPTIONS: Final = {
    IdKind.JOB: "a job. Pass it without --workflow.",
    IdKind.CELERY_TASK: "a Celery task. Pass it without --workflow.",
    IdKind.CELERY_RESULT: "a Celery task that has no job, only a stored result.",
    IdKind.CELERY_GROUP: "a Celery group. Pass the IDs of its tasks.",
    IdKind.WORKFLOW: "a workflow. To act on its jobs, pass --workflow {id}.",
    IdKind.PUMP: "a pump. To see the pumps, run backwave_status.",
}
_UNPUBLISHED_TASK_NOTE: Final = (
    "In Celery, a later task of a chain or chord has no job until its turn comes, and a group has "
    "none of its own."
)


def resolve_job_ids(command: BaseCommand, action: str, texts: Iterable[object]) -> Iterator[UUID]:
    """Yield the jobs that ``action`` applies to for these IDs, including IDs that are not stored.

    Raises ``CommandError`` for a malformed ID, and for one that names neither a job nor a task.
    """
    for text in map(_expand_short_id, map(str, texts)):
        found = identify(text)
        if found.kind is IdKind.UNKNOWN:
            job_id = _parse_job_id(text)
            if registry.source is not None:
                command.stderr.write(_UNPUBLISHED_TASK_NOTE)
            yield job_id
        elif not found.job_ids:
            raise _other_kind_error(text, found)
        # A Celery task may have several jobs, as after a retry. A deletion takes all of them, a
        # cancellation the unfinished ones, and any other action the last.
        elif action == "delete":
            yield from found.job_ids
        elif action == "cancel" and found.unfinished_job_ids:
            yield from found.unfinished_job_ids
        else:
            yield found.job_ids[-1]


def check_workflow_id(text: str) -> None:
    """Raise ``CommandError`` if ``text`` is the ID of something other than a workflow."""
    found = identify(text)
    if found.kind not in {IdKind.WORKFLOW, IdKind.UNKNOWN}:
        raise _other_kind_error(text, found)


def _expand_short_id(text: str) -> str:
    """Return the whole ID for one that the admin has shortened, and any other string unchanged."""
    job_ids = find_jobs_by_short_id(text)
    if job_ids is None:
        return text
    if not job_ids:
        raise CommandError(f"No job has the short ID {text}.")
    if len(job_ids) > 1:
        listed = ", ".join(map(str, job_ids))
        raise CommandError(f"{text} is the short ID of several jobs. Pass a whole ID: {listed}.")
    return str(job_ids[0])


def _other_kind_error(text: str, found: Identified) -> CommandError:
    return CommandError(f"{text} is the ID of {_DESCRIPTIONS[found.kind].format(id=text)}")


def _parse_job_id(text: str) -> UUID:
    try:
        return parse_id(text, option="job")
    except InvalidOption as error:
        raise CommandError(f"{text!r} is not a job ID: {error.hint}") from None
