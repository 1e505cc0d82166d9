"""Saves a job's positions and steps, and stops saving once its attempt has to end.

A *position* says how far a long job has got, and is saved by ``ctx.checkpoint`` or ``ctx.chunks``.

Positions, results and exceptions are all saved as ``Checkpoint`` rows. A *marker* is such a row
with bookkeeping for replays, which is queued and then written with the next save. Saving
*progress*, which means a new position or step, resets the job's failure counts.

A step can end the attempt by raising, as a wait does. The job function might catch that exception,
so it is also kept as the ``ending_error``, which each later step raises again.

On SQLite, an atomic step holds the write lock until it returns. If dozens of jobs take slow ones at
once, some can fail with "database is locked".
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from itertools import chain
from typing import Any, Final, Protocol

from django.core.exceptions import SynchronousOnlyOperation
from django.db import transaction

from backwave_django.conf import get_config
from backwave_django.core.bounds import MAX_POSITION_BYTES
from backwave_django.core.driver.commands import CancelReason
from backwave_django.core.errors import InvalidOption, JobGone, UsageError, ValueDoesNotFit
from backwave_django.core.lifecycle.checkpoints import (
    ALL_WAITS_CHECKPOINT,
    POSITION_CHECKPOINT,
    WAITING_CHECKPOINT,
    Checkpoint,
    FailureCounts,
    FailureCountTracker,
    StoredCheckpoint,
    decode_waits,
)
from backwave_django.core.lifecycle.job import to_job_type_version, to_stored_version
from backwave_django.core.signals import (
    Cancelled,
    CannotReplay,
    Released,
    SavedByNewerVersion,
    SavedValueDoesNotFit,
)
from backwave_django.jobs.runtime.cancellation import AttemptSignals
from backwave_django.jobs.runtime.carried import check_carried_values
from backwave_django.jobs.runtime.saved import CheckpointReadCache, CheckpointReader
from backwave_django.jobs.runtime.saved_codec import (
    decode_checkpoint_value,
    encode_checkpoint_value,
)

#: The key under which ``chunks`` saves a digest of its source. Job functions never see it.
CHUNKS_DIGEST_KEY: Final = "chunks_digest"


class NameUsedTwice(InvalidOption, CannotReplay):
    """Raised if two steps have the same name.

    This ends the job, because a retry would mix up their results.
    """


class CheckpointStore(CheckpointReader, Protocol):
    """The storage for one job's checkpoint positions and step results."""

    def raise_if_in_transaction(self) -> None:
        """Raise ``InsideTransaction`` if the job is in a transaction on any database."""

    def transaction(self) -> AbstractContextManager[None]:
        """Open a transaction on the jobs' database.

        Raises ``InsideTransaction`` if it would be nested.
        """

    def step_transaction(self, name: str) -> AbstractContextManager[None]:
        """Open the transaction in which an atomic step makes its call, and saves its result.

        Unlike ``transaction``, this raises no error once the step is committed. It raises
        ``Released`` if it cannot tell whether the step is committed.
        """

    def save(self, checkpoint: Checkpoint, *, failure_counts: FailureCounts | None) -> bool:
        """Save a value in the open transaction.

        Returns false if the caller must roll back.
        """

    def save_checkpoints_after_lease(self, checkpoints: Sequence[Checkpoint]) -> bool:
        """Save new values after the lease has ended.

        Returns false if another attempt has started.
        """

    def pause_and_should_retry(self, error: Exception, *, tries: int) -> bool:
        """Drop a connection that has failed, and pause. Return whether to try again."""


class NullCheckpointStore:
    """The checkpoint store of a job function that is called directly. It keeps nothing."""

    def raise_if_in_transaction(self) -> None:
        """Do nothing, because a direct call may run inside the caller's transaction."""

    def transaction(self) -> AbstractContextManager[None]:
        """Open a transaction, or a savepoint in the caller's."""
        return transaction.atomic(using=get_config().database)

    def step_transaction(self, name: str) -> AbstractContextManager[None]:  # noqa: ARG002 - as on every store
        """Open a transaction, or a savepoint in the caller's."""
        return self.transaction()

    def read(self, names: Sequence[str] | None = None) -> Sequence[StoredCheckpoint]:  # noqa: ARG002 - as on every store
        """Return no values, so that each direct call starts from the beginning."""
        return ()

    def save(self, checkpoint: Checkpoint, *, failure_counts: FailureCounts | None) -> bool:  # noqa: ARG002 - as on every store
        """Return true, so that the block's writes are committed."""
        return True

    def save_checkpoints_after_lease(self, checkpoints: Sequence[Checkpoint]) -> bool:  # noqa: ARG002 - as on every store
        """Save nothing and return false, because a direct call has no later attempt."""
        return False

    def pause_and_should_retry(self, error: Exception, *, tries: int) -> bool:  # noqa: ARG002 - as on every store
        """Return false, which means not to try again.

        The connection belongs to the caller.
        """
        return False


