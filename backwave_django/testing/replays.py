"""Warns of a replay that sends mail again, or gathers other calls than its first attempt did."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from copy import copy
from enum import Enum
from functools import partial
from inspect import getattr_static, getgeneratorlocals, isgenerator
from operator import length_hint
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
from backwave_django.jobs.runtime.durable.parts import find_source_iterators
from backwave_django.jobs.runtime.durable.waits import (
    CHANGED_CALLS_WARNING,
    REPEATED_EFFECT_WARNING,
    wait_listeners,
)
from backwave_django.logs import warn_of_mistake
from backwave_django.testing.commit_hooks import OnCommitEmulator

#: The arguments have not been validated yet, so they may contain themselves.
_MAX_DEPTH: Final = 6
#: Lists, tuples and their iterators. A copy of one can be read without using up the original.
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
            with _watch_mail():
                yield
        finally:
            wait_listeners.remove(listener)

    def _check_wait(
        self, job: LeasedJob, name: str, calls: object, *, effects: set[str], is_replay: bool
    ) -> None:
        summary = _summarize_calls(calls)
        if not is_replay:
            self._first_calls[job.job_id, name] = summary
            return
        if self._first_calls.get((job.job_id, name), summary) != summary:
            warn_of_mistake(CHANGED_CALLS_WARNING, job.wire_name, name)
        # The wait itself warns of the effects so far, such as mail that the job has sent directly.
        # But in a TestCase, the ``on_commit`` callbacks that the job has registered before this
        # wait run only after the attempt. So each of those callbacks gets a check of its own.
        self._hooks.wrap_pending_outside_steps(partial(_warn_of_effects, job, name, effects))


@contextmanager
def _warn_of_effects(job: LeasedJob, wait_name: str, effects: set[str]) -> Iterator[None]:
    """Warn of each effect of the ``on_commit`` callback that runs inside the block.

    ``effects`` is the attempt's own set, to which ``note_effect`` adds while the callback runs.
    """
    effects.clear()
    with _watch_mail():
        yield
    for effect in sorted(effects):
        warn_of_mistake(REPEATED_EFFECT_WARNING, job.wire_name, effect, wait_name)


def _summarize_calls(calls: object) -> object:
    """Return a summary of a gather's calls, only for comparison with that of another attempt.

    ``calls`` may be a generator, which must not be advanced. So the summary also covers the
    iterators that it reads from, and the iterables that generator expressions loop over. Each of
    these contributes the IDs in its items if it can be read twice, and otherwise its length.
    """
    iterators = find_source_iterators(calls).values()
    # ".0" is the variable in which a generator expression holds its source. From Python 3.15 on,
    # that is its first iterable, not an iterator of it.
    iterables = [getgeneratorlocals(each).get(".0") for each in iterators if isgenerator(each)]
    return [
        _extract_ids(list(copy(each))) if isinstance(each, _REPEATABLE_SOURCES) else _measure(each)
        for each in (calls, *iterators, *iterables)
    ]


def _measure(source: object) -> int:
    """Return the number of items in a source, or 0 if it is unknown."""
    with suppress(Exception):  # A wrapper such as a progress bar may have no length after all.
        return length_hint(source)
    return 0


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


def _watch_mail() -> AbstractContextManager[object]:
    """Return a context manager in which each mail to the test's outbox is noted as an effect."""
    original = getattr_static(EmailBackend, "send_messages")

    def note_and_send(self: EmailBackend, messages: Sequence[EmailMessage]) -> object:
        if messages:
            note_effect("sent mail")
        # Unlike a function, a test's mock is not bound to the instance.
        send = original.__get__(self) if hasattr(type(original), "__get__") else original
        return send(messages)

    return mock.patch.object(EmailBackend, "send_messages", note_and_send)
