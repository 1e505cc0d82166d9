"""Warns of a replay that sends mail again, or gathers other calls than its first attempt did."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from copy import copy
from enum import Enum
from functools import partial
from typing import Final
from unittest import mock
from uuid import UUID

from django.core.mail import EmailMessage
from django.core.mail.backends.locmem import EmailBackend
from django.db.models import Model

from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.jobs.enqueue.signatures import Signature
from backwave_django.jobs.payload.typed.classes import is_typed_class
from backwave_django.jobs.runtime.context import note_effect
from backwave_django.jobs.runtime.durable.parts import (
    find_max_length,
    find_source_iterators,
    get_first_loop_source,
)
from backwave_django.jobs.runtime.durable.waits import (
    CHANGED_CALLS_WARNING,
    REPEATED_EFFECT_WARNING,
    wait_listeners,
)
from backwave_django.logs import warn_of_mistake
from backwave_django.testing.commit_hooks import OnCommitEmulator

_SENT_MAIL: Final = "sent mail"
#: The arguments have not been validated yet, so they may contain themselves.
_MAX_DEPTH: Final = 6
_REPEATABLE_SOURCES: Final = (list, tuple, type(iter([0])), type(iter(())))


class ReplayWatcher:
    """Compares the attempts of a harness's jobs."""

    def __init__(self, hooks: OnCommitEmulator) -> None:
        self._hooks = hooks
        self._first_calls: dict[tuple[UUID, str], object] = {}

    @contextmanager
    def watch(self, job: LeasedJob) -> Iterator[None]:
        """Watch the attempt that runs inside the block."""
        listener = partial(self._check_wait, job)
        wait_listeners.append(listener)
        try:
            with _watch_mail(partial(note_effect, _SENT_MAIL)):
                yield
        finally:
            wait_listeners.remove(listener)

    def _check_wait(self, job: LeasedJob, name: str, calls: object, *, is_replay: bool) -> None:
        summary = _peek_at_sources(calls) if isinstance(calls, Iterator) else _extract_ids(calls)
        if not is_replay:
            self._first_calls[job.job_id, name] = summary
            return
        if self._first_calls.get((job.job_id, name), summary) != summary:
            warn_of_mistake(CHANGED_CALLS_WARNING, job.wire_name, name)
        # In a TestCase, the callbacks from before this wait run only after the attempt.
        warn = partial(warn_of_mistake, REPEATED_EFFECT_WARNING, job.wire_name, _SENT_MAIL, name)
        self._hooks.wrap_pending_outside_steps(partial(_watch_mail, warn))


def _peek_at_sources(calls: Iterator[object]) -> object:
    """Describe the lists and querysets that an iterator reads, without advancing it."""
    iterators = find_source_iterators(calls).values()
    sources = (*iterators, *map(get_first_loop_source, iterators))
    rows = [list(copy(each)) for each in sources if isinstance(each, _REPEATABLE_SOURCES)]
    return find_max_length(calls), _extract_ids(rows)


def _extract_ids(value: object, depth: int = _MAX_DEPTH) -> object:
    """Copy the parts of a value that can identify a row. Times and floats may come from a clock."""
    if isinstance(value, str | int | UUID | Enum):
        return value
    cls: type = type(value)
    if isinstance(value, Signature):
        value = value.wire_name, value.args, value.kwargs
    elif isinstance(value, Model):
        value = [value.pk]
    elif is_typed_class(cls):
        value = getattr(value, "__dict__", None)
    if depth and isinstance(value, Mapping):
        return {key: _extract_ids(item, depth - 1) for key, item in value.items()}
    if depth and isinstance(value, list | tuple):
        return [_extract_ids(item, depth - 1) for item in value]
    return None


def _watch_mail(on_mail: Callable[[], None]) -> AbstractContextManager[object]:
    """Return a context manager in which each mail to the test's outbox calls ``on_mail``."""
    send_messages = EmailBackend.send_messages

    def note_and_send(self: EmailBackend, messages: Sequence[EmailMessage]) -> int:
        if messages:
            on_mail()
        return send_messages(self, messages)

    return mock.patch.object(EmailBackend, "send_messages", note_and_send)
