"""Stores a job's checkpoints while it holds its lease, on the connection of the job's thread.

``jobs.runtime`` decides what to save, and calls ``LeasedCheckpoints`` to do it.

Saving progress can reset the job's *failure counts*, such as the attempts that it has used. The
pump has a copy of those counts, which this module keeps in step with commits and rollbacks.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import datetime
from typing import Final
from uuid import UUID

from django.db import Error as DatabaseError
from django.db import connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper
from django.utils.asyncio import async_unsafe

from backwave_django.core.errors import InsideTransaction, JobTimedOut, StoreError, StoreUnavailable
from backwave_django.core.lifecycle.checkpoints import (
    Checkpoint,
    FailureCounts,
    ReplayMarker,
    StoredCheckpoint,
    checkpoint_kind,
)
from backwave_django.core.signals import Released
from backwave_django.jobs.runtime.cancellation import AttemptSignals
from backwave_django.logs import SafeLogger
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.attempts.atomic import AtomicRunner, warn_on_other_database_writes
from backwave_django.pumps.attempts.transaction_errors import name_likely_cause
from backwave_django.pumps.reporting.variables import log_error_without_secrets
from backwave_django.store.opening import open_job_transaction
from backwave_django.store.sql.faults import is_access_error, is_outage

logger = SafeLogger("backwave.job")

#: With pauses of up to a second, these tries to save a step's result outlast a 5 min outage.
_MAX_SAVE_TRIES: Final = 300


class LeasedCheckpoints:
    """Reads and saves the checkpoints of one running attempt, on the job's own connection."""

    def __init__(self, assignment: Assignment, transactions: AtomicRunner) -> None:
        self._assignment = assignment
        self._store = transactions.open_store()
        self._clock = transactions.clock
        self._max_wait = transactions.max_wait
        #: The first checkpoint that the open transaction has saved, and the job's failure counts
        #: from before that, which apply again after a rollback.
        self._uncommitted: tuple[Checkpoint, FailureCounts] | None = None

    @contextmanager
    def transaction(self) -> Iterator[None]:
        """Run the block in a transaction.

        Raises ``InsideTransaction`` if one is already open.
        """
        self.raise_if_in_transaction()
        executor = self._store.executor
        wire_name = self._assignment.job.wire_name
        try:
            with (
                open_job_transaction(executor, durable=True),
                self._assignment.fenced_transaction(connections[executor.using]),
                warn_on_other_database_writes(
                    "a checkpoint", wire_name=wire_name, using=executor.using
                ),
            ):
                yield
        except BaseException as error:
            # ``save`` may have reset the failure counts. If they stayed so after a rollback, a job
            # whose commit always fails would never run out of attempts.
            if self._uncommitted is not None:
                checkpoint, earlier_counts = self._uncommitted
                if not self._is_committed(checkpoint):
                    self._assignment.set_failure_counts(earlier_counts)
            if isinstance(error, Exception) and self._assignment.loses_transactions:
                # The job must not handle this as a failure, because its retry may have succeeded.
                raise Released(
                    "the transaction was ended, because the job has timed out"
                ) from error
            raise
        finally:
            self._uncommitted = None

    @contextmanager
    def step_transaction(self, name: str) -> Iterator[None]:
        """Run an atomic step in a transaction, and raise no error once that is committed.

        Otherwise the job could catch the error, and undo a step that a replay finds finished.
        """
        job = self._assignment.job
        wrapper = connections[self._store.executor.using]
        # The driver-level connection that gets the commit. ``None`` until the step has returned.
        committing_on = None
        committed: list[bool] = []
        try:
            with self.transaction():
                # This callback comes first, because those of the step may raise.
                transaction.on_commit(lambda: committed.append(True), self._store.executor.using)
                yield
                committing_on = wrapper.connection
        except JobTimedOut as error:
            if committed:
                raise Released(f"the job timed out after it had committed step {name!r}") from error
            raise
        except Exception as error:
            if committed:
                message = "job %s: committed step %r, but an on_commit callback failed"
                log_error_without_secrets(message, job.job_id, name, error=error, job=job)
            elif committing_on is not None and _has_broken(wrapper, raw=committing_on):
                # On a connection that still works, the server has refused the commit, which is a
                # plain failure of the step.
                self._confirm_commit(name, error)
            else:
                raise

    def _confirm_commit(self, name: str, error: Exception) -> None:
        """Raise ``Released`` unless a step whose commit got no response is stored.

        A step that is not stored yet may still be committing. So only a new attempt may repeat it:
        if the first commit has landed by then, the second result cannot be saved.
        """
        with suppress(StoreError, DatabaseError):
            connections[self._store.executor.using].close()
            if self.read([name]):
                logger.warning(
                    "job %s: committed step %r, but the database's response was lost; the step's "
                    "on_commit callbacks have not run, and the job continues on a new session",
                    self._assignment.job.job_id,
                    name,
                )
                return
        raise Released(f"the commit of step {name!r} could not be confirmed") from error

    def _is_committed(self, checkpoint: Checkpoint) -> bool:
        """Return whether the stored checkpoint has been saved more often than ``checkpoint``."""
        with suppress(StoreError, DatabaseError):
            return any(stored.saves > checkpoint.saves for stored in self.read([checkpoint.name]))
        return False

    @async_unsafe
    def raise_if_in_transaction(self) -> None:
        """Raise ``InsideTransaction`` if the job has a transaction open on any database.

        A wait or a crash would roll that transaction back. The step would stay saved, so no replay
        would repeat the lost writes.
        """
        for wrapper in connections.all(initialized_only=True):
            if is_in_transaction(wrapper):
                raise InsideTransaction(
                    "checkpoints, remembered calls and waits commit on their own: use them "
                    "outside transaction.atomic(), and not in a job with atomic=True (a "
                    f"transaction is open on {wrapper.alias!r})"
                )

    def pause_and_should_retry(self, error: Exception, *, tries: int) -> bool:
        """Close the connection and pause, if ``error`` is an outage.

        Returns whether to retry.
        """
        wrapper = connections[self._store.executor.using]
        if wrapper.in_atomic_block or not is_worth_retrying(error, tries=tries):
            return False
        if tries == 1 and not self._store.executor.database.has_one_writer:
            logger.warning(
                "job %s continues on a new database session, without any settings or locks that "
                "it had in the old one, because saving a step failed with %s",
                self._assignment.job.job_id,
                type(error).__name__,
            )
        with suppress(DatabaseError):
            wrapper.close()
        return pause_before_retry(self._assignment.signals, tries=tries)

    def read(self, names: Sequence[str] | None = None) -> Sequence[StoredCheckpoint]:
        """Return the named checkpoints, oldest first.

        With ``None``, this lists all checkpoints, but without their values.
        """
        return self._store.read_checkpoints(job_id=self._assignment.job.job_id, names=names)

    def now(self) -> datetime:
        """Return the time by the pump's clock."""
        return self._clock.now()

    def is_cancel_requested(self) -> bool:
        """Return whether the job was asked to stop, even if its pump has not heard of it yet."""
        return self._store.is_cancel_requested(self._assignment.job.lease_id)

    def await_jobs(self, gathered: Sequence[UUID]) -> None:
        """Make the running job wait for exactly the ``gathered`` jobs, in the open transaction."""
        self._store.await_jobs(self._assignment.job.job_id, gathered)

    def find_kept_keys(self) -> dict[str, str]:
        """Return the limit keys under which a slot stays taken while this job waits.

        The slot is kept by this job, or by one that waits for it through ``ctx.gather``. Each key
        maps to the name of that job.
        """
        keepers = self._store.find_keepers_waiting_for(self._assignment.job.job_id)
        return {keeper.kept_key: keeper.wire_name for keeper in keepers}

    def save(self, checkpoint: Checkpoint, *, failure_counts: FailureCounts | None) -> bool:
        """Save ``checkpoint`` if the job still holds its lease.

        If this returns false, the caller must roll back.
        """
        try:
            saved = self._store.save_checkpoint(
                checkpoint,
                lease_id=self._assignment.job.lease_id,
                failure_counts=failure_counts,
                max_wait=self._max_wait,
                now=self._clock.now(),
            )
        except StoreError as error:
            explained = name_likely_cause(error)
            raise explained from explained.__cause__
        # A replay marker is only a note for replays that is saved together with a step, so it
        # leaves the failure counts alone.
        if saved and not isinstance(checkpoint_kind(checkpoint.name), ReplayMarker):
            self._uncommitted = self._uncommitted or (
                checkpoint,
                self._assignment.job.failure_counts,
            )
            self._assignment.set_failure_counts_if_given(failure_counts)
        return saved

    def save_checkpoints_after_lease(self, checkpoints: Sequence[Checkpoint]) -> bool:
        """Save checkpoints after the lease has ended.

        Returns false if a newer attempt has begun.
        """
        job = self._assignment.job
        return self._store.save_checkpoints_after_lease(
            job.job_id, checkpoints, run=job.run, now=self._clock.now()
        )


