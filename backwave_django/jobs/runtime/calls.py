"""Remembered calls: their answers, and their exceptions.

A function that has caught an exception and taken another step must meet the same exception in a
replay. Otherwise a declined charge is refunded, and then made after all. But a retry is there to
repeat calls that have failed. So an attempt that fails forgets exceptions: the one that it fails
with, those that no saved step has followed, and those that no wait has followed, unless the failing
call began after them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from inspect import iscoroutine
from time import perf_counter
from typing import Any, Final

from msgspec import Struct

from backwave_django.core.bounds import MAX_ANSWER_NAME_CHARS, MAX_OUTPUT_BYTES
from backwave_django.core.errors import (
    InvalidOption,
    JobTimedOut,
    PayloadTooLarge,
    UndecodablePayload,
    UnserializableValue,
)
from backwave_django.core.lifecycle.checkpoints import (
    FORGOTTEN,
    RESERVED,
    WAITING,
    Checkpoint,
    Mark,
    SavedValue,
)
from backwave_django.core.signals import AttemptSignal, GiveUp
from backwave_django.jobs.payload.codec import decode, encode
from backwave_django.jobs.payload.exceptions import decode_exception, encode_exception
from backwave_django.jobs.runtime.checkpoints import Checkpoints
from backwave_django.jobs.validators import check_key

#: The name of the remembered call that the running code belongs to.
running_call: Final[ContextVar[str | None]] = ContextVar("backwave_running_call", default=None)
#: The attribute by which an exception names its mark. To hold the exception would hold its frames.
_MARK: Final = "_backwave_mark"


class CallCancelled(Exception):
    """Stands for an async call that its job function has cancelled, after some seconds."""


class Call(Struct, frozen=True):
    """One use of a name. ``saved`` is its answer or exception, if an earlier attempt has one.

    ``place`` is the number of exceptions that calls had raised when this one began.
    """

    name: str
    saved: SavedValue | None
    place: int


class _Raised(Struct):
    call_place: int
    is_before_wait: bool


class Calls:
    """The remembered calls of one attempt."""

    def __init__(self, checkpoints: Checkpoints) -> None:
        self._checkpoints = checkpoints
        self._tries: Counter[str] = Counter()
        self._raised: dict[str, _Raised] = {}
        self._before_wait = 0

    def begin(self, name: str) -> Call:
        """Use ``name`` for a call, and look for what an earlier attempt has saved."""
        checkpoints = self._checkpoints
        if check_key("name", name, cap=MAX_ANSWER_NAME_CHARS).startswith(RESERVED):
            raise InvalidOption("name", name, "is a name that Backwave uses: choose another")
        checkpoints.begin_step(name)
        while raised := checkpoints.take(Mark.RAISED.key(name, self._tries[name] + 1)):
            self._tries[name] += 1
            if raised.value != FORGOTTEN:
                return Call(name, raised, len(self._raised))
        saved = checkpoints.take(name)
        if saved is None:
            # This call may undo the work of a failed one, and the process may die in it.
            checkpoints.keep_raised()
        return Call(name, saved, len(self._raised))

    def replay(self, call: Call) -> Any:
        """Return the saved answer, or raise the saved exception."""
        assert call.saved is not None, "only a saved call is replayed"
        if call.saved.name == call.name:
            return decode(call.saved.value)
        try:
            error = decode_exception(call.saved.value)
        except UndecodablePayload as problem:
            raise self._checkpoints.refuse(
                f"cannot raise the exception of {call.name!r} again ({problem}): restore its "
                "class, or requeue the job from that step"
            ) from problem
        waiting = self._checkpoints.saved.rows.get(WAITING)
        is_before_wait = waiting is not None and call.saved.run <= waiting.run
        self._note(call, call.saved.name, error, is_before_wait=is_before_wait)
        error.add_note(f"The call {call.name!r} raised this in an earlier attempt.")
        raise error

    @contextmanager
    def calling(self, call: Call) -> Iterator[None]:
        """Surround a call that is made now. Honours a stop request first."""
        self._checkpoints.check_continues()
        self._checkpoints.end_if_asked()
        token = running_call.set(call.name)
        try:
            yield
        except BaseException as error:
            self._checkpoints.free(call.name)
            if isinstance(error, Exception) and not isinstance(error, AttemptSignal | JobTimedOut):
                self._mark(call, error)
            raise
        finally:
            running_call.reset(token)

    def cancelled(self, call: Call, *, began_at: float) -> None:
        """Note that the job function has cancelled a call, which a replay must not make."""
        self._mark(call, CallCancelled(perf_counter() - began_at))

    def keep(self, name: str, answer: object) -> None:
        """Store the answer of a call, so that no later attempt makes the call."""
        if iscoroutine(answer):
            answer.close()
            raise self._checkpoints.refuse(
                f"the call of {name!r} returned a coroutine, which nothing has awaited: "
                "use `await ctx.aremember(...)`"
            )
        try:
            text = encode(answer, where=f"answer of {name!r}", limit=MAX_OUTPUT_BYTES)
        except (PayloadTooLarge, UnserializableValue) as error:
            # Each further attempt would pay for the call again, and end here too.
            refusal = GiveUp(f"the call was made, but its answer cannot be stored: {error}")
            raise self._checkpoints.end(refusal) from error
        self._checkpoints.keep(Checkpoint(name, text))

    def reach_wait(self) -> None:
        """Note that a wait follows the exceptions so far."""
        self._before_wait = len(self._raised)

    @property
    def has_raised(self) -> bool:
        """Whether a call has raised, in this attempt or in its replay."""
        return bool(self._raised)

    def forget_exceptions(self, error: BaseException) -> None:
        """Let the next attempt repeat the calls that this one fails for, with ``error``."""
        fatal = {key for key in _marks_of(error) if key in self._raised}
        if not fatal and error.__context__ is not None:  # It was raised without ``from``.
            fatal = self._checkpoints.unfollowed.intersection(_marks_of(error.__context__))
        first = min((self._raised[key].call_place for key in fatal), default=0)
        recent = list(self._raised.items())[max(first, self._before_wait) :]
        keys = fatal | {key for key, raised in recent if not raised.is_before_wait}
        keys |= self._checkpoints.unfollowed
        rows = self._checkpoints.store.read(sorted(keys)) if keys else ()
        if rows:
            with self._checkpoints.saving(with_marks=False):
                for row in rows:
                    forgotten = Checkpoint(row.name, FORGOTTEN, saves=row.saves)
                    self._checkpoints.save(forgotten, differs=False)

    def _mark(self, call: Call, error: Exception) -> None:
        self._tries[call.name] += 1
        key = Mark.RAISED.key(call.name, self._tries[call.name])
        self._checkpoints.mark_raised(Checkpoint(key, encode_exception(error)))
        self._note(call, key, error, is_before_wait=False)

    def _note(self, call: Call, key: str, error: Exception, *, is_before_wait: bool) -> None:
        self._checkpoints.free(call.name)
        self._raised[key] = _Raised(call.place, is_before_wait)
        # An exception passes through several calls if they are nested.
        vars(error)[_MARK] = frozenset({key, *vars(error).get(_MARK, ())})


def _marks_of(error: BaseException) -> Iterator[str]:
    """Yield the marks of an exception, of its causes and of its members."""
    left: list[BaseException | None] = [error]
    seen: set[int] = set()
    while left:
        each = left.pop()
        if each is None or id(each) in seen:
            continue
        seen.add(id(each))
        yield from vars(each).get(_MARK, ())
        left += each.exceptions if isinstance(each, BaseExceptionGroup) else ()
        # People raise RetryAfter or Snooze because of the exception that they are handling.
        left.append(each.__context__ if isinstance(each, AttemptSignal) else each.__cause__)
