"""Atomic jobs: their writes and their success are committed together, or not at all.

The job function runs in a transaction on Django's connection to the jobs' database. When it
returns, its outcome is applied in that transaction, fenced by its lease. These are the last
statements before the commit, so the lease's row is locked only briefly. Any other result rolls
back, and the pump reports it as for any other job. ``core.driver.atomic`` decides what follows from
each result.

On SQLite, the transaction of a job that hangs in a loop over ``queryset.iterator()`` cannot be
ended from outside. The job keeps the write lock until the worker is restarted.
"""

import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from datetime import timedelta
from typing import Any, Final

from django.db import connections, transaction
from msgspec import Struct, field

from backwave_django.core.driver import atomic
from backwave_django.core.driver import events as e
from backwave_django.core.driver.call_outcomes import repeat_for_each_job
from backwave_django.core.errors import StoreError
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.outcomes import Outcome
from backwave_django.core.signals import Cancelled
from backwave_django.jobs.runtime.cancellation import AttemptSignals
from backwave_django.jobs.runtime.carried import check_carried_values
from backwave_django.jobs.tags import CARRY_TAG_PREFIX
from backwave_django.logs import SafeLogger, warn_once
from backwave_django.pumps.attempts.assignment import STILL_WAITING, Assignment
from backwave_django.pumps.attempts.transaction_errors import (
    is_caused_by_job,
    is_closed_by_job,
    is_temporary,
    is_write_refused,
    name_likely_cause,
)
from backwave_django.pumps.clock import Clock
from backwave_django.pumps.reporting.progress import ProgressBuffer
from backwave_django.pumps.reporting.tracebacks import failure_from_exception
from backwave_django.pumps.reporting.variables import log_error_without_secrets
from backwave_django.store.opening import open_job_transaction
from backwave_django.store.sql.faults import (
    database_errors,
    is_invalid_value_error,
    is_sqlite_busy,
    sqlstate,
)
lazy from backwave_django.store.store import DatabaseStore

logger = SafeLogger("backwave.job")

#: The server ended a transaction that was idle for too long, or that lasted too long.
_IDLE_IN_TRANSACTION_TIMEOUT = "25P03"
_TRANSACTION_TIMEOUT = "25P04"
_STOP_CHECK_SECONDS: Final = 0.1
#: SQLite gives its write lock to any waiter. So atomic jobs wait for it one at a time, which leaves
#: the pump's heartbeats and the site's requests a fair chance.
_write_lock_turn: Final = threading.Lock()


class _RollBack(Exception):
    """An exception that rolls an atomic job back. ``ended`` says how the attempt ended."""

    def __init__(self, ended: e.ReportableAttemptEnd) -> None:
        super().__init__()
        self.ended = ended


class _ReportFailed(Exception):
    """An exception that rolls an atomic job back, because recording its success has failed."""

    def __init__(self, outcome: Outcome, error: StoreError, *, is_known_fault_of_job: bool) -> None:
        super().__init__(str(error))
        self.outcome = outcome
        self.error = error.__cause__ or error
        self.is_known_fault_of_job = is_known_fault_of_job


