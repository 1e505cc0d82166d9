"""Saves and replays the results and exceptions of ``ctx.remember``.

In a replay, each remembered call returns its saved result. Exceptions must be replayed too. Take a
job whose "charge" call raises, and which catches that and makes a "refund" call. If a replay made
the "charge" call again, it might succeed, and the customer would be charged after the refund.

But a retry is there to repeat calls that have failed. So when an attempt fails,
``clear_errors_for_retry`` erases the exception that it fails with, and those that the function has
not *handled*. An exception is handled once the job has saved a wait, a checkpoint, or a call from
another place in the code after it. A loop that only collects the failures of its calls has not
handled them.

Each exception is saved under a *key*, made of the call's name and the number of its failure. A
*site* is the place in the code from which a call is made.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from inspect import iscoroutine
from time import perf_counter
from typing import Any, Final

from django.db import transaction
from msgspec import Struct

from backwave_django.conf import get_config
from backwave_django.core.bounds import MAX_CHECKPOINT_NAME_CHARS, MAX_OUTPUT_BYTES
from backwave_django.core.errors import (
    InvalidOption,
    JobTimedOut,
    PayloadTooLarge,
    UndecodablePayload,
    UnserializableValue,
)
from backwave_django.core.lifecycle.checkpoints import (
    CLEANUP_ADVICE,
    CLEARED_EXCEPTION,
    SKIPPED_STEPS_CHECKPOINT,
    WAITING_CHECKPOINT,
    Checkpoint,
    ReplayMarker,
    StoredCheckpoint,
    ValueKind,
    checkpoint_kind,
)
from backwave_django.core.signals import AttemptSignal, GiveUp, Released, Suspended
from backwave_django.jobs.payload.codec import encode
from backwave_django.jobs.payload.exceptions import (
    SAVED_KEYS_ATTRIBUTE,
    decode_exception,
    encode_exception,
)
from backwave_django.jobs.runtime.calls import CallCancelled
from backwave_django.jobs.runtime.checkpoints import AttemptCheckpoints
from backwave_django.jobs.runtime.saved_codec import encode_checkpoint_value
from backwave_django.jobs.validators import check_key
from backwave_django.logs import warn_in_job as warn

#: The name of the remembered call that the running code belongs to.
current_remembered_call: Final[ContextVar[str | None]] = ContextVar(
    "backwave_running_call", default=None
)
#: Whether that call is the one of an atomic step.
is_in_atomic_step: Final = ContextVar("backwave_in_atomic_step", default=False)
#: How many names a warning lists.
_MAX_NAMES_IN_WARNING: Final = 5
#: Where a call is made: the ID of its asyncio task or 0, and then the line numbers of its stack,
#: the outermost first. So within one function, the site of an earlier line compares as smaller.
type CallSite = tuple[int, ...]


class RememberedCall(Struct, frozen=True):
    """One call of ``ctx.remember``. ``saved`` is its result or exception from an earlier attempt.

    ``errors_before`` counts the exceptions that remembered calls had raised before this call began.
    ``site`` identifies the line of code that makes the call.
    """

    name: str
    saved: StoredCheckpoint | None
    errors_before: int
    site: CallSite


class _RaisedStepError(Struct):
    """An exception of a remembered call, with how far the attempt had got when it was raised."""

    name: str
    site: CallSite
    #: How many calls had started when the exception was raised.
    calls_started: int
    #: How many positions the attempt had saved by then.
    positions_saved: int
    #: How many exceptions had been raised before this call began.
    errors_before_call: int
    #: Whether an earlier attempt saved the exception, and the job has paused at a wait since.
    is_before_wait: bool


class RememberedCalls:
    """Saves and replays the ``ctx.remember`` calls of one attempt."""

    def __init__(self, checkpoints: AttemptCheckpoints) -> None:
        self._checkpoints = checkpoints
        #: How many exceptions of each call this attempt has raised, replayed or passed over.
        self._failure_counts: Counter[str] = Counter()
        #: The exceptions that calls have raised or replayed in this attempt, in that order.
        self._errors_by_key: dict[str, _RaisedStepError] = {}
        #: How many of them came before the last wait.
        self._errors_before_last_wait = 0
        self._started_names: set[str] = set()
        #: By site, the keys of the exceptions after which no call from another site has begun.
        self._collected_errors_by_site: dict[CallSite, set[str]] = {}
        #: The site of each call that this attempt has begun, in order.
        self._call_sites: list[CallSite] = []
        #: The class of each signal, such as ``Snooze``, by the name of the call that raised it.
        self._signals_by_call: dict[str, type[AttemptSignal]] = {}
        #: The calls that were skipped because this attempt is ending.
        self.skipped_calls: Final[list[str]] = []

    def begin(self, name: str, site: CallSite) -> RememberedCall:
        """Start the remembered call ``name``.

        The returned call has the result that an earlier attempt saved, if there is one.
        """
        checkpoints = self._checkpoints
        key = check_key("name", name, max_chars=MAX_CHECKPOINT_NAME_CHARS)
        if checkpoint_kind(key) is not ValueKind.RESULT:
            raise InvalidOption("name", name, "is reserved by Backwave: choose another")
        if checkpoints.ending_error is not None:
            self.skipped_calls.append(name)
        checkpoints.begin_step(name)
        self._started_names.add(name)
        self._call_sites.append(site)
        # A call from this site handles the exceptions of all other sites, so only its own are kept.
        # ``site[1:]`` leaves out the asyncio task.
        self._collected_errors_by_site = {
            site[1:]: self._collected_errors_by_site.get(site[1:], set())
        }
        # Replay the next saved exception of this call, and pass over those that a retry has
        # cleared.
        while saved_error := checkpoints.take(
            ReplayMarker.RAISED.key(name, self._failure_counts[name] + 1)
        ):
            self._failure_counts[name] += 1
            if saved_error.value != CLEARED_EXCEPTION:
                return RememberedCall(name, saved_error, len(self._errors_by_key), site)
        saved = checkpoints.take(name)
        if saved is None:
            # Commit any unsaved exception first. This call may undo the work of the failed one, and
            # if the process dies in it, the replay must still take the same branch.
            checkpoints.commit_queued_step_error()
        return RememberedCall(name, saved, len(self._errors_by_key), site)

    def replay(self, call: RememberedCall) -> Any:
        """Return the saved result of a remembered call, or raise its saved exception."""
        assert call.saved is not None, "only a saved call is replayed"
        # A result is saved under the call's own name, and an exception under a longer key.
        if call.saved.name == call.name:
            self._checkpoints.on_step_result(call.name, call.saved.value)
            return self._checkpoints.decode(call.saved.value, where=f"result of {call.name!r}")
        try:
            error, lost_names = decode_exception(call.saved.value)
        except UndecodablePayload as decode_error:
            raise self._checkpoints.make_fatal_replay_error(
                f"cannot raise the exception of {call.name!r} again ({decode_error}): restore its "
                "class, or requeue the job from that step"
            ) from decode_error
        waiting = self._checkpoints.saved.rows.get(WAITING_CHECKPOINT)
        # ``lost_names`` are the parts of the exception that were not saved. Warn of them only until
        # the job has reached a later wait, and not again after each one.
        if lost_names and (waiting is None or call.saved.run >= waiting.run):
            warn(
                "step %r raised a copy of its %s, which lacks %s: read that inside the call",
                call.name,
                type(error).__name__,
                ", ".join(dict.fromkeys(lost_names)),
            )
        is_before_wait = waiting is not None and call.saved.run <= waiting.run
        self._track_step_error(call, call.saved.name, error, is_before_wait=is_before_wait)
        error.add_note(f"The call {call.name!r} raised this in an earlier attempt.")
        raise error

    @contextmanager
    def track_execution(self, call: RememberedCall) -> Iterator[None]:
        """Wrap the actual execution of a remembered call.

        This checks for a stop request first, and records any exception that the call raises.
        """
        try:
            self._checkpoints.raise_if_cannot_continue()
            self._checkpoints.raise_if_stop_requested()
        except BaseException:
            self.skipped_calls.append(call.name)
            raise
        token = current_remembered_call.set(call.name)
        try:
            yield
        except BaseException as error:
            self._checkpoints.release_step_name(call.name)
            if isinstance(error, Exception) and not isinstance(error, AttemptSignal | JobTimedOut):
                self._save_step_error(call, error)
            elif isinstance(error, JobTimedOut):
                warn_about_unsaved_result(call.name)
            elif isinstance(error, AttemptSignal) and error is not self._checkpoints.ending_error:
                self._signals_by_call[call.name] = type(error)
            raise
        finally:
            current_remembered_call.reset(token)

    def warn_about_swallowed_signals(self, error: BaseException | None) -> None:
        """Warn if a call raised a signal, but the job returned, or raised another ``error``."""
        signals, self._signals_by_call = self._signals_by_call, {}
        for name, signal in list(signals.items())[:_MAX_NAMES_IN_WARNING]:
            is_in_group = isinstance(error, BaseExceptionGroup) and error.subgroup(AttemptSignal)
            if not (is_in_group or isinstance(error, AttemptSignal)):
                warn(
                    "step %r raised %s, but the job caught it, so it had no effect: "
                    "put `except %s: raise` before `except Exception`",
                    *(name, signal.__name__, signal.__name__),
                )

    def record_cancellation(self, call: RememberedCall, *, began_at: float) -> None:
        """Record that the job cancelled a remembered call.

        A replay then does not make the call.
        """
        self._save_step_error(call, CallCancelled(perf_counter() - began_at))

    def save_result(self, name: str, result: object) -> None:
        """Save the result of a remembered call, so that later attempts skip the call."""
        if iscoroutine(result):
            result.close()
            raise self._checkpoints.make_fatal_replay_error(
                f"the call of {name!r} returned a coroutine, which nothing has awaited: "
                "use `await ctx.aremember(...)`"
            )
        encoded = self._encode_result(
            name, result, problem="the call was made, but its result cannot be stored"
        )
        is_saved = False
        try:
            self._checkpoints.commit_step_result(Checkpoint(name, encoded))
            is_saved = True
        except Released:
            is_saved = self._checkpoints.try_save_result_after_lease(Checkpoint(name, encoded))
            raise
        finally:
            if not is_saved:
                warn_about_unsaved_result(name)
        self._finish_call(name, encoded)

    def run_atomically[T](self, call: RememberedCall, make_call: Callable[[], T]) -> T:
        """Make a call, and commit its writes together with its result.

        Unlike ``save_result``, this never saves the result again after a reconnect or a lost lease.
        That would mark the step as finished although its writes were rolled back.
        """
        checkpoints = self._checkpoints
        token = is_in_atomic_step.set(True)
        try:
            with self.track_execution(call), checkpoints.save_transaction(atomic_step=call.name):
                result = make_call()
                if iscoroutine(result):
                    result.close()
                    raise checkpoints.make_fatal_replay_error(
                        f"the call of {call.name!r} returned a coroutine, but a transaction cannot "
                        "span an await: pass a synchronous function"
                    )
                _raise_if_transaction_is_broken(call.name)
                problem = "the call was rolled back, because its result cannot be stored"
                encoded = self._encode_result(call.name, result, problem=problem)
                checkpoints.save(Checkpoint(call.name, encoded), differs=True)
        except Released as error:
            checkpoints.record_ending_error(error)
            raise
        finally:
            is_in_atomic_step.reset(token)
        self._finish_call(call.name, encoded)
        return result

    def _finish_call(self, name: str, encoded: str) -> None:
        self._checkpoints.on_step_result(name, encoded)
        # This attempt has failed if it has timed out, so the retry runs the code after the call.
        self._checkpoints.raise_if_timed_out()

    def _encode_result(self, name: str, result: object, *, problem: str) -> str:
        try:
            return encode_checkpoint_value(
                result,
                wire_name=self._checkpoints.wire_name,
                where=f"result of {name!r}",
                limit=MAX_OUTPUT_BYTES,
            )
        except (PayloadTooLarge, UnserializableValue) as error:
            # Each further attempt would pay for the call again, and end here too.
            refusal = GiveUp(f"{problem}: {error}")
            raise self._checkpoints.record_ending_error(refusal) from error

    def save_skipped_call_names(self, *, is_cancelled: bool) -> None:
        """Save the names of the remembered calls that were skipped.

        A cancellation or a wait kept these calls from running.
        """
        checkpoints = self._checkpoints
        names = list(dict.fromkeys(self.skipped_calls))[:_MAX_NAMES_IN_WARNING]
        if is_cancelled:
            message = "it was cancelled, so step %s will not run: %s"
            warn(message, ", ".join(map(repr, names)), CLEANUP_ADVICE)
        if is_cancelled or isinstance(checkpoints.ending_error, Suspended):
            existing = checkpoints.saved.rows.get(SKIPPED_STEPS_CHECKPOINT)
            checkpoint = Checkpoint(SKIPPED_STEPS_CHECKPOINT, encode(names, where="name"))
            with checkpoints.save_transaction(with_markers=False):
                checkpoints.try_save(
                    checkpoint._replace(saves=existing.saves if existing else 0), differs=False
                )

    def mark_errors_handled_at_wait(self) -> None:
        """Record that the job has reached a wait.

        All exceptions that remembered calls have raised so far then count as handled.
        """
        self._errors_before_last_wait = len(self._errors_by_key)

    @property
    def is_inside_call(self) -> bool:
        """Whether the calling code is part of a remembered call."""
        return current_remembered_call.get() is not None

    @property
    def has_any_call_raised(self) -> bool:
        """Whether a remembered call has raised or replayed an exception in this attempt."""
        return bool(self._errors_by_key)

    def clear_errors_for_retry(self, error: BaseException) -> None:
        """Erase saved exceptions of remembered calls, so that a retry makes those calls again.

        Three kinds of exceptions are erased:

        - the *fatal* ones, which are ``error`` itself and its causes;
        - the *trailing* ones, after which the job has saved no step or position;
        - those that a loop has only collected, while it went on with its next items.

        The job has handled all others, so a retry replays them, and takes the same branches.
        """
        fatal_keys = {key for key in _iter_saved_error_keys(error) if key in self._errors_by_key}
        # The job may have raised ``error`` in an ``except`` block, without ``from``. The exception
        # that it had caught is then fatal too, but only if nothing was saved in between.
        if not fatal_keys and error.__context__ is not None:
            fatal_keys = self._checkpoints.trailing_error_keys.intersection(
                _iter_saved_error_keys(error.__context__)
            )
        # An exception counts as handled if it came before the first fatal call began, or before a
        # wait. The later ones are undecided.
        first_fatal_index = min(
            (self._errors_by_key[key].errors_before_call for key in fatal_keys), default=0
        )
        handled_count = max(first_fatal_index, self._errors_before_last_wait)
        recent_errors = list(self._errors_by_key.items())[handled_count:]
        undecided_keys = {key for key, raised in recent_errors if not raised.is_before_wait}
        keys = (
            fatal_keys
            | self._checkpoints.trailing_error_keys
            | self._find_unhandled_errors(undecided_keys)
        )
        rows = self._checkpoints.store.read(sorted(keys)) if keys else ()
        if rows:
            with self._checkpoints.save_transaction(with_markers=False):
                for row in rows:
                    forgotten = Checkpoint(row.name, CLEARED_EXCEPTION, saves=row.saves)
                    self._checkpoints.save(forgotten, differs=False)
        self._warn_about_risky_retry(rows, kept=undecided_keys - keys)

    def _find_unhandled_errors(self, keys: set[str]) -> set[str]:
        """Return those ``keys`` whose exceptions the job has not handled.

        The job has only collected these exceptions, for example in a loop.
        """
        saved = self._checkpoints.saved.rows
        # A replay may fail before it reaches the step with which an earlier attempt went on.
        unreached = [
            row
            for row in saved.values()
            if _is_step_result(row) and row.name not in self._started_names
        ]
        last_unreached_id = max((row.id for row in unreached), default=0)
        position_runs = [
            position_row.run
            for position_row in saved.values()
            if checkpoint_kind(position_row.name) is ValueKind.POSITION
        ]
        only_collected = self._find_errors_loop_continued_past().union(
            *self._collected_errors_by_site.values()
        )
        last_position_run = max(position_runs, default=0)
        unhandled = set()
        for key in keys.intersection(only_collected):
            if self._errors_by_key[key].positions_saved != self._checkpoints.positions_saved:
                continue  # This attempt has handled it, by saving a position after it.
            # If an earlier attempt saved the exception, it may have gone on to a step or a position
            # that this replay has not reached. So the exception must be newer than all of those.
            if key not in saved or (
                saved[key].id > last_unreached_id and saved[key].run > last_position_run
            ):
                unhandled.add(key)
        return unhandled

    def _find_errors_loop_continued_past(self) -> set[str]:
        """Return the keys of saved exceptions after which a loop went on to its next iteration.

        This finds the loops that make calls from several sites, such as "fetch" and "store". The
        "store" of a later item does not handle a failed "fetch", although it is another site.
        Exceptions are left out if the job has made a remembered call after that loop.
        """
        sites = self._call_sites
        last_index_by_site = {site: index for index, site in enumerate(sites)}
        last_site_first_index = sites.index(sites[-1]) if sites else 0
        keys = set()
        for key, raised in self._errors_by_key.items():
            if raised.calls_started >= len(sites):
                continue  # No call has followed the exception.
            next_site = sites[raised.calls_started]
            is_same_task = next_site[0] == raised.site[0] == sites[-1][0]
            # The next call came from the same line or an earlier one, as it does in a loop.
            has_jumped_back = next_site <= raised.site
            # The attempt's last call is in that loop too, if its site was first used no later than
            # the failed site was last used.
            has_ended_in_loop = last_site_first_index <= last_index_by_site[raised.site]
            if is_same_task and has_jumped_back and has_ended_in_loop:
                keys.add(key)
        return keys

    def _warn_about_risky_retry(
        self, forgotten: Sequence[StoredCheckpoint], *, kept: set[str]
    ) -> None:
        """Warn if a retry will behave in a surprising way.

        That is the case if it repeats a step although a later step is saved, or skips a failed
        step. ``forgotten`` are the rows of the erased exceptions, and ``kept`` the keys of recent
        ones that stay. A step that has succeeded since its exception gets no warning.
        """
        rows = self._checkpoints.store.read() if forgotten or kept else ()
        result_ids = {row.name: row.id for row in rows if _is_step_result(row)}
        last_step = max(result_ids, key=result_ids.__getitem__, default="")
        repeated = [
            self._errors_by_key[row.name].name
            for row in forgotten
            if row.id < result_ids.get(last_step, 0)
        ]
        for name in sorted(set(repeated) - result_ids.keys())[:_MAX_NAMES_IN_WARNING]:
            warn(
                "a retry repeats step %r although the later step %r is saved: "
                "if that undoes the work, raise backwave.GiveUp, or %s",
                *(name, last_step, CLEANUP_ADVICE),
            )
        not_repeated = {self._errors_by_key[key].name for key in kept}
        for name in sorted(not_repeated - result_ids.keys())[:_MAX_NAMES_IN_WARNING]:
            warn(
                "a retry does not repeat step %r, because the job has handled its failure: "
                "to repeat it, raise its exception again, or requeue the job from that step",
                name,
            )

    def _save_step_error(self, call: RememberedCall, error: Exception) -> None:
        """Queue a call's exception for the next save. Warn if a replay could not rebuild it."""
        self._failure_counts[call.name] += 1
        key = ReplayMarker.RAISED.key(call.name, self._failure_counts[call.name])
        encoded = encode_exception(error, mask_secrets=self._checkpoints.mask_secrets)
        try:
            decode_exception(encoded)
        except UndecodablePayload:
            warn(
                "step %r raised %s, which cannot be rebuilt, so a replay after a wait or a restart "
                "will dead-letter the job: catch it inside the call, and raise another exception",
                *(call.name, type(error).__name__),
            )
        self._checkpoints.queue_step_error(Checkpoint(key, encoded))
        self._track_step_error(call, key, error, is_before_wait=False)

    def _track_step_error(
        self, call: RememberedCall, key: str, error: Exception, *, is_before_wait: bool
    ) -> None:
        """Note a raised or replayed exception, for ``clear_errors_for_retry`` to decide on."""
        self._checkpoints.release_step_name(call.name)
        calls_started = len(self._call_sites)
        positions_saved = self._checkpoints.positions_saved
        self._errors_by_key[key] = _RaisedStepError(
            call.name, call.site, calls_started, positions_saved, call.errors_before, is_before_wait
        )
        self._collected_errors_by_site.setdefault(call.site[1:], set()).add(key)
        # The exception carries its key, so that we know it if the attempt fails with it. It gets
        # several keys if it passes through nested calls.
        vars(error)[SAVED_KEYS_ATTRIBUTE] = frozenset(
            {key, *vars(error).get(SAVED_KEYS_ATTRIBUTE, ())}
        )


