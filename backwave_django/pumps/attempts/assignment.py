"""A claimed job that a worker runs, and the state that its pump shares with it."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from datetime import UTC, datetime
from threading import Thread
from typing import TYPE_CHECKING, Final
from uuid import UUID

from msgspec import Struct, field

from backwave_django.core.driver import events as e
from backwave_django.core.driver.config import DriverConfig
from backwave_django.core.lifecycle.checkpoints import FailureCounts
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.signals import CancelReason
from backwave_django.jobs.runtime.cancellation import AttemptSignals
from backwave_django.pumps.event_loop.executor import SyncCallExecutor
from backwave_django.pumps.sessions.async_connections import AsyncAttemptConnections
from backwave_django.pumps.sessions.cancelling import StatementCanceller, StatementGuard
from backwave_django.pumps.sessions.connections import BorrowedConnection, connections_of_thread

if TYPE_CHECKING:
    from concurrent.futures import Future

    from backwave_django.core.lifecycle.stacks import StackSample
    from backwave_django.pumps.attempts.permits import CallPermit
    from backwave_django.pumps.event_loop.task_groups import AttemptTasks
    from backwave_django.pumps.joblog import JobLog
    from backwave_django.pumps.reporting.error_tracker import AttemptReporter
    from backwave_django.pumps.reporting.journal import LogJournal


STILL_WAITING: Final = datetime.max.replace(tzinfo=UTC)


class Assignment(Struct, eq=False):
    """A job that a worker runs, with the state that its pump shares with the job function.

    - ``has_lost_lease``: the lease is lost.
    - ``replaced``: the job function ignored its timeout, and a new worker has its slot.
    - ``thread``, ``began_at``: the worker's thread, and when the attempt began on it.
    - ``committing``: an atomic job is committing its success, which ends its lease.
    - ``start_timeout``: set if the attempt needs its own process. The worker calls it
      once that process is ready, or it is clear that there will be none.
    - ``send_to_pump``: sends the pump an event while the job function is running.
    """

    job: LeasedJob
    signals: AttemptSignals = field(default_factory=AttemptSignals)
    has_lost_lease: bool = False
    replaced: bool = False
    thread: Thread | None = None
    began_at: datetime | None = None
    committing: bool = False
    #: While an atomic job's function runs, the database of its transaction.
    atomic_alias: str | None = None
    #: When an atomic job's wait for its transaction ended, or ``STILL_WAITING``. Its timeout starts
    #: only then.
    waited_until: datetime | None = None
    #: When the job function returned. Its cleanup gets a timeout of its own.
    returned_at: datetime | None = None
    #: Whether the pump has given up on the attempt before it began.
    is_withdrawn: bool = False
    #: Set if the job is under a strict rate.
    permit: CallPermit | None = None
    pump_id: UUID | None = None
    #: When the lease expires, by the pump's clock. ``None`` until a heartbeat renews it.
    renewed_until: datetime | None = None
    #: When other pumps may take the job over, because its stopping pump seems to have been killed.
    takeover_at: datetime | None = None
    has_ended: bool = False
    start_timeout: Callable[[], object] | None = None
    #: Whether the attempt runs on the event loop.
    is_task: bool = False
    #: Runs the synchronous calls of an attempt on the event loop, once it has begun.
    sync_calls: SyncCallExecutor | None = None
    send_to_pump: Callable[[e.ProgressSaved], object] = lambda _event: None
    #: The pump's config at the time of the claim.
    config: DriverConfig | None = None
    #: Reports the attempt, if the project has an error tracker.
    reporter: AttemptReporter | None = None
    #: In a job's own process, what the reporter in the pump has handed over.
    handed_over: str | None = None
    #: The tasks of an attempt on the event loop.
    tasks: AttemptTasks | None = None
    log: JobLog | None = None
    #: The latest stack sample, the last one for a heartbeat, and the one from the timeout.
    sample: StackSample | None = None
    queued_sample: StackSample | None = None
    timeout_sample: StackSample | None = None
    #: Set while the attempt runs in its own process. It is done once that process has sent the
    #: stack of its timeout, or has ended.
    timeout_stack_sent: Future[None] | None = None
    #: What the attempt's own process has logged so far.
    relayed_log: str | None = None
    #: In a job's own process, where its log goes.
    journal: LogJournal | None = None

    @property
    def is_in_other_process(self) -> bool:
        """Whether the worker's thread only relays the messages of the attempt's own process."""
        return self.timeout_stack_sent is not None

    @property
    def has_unknown_type(self) -> bool:
        """Whether the pump claimed the job without knowing the options of its type."""
        return self.config is not None and self.job.wire_name not in (
            self.config.job_versions or ()
        )

    @property
    def leased_until(self) -> datetime:
        """The time before which no other pump can take the job."""
        expires_at = self.renewed_until or self.job.expires_at
        return min(expires_at, self.takeover_at or expires_at)

    def time_out(self) -> None:
        """Tell the job function that it has timed out, and cancel its SQL. Does not block.

        An atomic job can no longer commit, so its transaction is ended after ``LEASE_DURATION``. A
        job's own transaction is not, because its locks may be all that keeps a retry from repeating
        a payment.
        """
        grace_seconds = self.config.lease_duration.total_seconds() if self.config else math.inf
        abort_at = time.perf_counter() + grace_seconds

        def must_abort(alias: str) -> bool:
            return alias == self.atomic_alias and time.perf_counter() >= abort_at

        canceller = StatementCanceller(
            list_guards=self._list_guards,
            still_runs=self._may_run_statements,
            must_abort=must_abort,
        )
        with canceller.starting():
            self.signals.cancel(CancelReason.TIMEOUT)

    def halt(self) -> None:
        """Stop the attempt's SQL for good, because its process is about to end. May block."""
        for guard in self._list_guards():
            self.has_lost_lease = True  # The error of its statement is no failure of the job.
            guard.halt()

    def may_be_running_statement(self) -> bool:
        """Return whether ``halt`` would have to cancel a statement."""
        return any(guard.may_be_running_statement() for guard in self._list_guards())

    def find_own_transaction(self) -> str | None:
        """Return the alias of a database on which the job's own code has a transaction open."""
        for borrowed in tuple(self._list_connections()):
            wrapper = borrowed.wrapper
            is_open = wrapper.connection is not None and not wrapper.autocommit
            if is_open and wrapper.alias != self.atomic_alias:
                return wrapper.alias
        return None

    def read_log(self) -> str | None:
        """Return what the attempt has logged so far. Safe from any thread, and raises nothing."""
        with suppress(Exception):
            return self.log.text() if self.log else self.relayed_log
        return None

    def list_calling_threads(self) -> list[int | None]:
        """Return the IDs of the threads that are running an async attempt's synchronous calls."""
        connections = self._async_connections
        owners = (connections, *connections.of_thread_calls) if connections else ()
        return [owner.thread_id for owner in owners]

    def thread_call(self) -> AbstractContextManager[None]:
        """Return the block for a call such as ``asyncio.to_thread``, so its SQL can be stopped."""
        connections = self._async_connections
        return connections.thread_call() if connections else nullcontext()

    @property
    def _async_connections(self) -> AsyncAttemptConnections | None:
        connections = self.sync_calls and self.sync_calls.connections
        return connections if isinstance(connections, AsyncAttemptConnections) else None

    def _may_run_statements(self) -> bool:
        connections = self._async_connections
        return not self.has_ended or bool(connections and connections.of_thread_calls)

    def _list_guards(self) -> list[StatementGuard]:
        return [borrowed.guard for borrowed in tuple(self._list_connections())]

    def _list_connections(self) -> Sequence[BorrowedConnection]:
        if connections := self._async_connections:
            return connections.list_all()
        return connections_of_thread(self.thread)

    def set_failure_counts_if_given(self, failure_counts: FailureCounts | None) -> None:
        """Set the job's failure counts before a checkpoint commits.

        ``None`` leaves the counts unchanged. The pump must receive them before the commit.
        Otherwise a timeout right after the commit could dead-letter the job by its old counts.
        """
        if failure_counts is not None:
            self.set_failure_counts(failure_counts)

    def set_failure_counts(self, failure_counts: FailureCounts) -> None:
        """Set the job's failure counts, and send them to the pump."""
        self.job = self.job._replace(**failure_counts._asdict())
        self.send_to_pump(
            e.ProgressSaved(lease_id=self.job.lease_id, failure_counts=failure_counts)
        )

    def report_exception(self, error: BaseException, *, is_final: bool) -> None:
        """Report the exception that fails the attempt, unless its result is discarded.

        Call this before logging it, because a tracker may keep only the first event about it.
        """
        if self.reporter is not None and self.is_result_valid:
            self.reporter.on_attempt_failed(self.job, error, is_final=is_final)

    @property
    def is_result_valid(self) -> bool:
        """Whether the result of the job function still decides the job's outcome."""
        return not (self.has_lost_lease or self.signals.timed_out)
