"""The jobs and workflows that this process has been told did not succeed.

Reading the missing output of a failed job gives a warning, because the program has probably
overlooked the failure. This memory keeps that warning from programs that know of it.
"""

from collections import OrderedDict
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final
from uuid import UUID

from backwave_django.core.lifecycle.states import REQUEUEABLE_STATES, JobState

_known_failures: Final[OrderedDict[UUID, None]] = OrderedDict()
_MAX_KNOWN_FAILURES: Final = 50_000
_notes_failures: Final = ContextVar("backwave_notes_failures", default=True)


def note_failures(ids: Iterable[UUID]) -> None:
    """Note that the program knows that these jobs or workflows may not have succeeded.

    It is then no mistake to read their missing output. A program can learn of a failure from any
    handle, a search, an action or an event. Only the latest are kept, so a very old one may warn.
    """
    if not _notes_failures.get():
        return
    for each in ids:
        _known_failures[each] = None
        if len(_known_failures) > _MAX_KNOWN_FAILURES:
            _known_failures.popitem(last=False)


@contextmanager
def without_noting_failures() -> Iterator[None]:
    """Note no failures inside the block.

    Backwave uses this when it reads a handle's public property for its own purposes, which tells
    the program nothing. It goes through that property because a project may override it.
    """
    token = _notes_failures.set(False)
    try:
        yield
    finally:
        _notes_failures.reset(token)


def note_state(job_id: UUID, state: JobState | None) -> None:
    """Note that the program has been told a job's state."""
    if state in REQUEUEABLE_STATES:
        note_failures([job_id])


def is_known_failure(job_or_workflow_id: UUID | None) -> bool:
    """Return whether the program has been told that a job or a workflow has not succeeded."""
    return job_or_workflow_id in _known_failures