def warn_about_unsaved_result(name: str) -> None:
    """Warn that the result of the remembered call ``name`` was not saved.

    The call may therefore run again.
    """
    warn("step %r outlasted its attempt, so its result was dropped; it may run again", name)


def _raise_if_transaction_is_broken(name: str) -> None:
    """Name the job's mistake, which would otherwise show as a failure to save the step."""
    if transaction.get_rollback(using=get_config().database):
        raise transaction.TransactionManagementError(
            f"step {name!r} was rolled back, because its call caught a database error or used "
            "set_rollback(): put transaction.atomic() around a statement that may fail, or raise "
            "an exception to roll the step back"
        )


def _is_step_result(row: StoredCheckpoint) -> bool:
    return checkpoint_kind(row.name) is ValueKind.RESULT


def _iter_saved_error_keys(error: BaseException) -> Iterator[str]:
    """Yield the checkpoint keys under which ``error`` is saved.

    This includes the keys of its causes, and of the members of an exception group.
    """
    pending: list[BaseException | None] = [error]
    visited_ids: set[int] = set()
    while pending:
        exception = pending.pop()
        if exception is None or id(exception) in visited_ids:
            continue
        visited_ids.add(id(exception))
        yield from vars(exception).get(SAVED_KEYS_ATTRIBUTE, ())
        pending += exception.exceptions if isinstance(exception, BaseExceptionGroup) else ()
        # People raise RetryAfter or Snooze because of the exception that they are handling.
        pending.append(
            exception.__context__ if isinstance(exception, AttemptSignal) else exception.__cause__
        )