class AttemptCheckpoints:
    """Reads and saves the positions and steps of one attempt. Created at first use.

    ``upcast`` converts a position that an older ``version`` of the job type has saved.
    ``on_step_result`` gets the name and the encoded result of each call and event.
    ``mask_secrets`` masks what a saved exception may only contain in encrypted form.
    """

    def __init__(
        self,
        store: CheckpointStore,
        signals: AttemptSignals,
        *,
        failure_counts: FailureCounts | None = None,
        wire_name: str | None = None,
        version: int = 1,
        upcast: Callable[[Any, int], Any] = lambda position, _version: position,
        on_step_result: Callable[[str, str], None] = lambda _name, _encoded: None,
        mask_secrets: Callable[[str], str] = str,
    ) -> None:
        self.mask_secrets: Final = mask_secrets
        self.on_step_result: Final = on_step_result
        self.store: Final = store
        self.wire_name: Final = wire_name
        self.saved: Final = CheckpointReadCache(store)
        #: The exception that ends this attempt. No step starts once it is set.
        self.ending_error: BaseException | None = None
        #: Whether a loop of ``chunks`` is running, and whether one was left before its end.
        self.in_loop = self.has_left_loop = False
        #: The row names of the remembered calls' exceptions after which no step or position has
        #: been saved yet.
        self.trailing_error_keys: Final[set[str]] = set()
        #: How many positions this attempt has saved.
        self.positions_saved = 0
        self._signals = signals
        self._failure_counts = FailureCountTracker(failure_counts or FailureCounts())
        self._version = version
        self._upcast = upcast
        self._used_step_names: set[str] = set()
        #: The positions that earlier attempts have left. Saving the same one again is no progress.
        self._initial_positions: dict[str, str] = {}
        #: The current value of each position that this attempt has read or saved.
        self._positions: dict[str, Checkpoint] = {}
        #: One entry for each call of ``queue_markers``, which stays until it has been committed.
        self._queued_markers: list[Iterable[Checkpoint]] = []
        #: The entries that the open transaction has yet to write.
        self._markers_for_transaction: list[Iterable[Checkpoint]] = []
        self._last_step_error: Checkpoint | None = None
        #: The waits that the job may skip by resuming from its own position.
        self._skippable_waits: set[str] = set()
        self._has_unentered_checkpoint = False

    def position(self) -> Any:
        """Return the position that the job function has saved.

        Returns ``None`` if the job must start from the beginning.
        """
        row = self.saved.rows.get(POSITION_CHECKPOINT)
        waiting = self.saved.rows.get(WAITING_CHECKPOINT)
        # If the position was saved before the job's last wait, resuming from it could jump over
        # that wait. When the position is first read, note the waits at which that run stopped, so
        # that ``check_no_wait_is_skipped`` can detect this.
        if (
            row
            and waiting
            and row.run <= waiting.run
            and POSITION_CHECKPOINT not in self._positions
        ):
            rows = self.store.read([WAITING_CHECKPOINT, ALL_WAITS_CHECKPOINT])
            waits = decode_waits({row.name: row.value for row in rows if row.run == waiting.run})
            self._skippable_waits = {wait.name for wait in waits}
        return self.position_and_digest(POSITION_CHECKPOINT)[0]

    def position_and_digest(self, name: str) -> tuple[Any, int | None]:
        """Return the position ``name``, and the digest of its source that ``chunks`` saved with it.

        Either may be ``None``. If an older version of the job type saved the position, it is
        upcast, and the digest is dropped.
        """
        saved = self._get_saved_position(name)
        if not saved.saves:
            return None, None
        if saved.version >= self._version:
            position = self.decode(saved.value, where="position")
            return position, _pop_chunks_digest(position)

        def upcast(position: Any) -> Any:
            _pop_chunks_digest(position)
            return self._upcast(position, saved.version)

        return self.decode(saved.value, where="position", upcast=upcast), None

    def decode(self, text: str, *, where: str, upcast: Callable[[Any], Any] | None = None) -> Any:
        """Decode a saved value.

        If it no longer fits its class, this ends the attempt, so that ``except Exception`` cannot
        take a step that has succeeded for one that has failed.
        """
        try:
            return decode_checkpoint_value(
                text, wire_name=self.wire_name, where=where, upcast=upcast
            )
        except ValueDoesNotFit as error:
            raise self.record_ending_error(SavedValueDoesNotFit(error.problem)) from error.__cause__

    def checkpoint[T](
        self,
        position: object,
        block_value: T,
        *,
        name: str = POSITION_CHECKPOINT,
        may_stop: bool = True,
    ) -> AbstractContextManager[T]:
        """Return a context manager that saves ``position`` when its block ends.

        The context manager yields ``block_value``. Without ``may_stop``, the caller must call
        ``raise_if_stop_requested`` itself after the commit.
        """
        with self.end_attempt_on_usage_error():
            self.check_last_checkpoint_entered()
            if position is None:
                hint = 'must not be None, which means the beginning: save a value such as "end"'
                raise InvalidOption("position", position, hint)
            encoded = encode_checkpoint_value(
                position, wire_name=self.wire_name, where="position", limit=MAX_POSITION_BYTES
            )
        block = self._checkpoint_transaction(name, encoded, block_value, may_stop=may_stop)
        self._has_unentered_checkpoint = True
        return block

    def check_last_checkpoint_entered(self) -> None:
        """Raise ``UsageError`` if the last ``ctx.checkpoint()`` was never entered.

        It only saves its position as part of a ``with`` statement.
        """
        if self._has_unentered_checkpoint:
            raise UsageError(
                "the previous checkpoint saved nothing: use `with ctx.checkpoint(position):`, "
                "or `with chunk as rows:` for a chunk"
            )

    @contextmanager
    def _checkpoint_transaction[T](
        self, name: str, encoded: str, block_value: T, *, may_stop: bool
    ) -> Iterator[T]:
        self._has_unentered_checkpoint = False
        self.raise_if_cannot_continue()
        with self.end_attempt_on_usage_error():
            self.store.raise_if_in_transaction()
        previous = self._get_saved_position(name)
        with self.save_transaction():
            yield block_value
            is_progress = encoded != self._initial_positions.get(name)
            self.save(previous._replace(value=encoded), differs=is_progress)
        # Update this only after the commit. If the commit gets no response, the attempt saves
        # nothing more, because the database's state is unknown.
        self._positions[name] = Checkpoint(name, encoded, self._version, previous.saves + 1)
        self.positions_saved += 1
        if may_stop:
            self.raise_if_stop_requested()

    def begin_step(self, name: str) -> None:
        """Reserve ``name`` for a remembered call or a wait.

        Raises if the name is taken, or if no step is allowed at this point.
        """
        if self.ending_error is not None:
            raise self.ending_error
        if self.in_loop:
            raise self.make_fatal_replay_error(
                f"step {name!r} is inside a chunks() loop, where a later attempt would skip it: "
                "remember the rows' IDs, and use a plain loop over batches of them"
            )
        self.store.raise_if_in_transaction()
        check_carried_values()  # A step's own writes commit before its result is saved.
        if name in self._used_step_names:
            hint = "was already used in this attempt; give each call a unique name"
            raise self.record_ending_error(NameUsedTwice("name", name, hint))
        self._used_step_names.add(name)

    def release_step_name(self, name: str) -> None:
        """Let the job function use ``name`` again, because its call has raised."""
        self._used_step_names.discard(name)

    def take(self, key: str) -> StoredCheckpoint | None:
        """Return the value that an earlier attempt saved under ``key``, or ``None``.

        Its ``version`` is that of the job type, without the offset that flags typed values in the
        table. If that is newer than this process's code, the attempt ends.
        """
        if (saved := self.saved.take(key)) is None:
            return None
        version = to_job_type_version(saved.version)
        try:
            raise_if_saved_by_newer_version(version, known=self._version)
        except SavedByNewerVersion as error:
            self.ending_error = error
            raise
        return saved if version == saved.version else saved._replace(version=version)

    def raise_if_cannot_continue(self) -> None:
        """Raise if the job must not start new work.

        That is the case if its attempt is ending, or if it has skipped a wait.
        """
        if self.ending_error is not None:
            raise self.ending_error
        self.check_no_wait_is_skipped()

    def check_no_wait_is_skipped(self) -> None:
        """Raise ``CannotReplay`` if the job has skipped the wait that it woke from.

        This happens if ``ctx.position`` makes it resume after that wait.
        """
        if self._skippable_waits and self._skippable_waits.isdisjoint(self._used_step_names):
            raise self.make_fatal_replay_error(
                f"ctx.position has skipped the wait {min(self._skippable_waits)!r} and the code "
                "after it: in a loop, put the wait before the checkpoint, or raise backwave.Snooze"
            )

    def make_fatal_replay_error(self, reason: str) -> CannotReplay:
        """Return a ``CannotReplay`` for the caller to raise.

        It ends the attempt even if the job function catches it.
        """
        return self.record_ending_error(CannotReplay(reason))

    @contextmanager
    def end_attempt_on_usage_error(self) -> Iterator[None]:
        """Make a usage error in the block end the attempt, even if the job function catches it.

        Otherwise ``except Exception`` would let the job succeed without the work of that step.
        """
        try:
            yield
        except (UsageError, SynchronousOnlyOperation) as error:
            if self.ending_error is None and not isinstance(error, JobGone):
                # This records the error that ends the attempt. The job function still sees the
                # original one.
                self.make_fatal_replay_error(str(error)).__cause__ = error
            raise

    def record_ending_error[E: BaseException](self, error: E) -> E:
        """Record ``error`` as the exception that ends the attempt.

        Returns ``error``, so that the caller can raise it.
        """
        self.ending_error = error
        return error

    def queue_markers(self, markers: Iterable[Checkpoint]) -> None:
        """Queue marker rows, which the next save writes.

        Markers are bookkeeping for replays. It must be possible to iterate over ``markers`` more
        than once.
        """
        self._queued_markers.append(markers)

    def queue_step_error(self, exception: Checkpoint) -> None:
        """Queue the exception of a remembered call.

        It is saved before another call is made.
        """
        self.queue_markers([exception])
        self.trailing_error_keys.add(exception.name)
        self._last_step_error = exception

    def commit_queued_step_error(self) -> None:
        """Commit the queued marker rows if they include an exception.

        Call this before the next remembered call. That call may undo the work of the failed one, so
        a replay must take the same branch even if the process dies. This is not job progress.
        """
        last_error = self._last_step_error
        trailing_error_keys = set(self.trailing_error_keys)
        # ``queue_step_error`` has queued it as a list of one, which is gone once it is committed.
        if last_error is not None and [last_error] in self._queued_markers:
            self._commit_with_reconnect(last_error.name, self._save_queued_markers)
            # The commit has cleared these keys, but no step has followed their exceptions yet.
            self.trailing_error_keys.update(trailing_error_keys)

    @contextmanager
    def save_transaction(
        self, *, with_markers: bool = True, atomic_step: str | None = None
    ) -> Iterator[None]:
        """Open a transaction for calls of ``save``, or for the ``atomic_step`` of that name.

        If ``with_markers`` is true, the first of these calls also writes the queued marker rows.
        They leave the queue only at the commit. A rollback restores the failure counts in memory.
        """
        previous_counts = self._failure_counts
        markers = self._queued_markers[:] if with_markers else []
        followed_errors = set(self.trailing_error_keys) if with_markers else set()
        store = self.store
        block = store.transaction() if atomic_step is None else store.step_transaction(atomic_step)
        try:
            with block:
                # Leave the markers to the first ``save``. Writing them now would lock the lease
                # while the job's own code runs in this transaction.
                self._markers_for_transaction = markers
                check_carried_values()
                yield
                check_carried_values()
        except BaseException:
            self._failure_counts = previous_counts
            raise
        del self._queued_markers[: len(markers)]
        self.trailing_error_keys.difference_update(followed_errors)

    def save(self, checkpoint: Checkpoint, *, differs: bool) -> None:
        """Save a value, or raise ``Released``.

        ``differs`` says whether the value counts as job progress.
        """
        if not self.try_save(checkpoint, differs=differs):
            message = (
                "nothing was saved: the lease is lost, or an earlier commit could not be confirmed"
            )
            raise self.record_ending_error(Released(message))

    def try_save(self, checkpoint: Checkpoint, *, differs: bool) -> bool:
        """Save a value, and return whether that succeeded.

        ``differs`` says whether the value counts as job progress.
        """
        self._save_queued_markers()
        counts = self._failure_counts.after_checkpoint(checkpoint.name, differs=differs)
        versioned = self._add_version(checkpoint)
        is_saved = self.store.save(
            versioned, failure_counts=counts.counts_to_store(self._failure_counts)
        )
        self._failure_counts = counts if is_saved else self._failure_counts
        return is_saved

    def _add_version(self, checkpoint: Checkpoint) -> Checkpoint:
        return checkpoint._replace(version=to_stored_version(self._version, checkpoint.value))

    def _save_queued_markers(self) -> None:
        markers, self._markers_for_transaction = self._markers_for_transaction, []
        for marker in chain.from_iterable(markers):
            self.save(marker, differs=False)

    def commit_step_result(self, result: Checkpoint) -> None:
        """Commit the result of a remembered call.

        This reconnects if necessary, so that the result is not lost.
        """
        self._commit_with_reconnect(result.name, lambda: self.save(result, differs=True))

    def try_save_result_after_lease(self, result: Checkpoint) -> bool:
        """Save the result of a remembered call after the lease has ended.

        Returns whether that succeeded.
        """
        checkpoints = [*chain.from_iterable(self._queued_markers), result]
        return self.store.save_checkpoints_after_lease(
            [self._add_version(checkpoint) for checkpoint in checkpoints]
        )

    def _commit_with_reconnect(self, name: str, save: Callable[[], None]) -> None:
        """Call ``save`` in a transaction, and try again for as long as the store says so.

        A commit may have succeeded although the connection failed. ``name`` is a row that ``save``
        writes, so if that row exists, nothing is saved again.
        """
        tries = 0
        marker_count = len(self._queued_markers)
        while True:
            try:
                if tries and self.store.read([name]):  # Only the commit's response was lost.
                    del self._queued_markers[:marker_count]
                    return
                marker_count = len(self._queued_markers)
                with self.save_transaction():
                    save()
            except Exception as error:
                tries += 1
                if not self.store.pause_and_should_retry(error, tries=tries):
                    raise
            else:
                return

    def raise_if_stop_requested(self) -> None:
        """Raise ``Cancelled`` after a stop request, or ``Released`` during a shutdown."""
        self.raise_if_cancel_requested()
        if self._signals.stopping:
            raise self.record_ending_error(Released("the pump is shutting down"))

    def raise_if_timed_out(self) -> None:
        """Raise ``Cancelled`` after a timeout."""
        if self._signals.cancel_reason is CancelReason.TIMEOUT:
            self.raise_if_cancel_requested()

    def raise_if_cancel_requested(self) -> None:
        """Raise ``Cancelled`` after a stop request."""
        reason = self._signals.cancel_reason
        if reason is not None:
            raise self.record_ending_error(Cancelled(f"stop requested: {reason}"))

    def _get_saved_position(self, name: str) -> Checkpoint:
        """Return the saved position ``name``. Its ``saves`` is 0 if none was saved."""
        if name not in self._positions:
            saved = self.take(name)
            if saved is None:
                self._positions[name] = Checkpoint(name, "null")
            else:
                self._positions[name] = Checkpoint(name, saved.value, saved.version, saved.saves)
                self._initial_positions[name] = saved.value
        return self._positions[name]


def _pop_chunks_digest(position: object) -> int | None:
    return position.pop(CHUNKS_DIGEST_KEY, None) if isinstance(position, dict) else None


def raise_if_saved_by_newer_version(saved: int, *, known: int) -> None:
    """Raise ``SavedByNewerVersion`` if a newer job type version saved a value."""
    if saved > known:
        raise SavedByNewerVersion(
            f"version {saved} of the job type saved the value, this process knows version {known}"
        )