class AtomicRunner(Struct, frozen=True, kw_only=True):
    """Runs a job function and records its success in one transaction. Workers share it.

    ``open_store`` returns a store on Django's connection of the calling thread. ``max_wait`` limits
    the wait for a locked lease or job.
    """

    open_store: Callable[[], DatabaseStore]
    clock: Clock
    max_wait: timedelta | None
    progress: ProgressBuffer = field(default_factory=ProgressBuffer)

    def run(
        self,
        assignment: Assignment,
        body: Callable[[], e.ReportableAttemptEnd],
        *,
        failed: Callable[[BaseException], e.ReportableAttemptEnd],
    ) -> e.AttemptEnded:
        """Call ``body`` in a transaction that commits only on success. Return how it ended.

        ``body`` runs the job function and must not raise. ``failed`` turns an exception into a
        failure event.
        """
        store = self.open_store()
        using = store.executor.using
        wire_name = assignment.job.wire_name
        try:
            with ExitStack() as stack:
                self._begin_or_release(stack, store, assignment)
                # This hook comes first, because the job function's hooks may raise after the
                # commit.
                transaction.on_commit(assignment.note_commit, using=using)
                with (
                    assignment.fenced_transaction(connections[using]),
                    warn_on_other_database_writes(
                        "an atomic job", wire_name=wire_name, using=using
                    ),
                ):
                    ended = body()
                self._record_success_or_roll_back(store, assignment, ended)
        except _RollBack as rollback:
            return rollback.ended
        except _ReportFailed as refusal:
            return _build_event_for_failed_report(store, assignment.job, refusal, failed)
        except BaseException as error:
            if not assignment.has_committed:
                return self._on_transaction_error(store, assignment, error, failed=failed)
            message = "committed job %s, but a step after the commit failed"
            log_error_without_secrets(
                message, assignment.job.job_id, error=error, job=assignment.job
            )
        return e.AttemptCommitted(lease_id=assignment.job.lease_id)

    def _begin_or_release(
        self, stack: ExitStack, store: DatabaseStore, assignment: Assignment
    ) -> None:
        """Begin the job's transaction on ``stack``.

        If that fails, or the job must stop, this raises ``_RollBack`` with a release. The function
        has not begun, so the job must not use an attempt.
        """
        job = assignment.job
        signals = assignment.signals
        failure = None
        assignment.set_waited_until(STILL_WAITING)
        try:
            with suppress(Cancelled):  # It ends the wait for a connection.
                _enter_transaction(stack, store, signals)
        except Exception as error:
            failure = failure_from_exception(error, job)
            logger.warning("job %s: could not begin its transaction: %s", job.job_id, error)
        now = self.clock.now()
        assignment.set_waited_until(now)
        if failure or signals.stopping or signals.cancel_reason:
            started_at = assignment.began_at or now
            raise _RollBack(
                e.AttemptReleased(lease_id=job.lease_id, started_at=started_at, failure=failure)
            )

    def _record_success_or_roll_back(
        self, store: DatabaseStore, assignment: Assignment, ended: e.ReportableAttemptEnd
    ) -> None:
        """Record a success in the job's transaction.

        Raises ``_ReportFailed`` if the database refuses that, and ``_RollBack`` for any other end.
        """
        now = self.clock.now()
        outcome = atomic.decide_commit_or_rollback(
            ended, job=assignment.job, counts=assignment.is_result_valid, now=now
        )
        if not isinstance(outcome, Outcome):
            raise _RollBack(outcome)
        if CARRY_TAG_PREFIX in assignment.job.tags:
            check_carried_values()
        (outcome,) = self.progress.attach_progress([outcome])
        outcomes = repeat_for_each_job(assignment.job, outcome)
        try:
            row = store.report_in_transaction(*outcomes, max_wait=self.max_wait, now=now)
        except StoreError as error:
            is_fault_of_job = self._is_transaction_timeout(
                error, reporting_for=self.clock.now() - now
            ) or is_closed_by_job(connections[store.executor.using])
            raise _ReportFailed(outcome, error, is_known_fault_of_job=is_fault_of_job) from error
        release_event = atomic.release_event_if_unrecorded(outcome, row)
        if release_event is not None:
            raise _RollBack(release_event)
        assignment.committing = True

    def _is_transaction_timeout(self, error: StoreError, *, reporting_for: timedelta) -> bool:
        """Return whether ``error`` means that the job exceeded a server's transaction timeout.

        A retry would exceed it too. The result is false if recording the outcome took ``max_wait``
        or longer. Only a frozen process takes that long, which is not the job's fault.
        """
        if self.max_wait is not None and reporting_for >= self.max_wait:
            return False
        return sqlstate(error) in {_IDLE_IN_TRANSACTION_TIMEOUT, _TRANSACTION_TIMEOUT}

    def _on_transaction_error(
        self,
        store: DatabaseStore,
        assignment: Assignment,
        error: BaseException,
        *,
        failed: Callable[[BaseException], e.ReportableAttemptEnd],
    ) -> e.AttemptEnded:
        """Return the event for an attempt whose transaction could not commit."""
        job = assignment.job
        began_at = assignment.began_at
        assert began_at is not None, "a body has begun"
        # If the commit itself has met an outage, it may have succeeded, so we ask the database
        # below. Any other error fails the attempt.
        if not (assignment.committing and is_temporary(error)):
            assignment.committing = False
            return failed(error)
        recorded = assignment.committing = self._is_success_committed(store, job)
        if recorded:
            logger.warning(
                "committed job %s, although the database's response was lost", job.job_id
            )
        return atomic.resolve_unconfirmed_commit(
            job.lease_id,
            started_at=began_at,
            recorded=recorded,
            failure=failure_from_exception(error, job),
        )

    def _is_success_committed(self, store: DatabaseStore, job: LeasedJob) -> bool:
        """Return whether the job's success was committed, or false if that cannot be read."""
        try:
            connections[store.executor.using].close()
            return self.open_store().has_run_succeeded(job_id=job.job_id, run=job.run)
        except (StoreError, Cancelled) as fault:  # Cancelled ends the wait for a connection
            logger.warning("job %s: could not confirm the commit: %s", job.job_id, fault)
            return False