def _has_broken(wrapper: BaseDatabaseWrapper, *, raw: object) -> bool:
    """Return whether the driver's connection ``raw`` has broken.

    Django drops a connection that breaks during a commit, but keeps one that breaks just after it.
    """
    return wrapper.connection is not raw or not wrapper.is_usable()


def is_worth_retrying(error: Exception, *, tries: int) -> bool:
    """Return whether a write that has failed ``tries`` times may work on a new connection."""
    is_transient = isinstance(error, StoreUnavailable) or is_outage(error)
    # The database user may have been replaced, and then a new connection works.
    is_transient |= tries == 1 and is_access_error(error)
    return is_transient and tries <= _MAX_SAVE_TRIES


def pause_before_retry(signals: AttemptSignals, *, tries: int) -> bool:
    """Pause after a failed write. Return false if a stop request has ended the pause."""
    # The first retry is immediate, because the server may only have closed an idle connection.
    return tries == 1 or not signals.wait(min(0.1 * tries, 1.0))


def is_in_transaction(wrapper: BaseDatabaseWrapper) -> bool:
    """Return whether the job has a transaction open. That of a test case does not count."""
    if not wrapper.in_atomic_block:
        return wrapper.connection is not None and not wrapper.autocommit
    # This is how Django's own durable blocks tell a test's transaction from the code's.
    return not getattr(wrapper.atomic_blocks[-1], "_from_testcase", False)
