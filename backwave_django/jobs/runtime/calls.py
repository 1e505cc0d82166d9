"""Saves and replays the answers and exceptions of ``ctx.remember``.

A function that has caught an exception and taken another step must meet the same exception in a
replay. Otherwise a declined charge is refunded, and then made after all. But a retry is there to
repeat calls that have failed. So an attempt that fails forgets the exception that it fails with,
and those that the function has not handled. An exception is handled once a wait, a checkpoint or a
call from another place in the code is saved after it. A loop that only collects the failures of
its calls has not handled them.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from inspect import iscoroutine
from time import perf_counter
from typing import Any, Final, TypeAlias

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
    CLEANUP_ADVICE,
    FORGOTTEN,
    HELD_BACK,
    LOOP_PREFIX,
    POSITION,
    RESERVED,
    WAITING,
    Checkpoint,
    Mark,
    SavedValue,
)
from backwave_django.core.signals import AttemptSignal, GiveUp, Released, Suspended
from backwave_django.jobs.payload.codec import encode
from backwave_django.jobs.payload.exceptions import MARK, decode_exception, encode_exception
from backwave_django.jobs.runtime.checkpoints import Checkpoints
from backwave_django.jobs.runtime.saved_codec import decode_saved, encode_saved
from backwave_django.jobs.validators import check_key
from backwave_django.logs import warn_in_job as warn

#: The name of the remembered call that the running code belongs to.
running_call: Final[ContextVar[str | None]] = ContextVar("backwave_running_call", default=None)
#: How many names a warning lists.
_MOST_NAMED: Final = 5
#: Where a call is made: the ID of its asyncio task or 0, and the lines of its stack from the top.
Site: TypeAlias = tuple[int, ...]


class CallCancelled(Exception):
    """Saved as the result of a cancelled ``ctx.aremember`` call. Holds the seconds elapsed."""


class Call(Struct, frozen=True):
    """One call of ``ctx.remember``. ``saved`` is its answer or exception from an earlier attempt.

    ``place`` counts the exceptions that remembered calls had raised before this call began.
    ``site`` identifies the line of code that makes the call.
    """

    name: str
    saved: SavedValue | None
    place: int
    site: Site


class _Raised(Struct):
    name: str
    site: Site
    #: How many calls had begun.
    begun: int
    moves: int
    call_place: int
    is_before_wait: bool


class Calls:
    """Saves and replays the ``ctx.remember`` calls of one attempt."""

    def __init__(self, checkpoints: Checkpoints) -> None:
        self._checkpoints = checkpoints
        self._tries: Counter[str] = Counter()
        self._raised: dict[str, _Raised] = {}
        self._before_wait = 0
        self._begun: set[str] = set()
        #: By site, the exceptions that only calls from the same site have followed.
        self._collected: dict[Site, set[str]] = {}
        self._sites: list[Site] = []
        #: The calls that the end of this attempt has kept from running.
        self.held_back: Final[list[str]] = []

    def begin(self, name: str, site: Site) -> Call:
        """Start the remembered call ``name``, and return it with its saved result, if any."""
        checkpoints = self._checkpoints
        if check_key("name", name, cap=MAX_ANSWER_NAME_CHARS).startswith(RESERVED):
            raise InvalidOption("name", name, "is a name that Backwave uses: choose another")
        if checkpoints.ending is not None:
            self.held_back.append(name)
        checkpoints.begin_step(name)
        self._begun.add(name)
        self._sites.append(site)
        self._collected = {site[1:]: self._collected.get(site[1:], set())}
        while raised := checkpoints.take(Mark.RAISED.key(name, self._tries[name] + 1)):
            self._tries[name] += 1
            if raised.value != FORGOTTEN:
                return Call(name, raised, len(self._raised), site)
        saved = checkpoints.take(name)
        if saved is None:
            # This call may undo the work of a failed one, and the process may die in it.
            checkpoints.keep_raised()
        return Call(name, saved, len(self._raised), site)

    def replay(self, call: Call) -> Any:
        """Return the saved answer of a ``ctx.remember`` call, or raise its saved exception."""
        assert call.saved is not None, "only a saved call is replayed"
        if call.saved.name == call.name:
            return decode_saved(call.saved.value)
        try:
            error, lost = decode_exception(call.saved.value)
        except UndecodablePayload as problem:
            raise self._checkpoints.refuse(
                f"cannot raise the exception of {call.name!r} again ({problem}): restore its "
                "class, or requeue the job from that step"
            ) from problem
        waiting = self._checkpoints.saved.rows.get(WAITING)
        if lost and (waiting is None or call.saved.run >= waiting.run):  # Not after each wait.
            warn(
                "step %r raised a copy of its %s, which lacks %s: read that inside the call",
                call.name,
                type(error).__name__,
                ", ".join(dict.fromkeys(lost)),
            )
        is_before_wait = waiting is not None and call.saved.run <= waiting.run
        self._note(call, call.saved.name, error, is_before_wait=is_before_wait)
        error.add_note(f"The call {call.name!r} raised this in an earlier attempt.")
        raise error

    @contextmanager
    def calling(self, call: Call) -> Iterator[None]:
        """Wrap the real run of a remembered call: check for a stop first, record any exception."""
        try:
            self._checkpoints.check_continues()
            self._checkpoints.end_if_asked()
        except BaseException:
            self.held_back.append(call.name)
            raise
        token = running_call.set(call.name)
        try:
            yield
        except BaseException as error:
            self._checkpoints.free(call.name)
            if isinstance(error, Exception) and not isinstance(error, AttemptSignal | JobTimedOut):
                self._mark(call, error)
            elif isinstance(error, JobTimedOut):
                warn_of_dropped_answer(call.name)
            raise
        finally:
            running_call.reset(token)

    def cancelled(self, call: Call, *, began_at: float) -> None:
        """Record that the job cancelled a remembered call, so that a replay does not make it."""
        self._mark(call, CallCancelled(perf_counter() - began_at))

    def keep(self, name: str, answer: object) -> None:
        """Save the answer of a ``ctx.remember`` call, so that later attempts skip the call."""
        if iscoroutine(answer):
            answer.close()
            raise self._checkpoints.refuse(
                f"the call of {name!r} returned a coroutine, which nothing has awaited: "
                "use `await ctx.aremember(...)`"
            )
        try:
            text = encode_saved(answer, where=f"answer of {name!r}", limit=MAX_OUTPUT_BYTES)
        except (PayloadTooLarge, UnserializableValue) as error:
            # Each further attempt would pay for the call again, and end here too.
            refusal = GiveUp(f"the call was made, but its answer cannot be stored: {error}")
            raise self._checkpoints.end(refusal) from error
        is_kept = False
        try:
            self._checkpoints.keep(Checkpoint(name, text))
            is_kept = True
        except Released:
            is_kept = self._checkpoints.keep_late(Checkpoint(name, text))
            raise
        finally:
            if not is_kept:
                warn_of_dropped_answer(name)

    def note_held_back(self, *, is_cancelled: bool) -> None:
        """Save the names of remembered calls that a cancellation or a wait kept from running."""
        checkpoints, names = self._checkpoints, list(dict.fromkeys(self.held_back))[:_MOST_NAMED]
        if is_cancelled:
            text = "it was cancelled, so step %s will not run: %s"
            warn(text, ", ".join(map(repr, names)), CLEANUP_ADVICE)
        if is_cancelled or isinstance(checkpoints.ending, Suspended):
            known = checkpoints.saved.rows.get(HELD_BACK)
            value = Checkpoint(HELD_BACK, encode(names, where="name"))
            with checkpoints.saving(with_marks=False):
                checkpoints.try_save(
                    value._replace(saves=known.saves if known else 0), differs=False
                )

    def reach_wait(self) -> None:
        """Mark all exceptions of remembered calls so far as handled, as the job reached a wait."""
        self._before_wait = len(self._raised)

    @property
    def has_raised(self) -> bool:
        """Whether a remembered call has raised in this attempt, or replayed an exception."""
        return bool(self._raised)

    def forget_exceptions(self, error: BaseException) -> None:
        """Erase saved exceptions of remembered calls, so that a retry makes those calls again.

        This applies to exceptions that caused ``error``, or that the job has not handled.
        """
        fatal = {key for key in _marks_of(error) if key in self._raised}
        if not fatal and error.__context__ is not None:  # It was raised without ``from``.
            fatal = self._checkpoints.unfollowed.intersection(_marks_of(error.__context__))
        first = min((self._raised[key].call_place for key in fatal), default=0)
        recent = list(self._raised.items())[max(first, self._before_wait) :]
        undecided = {key for key, raised in recent if not raised.is_before_wait}
        keys = fatal | self._checkpoints.unfollowed | self._unhandled(undecided)
        rows = self._checkpoints.store.read(sorted(keys)) if keys else ()
        if rows:
            with self._checkpoints.saving(with_marks=False):
                for row in rows:
                    forgotten = Checkpoint(row.name, FORGOTTEN, saves=row.saves)
                    self._checkpoints.save(forgotten, differs=False)
        self._warn_of_retry(rows, kept=undecided - keys)

    def _unhandled(self, keys: set[str]) -> set[str]:
        """Return the ``keys`` of saved exceptions that the job has only collected, not handled."""
        saved = self._checkpoints.saved.rows
        # A replay may fail before it reaches the step with which an earlier attempt went on.
        unreached = [
            row for row in saved.values() if _is_answer(row) and row.name not in self._begun
        ]
        last = max((row.id for row in unreached), default=0)
        moved = [
            r.run for r in saved.values() if r.name == POSITION or r.name.startswith(LOOP_PREFIX)
        ]
        return {
            key
            for key in keys.intersection(self._passed_over().union(*self._collected.values()))
            if self._raised[key].moves == self._checkpoints.moves
            if key not in saved or (saved[key].id > last and saved[key].run > max(moved, default=0))
        }

    def _passed_over(self) -> set[str]:
        """Return the keys of saved exceptions after which a loop went on to its next iteration.

        Exceptions are left out if the job has made a remembered call after that loop.
        """
        sites = self._sites
        latest = {site: number for number, site in enumerate(sites)}
        since = sites.index(sites[-1]) if sites else 0
        return {
            key
            for key, raised in self._raised.items()
            for following in sites[raised.begun : raised.begun + 1]
            if following[0] == raised.site[0] == sites[-1][0]
            if following <= raised.site and since <= latest[raised.site]
        }

    def _warn_of_retry(self, forgotten: Sequence[SavedValue], *, kept: set[str]) -> None:
        """Warn if a retry will repeat a step whose successor is saved, or skip a failed step."""
        rows = self._checkpoints.store.read() if forgotten or kept else ()
        answers = {row.name: row.id for row in rows if _is_answer(row)}
        last = max(answers, key=answers.__getitem__, default="")
        repeated = [
            self._raised[row.name].name for row in forgotten if row.id < answers.get(last, 0)
        ]
        for name in sorted(set(repeated) - answers.keys())[:_MOST_NAMED]:
            warn(
                "a retry repeats step %r although the later step %r is saved: "
                "if that undoes the work, raise backwave.GiveUp, or %s",
                *(name, last, CLEANUP_ADVICE),
            )
        for name in sorted({self._raised[key].name for key in kept} - answers.keys())[:_MOST_NAMED]:
            warn(
                "a retry does not repeat step %r, because the job has handled its failure: "
                "to repeat it, raise its exception again, or requeue the job from that step",
                name,
            )

    def _mark(self, call: Call, error: Exception) -> None:
        self._tries[call.name] += 1
        key = Mark.RAISED.key(call.name, self._tries[call.name])
        self._checkpoints.mark_raised(Checkpoint(key, encode_exception(error)))
        self._note(call, key, error, is_before_wait=False)

    def _note(self, call: Call, key: str, error: Exception, *, is_before_wait: bool) -> None:
        self._checkpoints.free(call.name)
        begun, moves = len(self._sites), self._checkpoints.moves
        self._raised[key] = _Raised(call.name, call.site, begun, moves, call.place, is_before_wait)
        self._collected.setdefault(call.site[1:], set()).add(key)
        # An exception passes through several calls if they are nested.
        vars(error)[MARK] = frozenset({key, *vars(error).get(MARK, ())})


def warn_of_dropped_answer(name: str) -> None:
    """Warn that the remembered call ``name`` may run again, as its answer was not saved."""
    warn("step %r outlasted its attempt, so its answer was dropped; it may run again", name)


def _is_answer(row: SavedValue) -> bool:
    return row.name != POSITION and not row.name.startswith(RESERVED)


def _marks_of(error: BaseException) -> Iterator[str]:
    """Yield the keys under which an exception, its causes and its group members are saved."""
    left: list[BaseException | None] = [error]
    seen: set[int] = set()
    while left:
        each = left.pop()
        if each is None or id(each) in seen:
            continue
        seen.add(id(each))
        yield from vars(each).get(MARK, ())
        left += each.exceptions if isinstance(each, BaseExceptionGroup) else ()
        # People raise RetryAfter or Snooze because of the exception that they are handling.
        left.append(each.__context__ if isinstance(each, AttemptSignal) else each.__cause__)