def _enter_transaction(stack: ExitStack, store: DatabaseStore, signals: AttemptSignals) -> None:
    """Begin a job's transaction on ``stack``, unless the job is asked to stop first.

    On SQLite, this waits for the write lock for any length of time.
    """
    executor = store.executor
    if not executor.database.has_one_writer:
        stack.enter_context(open_job_transaction(executor))
        return
    while not (signals.stopping or signals.cancel_reason):
        if not _write_lock_turn.acquire(timeout=_STOP_CHECK_SECONDS):
            continue
        try:
            stack.enter_context(open_job_transaction(executor))
        except database_errors() as error:
            if not is_sqlite_busy(error):
                raise
            signals.wait(_STOP_CHECK_SECONDS)  # The project's timeout may be zero.
        else:
            return
        finally:
            _write_lock_turn.release()


def _build_event_for_failed_report(
    store: DatabaseStore,
    job: LeasedJob,
    refusal: _ReportFailed,
    failed: Callable[[BaseException], e.ReportableAttemptEnd],
) -> e.ReportableAttemptEnd:
    """Return the event for an attempt whose outcome the database refused, after the rollback."""
    outcome = refusal.outcome
    error = refusal.error
    if is_invalid_value_error(error):
        return e.AttemptOutputRefused(
            lease_id=outcome.lease_id,
            started_at=outcome.started_at,
            finished_at=outcome.finished_at,
            failure=failure_from_exception(error, job),
        )
    if refusal.is_known_fault_of_job or is_caused_by_job(error, store.executor):
        return failed(name_likely_cause(error))
    logger.warning("rolled back and released job %s: %s", outcome.job_id, refusal)
    return atomic.release_event_for_outcome(
        outcome, failure=failure_from_exception(error, job), is_outage=is_write_refused(error)
    )


@contextmanager
def warn_on_other_database_writes(writer: str, *, wire_name: str, using: str) -> Iterator[None]:
    """Log a warning if the block writes to any database but ``using``."""

    def warn_if_write(execute: Callable[..., Any], sql: object, *rest: Any) -> Any:
        if str(sql)[:6].upper() in {"INSERT", "UPDATE", "DELETE"}:
            warn_once(
                "%s: %s wrote to the database %r, which its commit does not cover: an "
                "interruption repeats these writes, so make them idempotent",
                wire_name,
                writer,
                # Django passes a wrapper its context as the last argument.
                rest[-1]["connection"].alias,
            )
        return execute(sql, *rest)

    with ExitStack() as stack:
        for alias in set(connections) - {using}:
            stack.enter_context(connections[alias].execute_wrapper(warn_if_write))
        yield
