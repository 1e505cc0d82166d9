"""A claimed job that a worker runs, and the state that its pump shares with it.

Three kinds of thread use an ``Assignment``:

- *The pump* is the thread that claims jobs, renews their leases and enforces their timeouts.
- *The attempt* is the worker thread that runs the job, or the event loop with the threads on which
  it makes the job's synchronous calls.
- *The sampler* is the node's supervising thread, which reads the stacks of slow jobs.

An assignment has no lock of its own, because a job that hangs or is interrupted must never block
the pump. Instead, each field has one writer at a time, which replaces the whole value. So a reader
sees either the old value or the new one. A reader that uses a value twice must copy it to a
variable first.

A job's own process has a second ``Assignment``. There, the thread that receives the pump's messages
plays the pump and the sampler. In the pump's process, the worker thread then copies what that
process reports into the first ``Assignment``.
"""

import math
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from datetime import UTC, datetime, timedelta
from threading import Thread
from typing import Final, cast
from uuid import UUID

from msgspec import Struct, field
from msgspec.structs import replace
lazy from django.db.backends.base.base import BaseDatabaseWrapper

from backwave_django.core.driver import events as e
from backwave_django.core.driver.config import DriverConfig
from backwave_django.core.lifecycle.checkpoints import FailureCounts
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.signals import CancelReason
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.runtime.cancellation import AttemptSignals
from backwave_django.pumps.event_loop.executor import SyncCallExecutor
from backwave_django.pumps.sessions.async_connections import AsyncAttemptConnections
from backwave_django.pumps.sessions.cancelling import (
    StatementCanceller,
    StatementGuard,
    halt_together,
)
from backwave_django.pumps.sessions.connections import BorrowedConnection, connections_of_thread
from backwave_django.pumps.sessions.other_threads import list_guards_of_other_threads
from backwave_django.pumps.sessions.own_loops import wait_for_outliving_calls
lazy from backwave_django.core.lifecycle.stacks import StackSample
lazy from backwave_django.pumps.attempts.permits import CallPermit
lazy from backwave_django.pumps.event_loop.task_groups import AttemptTasks
lazy from backwave_django.pumps.joblog import JobLog
lazy from backwave_django.pumps.reporting.error_tracker import AttemptReporter
lazy from backwave_django.pumps.reporting.journal import JournalWriter

#: The value of ``Assignment.waited_until`` while an atomic job waits for its transaction.
STILL_WAITING: Final = datetime.max.replace(tzinfo=UTC)


class Assignment(Struct, eq=False):
    """A job that a worker runs, with the state that its pump shares with the job function."""

    # --- The job. The attempt replaces it when a checkpoint resets its failure counts. Others read
    # only the parts that never change, and the pump's driver gets the new counts as an event.
    job: LeasedJob

    # --- The setup. The pump writes it before it hands the assignment over, so the attempt always
    # sees the final values.
    #: The pump's requests to stop. This object has its own rules for threads.
    signals: AttemptSignals = field(default_factory=AttemptSignals)
    pump_id: UUID | None = None
    #: The pump's config at the time of the claim.
    config: DriverConfig | None = None
    #: Whether the pump holds the attempt as a call of a function with ``batch``.
    is_call: bool = False
    #: Sends the pump an event while the job function is running.
    send_to_pump: Callable[[e.ProgressSaved], object] = lambda _event: None
    #: Tells the pump that the atomic job of a lease has committed.
    announce_commit: Callable[[UUID], object] = lambda _lease_id: None
    #: Whether the attempt runs on the event loop.
    is_task: bool = False
    #: The tasks of an attempt on the event loop. The attempt clears this field when it ends.
    tasks: AttemptTasks | None = None
    #: Set if the job is under a strict rate.
    permit: CallPermit | None = None
    #: Set only if the attempt needs its own process. Starting a process must not count towards the
    #: timeout, so the worker calls this with the time at which the job began.
    start_timeout: Callable[[datetime], object] | None = None
    #: Whether that process is one of the pump's pool, rather than a new one. The worker sets it
    #: too, if there is no memory for a new one.
    is_pooled: bool = False
    #: In a job's own process, the result of the pump's ``AttemptReporter.hand_over``. For Sentry,
    #: that is the encoded context of the attempt's span.
    handed_over: str | None = None
    #: In a job's own process, which has no ``config``, the timeout that the pump enforces.
    relayed_timeout: timedelta | None = None
    #: In a job's own process, the file through which its log reaches the pump.
    journal: JournalWriter | None = None
    #: In a job's own process, sends the pump a message about the stage that an atomic job has
    #: reached. The attempt must do that itself, because the job may never release the GIL again.
    report_stage: Callable[..., object] = lambda **_message: None

    # --- The lease. The pump writes it, and the attempt reads it. A stale value cannot make an
    # outcome count twice, because the database checks the lease again with each write. A node that
    # exits also sets ``has_lost_lease``, from the threads on which it calls ``halt``.
    has_lost_lease: bool = False
    #: When the lease expires, by the pump's clock. ``None`` until a heartbeat renews it.
    renewed_until: datetime | None = None
    #: When other pumps may take the job over, because its stopping pump seems to have been killed.
    takeover_at: datetime | None = None
    #: Set by a timeout: the ``perf_counter`` time from which any ``fenced_transaction`` is aborted.
    abort_at: float = math.inf

    # --- The slot. The pump writes it.
    #: Whether the pump has given up on the attempt before it began. Only the pump acts on it.
    is_withdrawn: bool = False
    #: Whether the job function has ignored its timeout, and a new worker has its slot. The pump
    #: sets this under the lock that the attempt takes when it ends, so the attempt cannot miss it.
    replaced: bool = False

    # --- The stage that the attempt has reached. The attempt writes it. The pump reads it when a
    # timeout is due, and at worst times out a job that was just about to reach the next stage.
    thread: Thread | None = None
    #: The attempt sets this before it reads ``signals``, and the pump sets ``signals`` before it
    #: reads this. So a job that the pump withdraws is certain not to begin.
    began_at: datetime | None = None
    #: When an atomic job's wait for its transaction ended, or ``STILL_WAITING``. Its timeout starts
    #: only then.
    waited_until: datetime | None = None
    #: The connections that are inside a ``fenced_transaction``. An async job can have several, so
    #: this set is changed in place.
    fenced_connections: set[BaseDatabaseWrapper] = field(default_factory=set)
    #: When the job function returned. Its cleanup gets a timeout of its own.
    returned_at: datetime | None = None
    #: What a function with ``batch`` has reported about its items, once it has ended.
    call_report: e.CallReport | None = None
    #: Whether an atomic job is committing its success. The commit deletes the lease, so a missing
    #: lease does not then mean that the job has lost it. A job's own process reports this only
    #: once the commit has succeeded.
    committing: bool = False
    #: Whether that commit has succeeded, so that only the job's callbacks are left.
    has_committed: bool = False
    #: Set before ``thread`` takes its next job. Whoever reads that thread's stack or connections
    #: checks this afterwards, and drops what it has read if the attempt has ended.
    has_ended: bool = False

    # --- The attempt's resources. The attempt sets them as it starts, so others may find ``None``.
    #: Runs the synchronous calls of an attempt on the event loop.
    sync_calls: SyncCallExecutor | None = None
    log: JobLog | None = None
    #: Returns the items that a function with ``batch`` has done so far, if there are new ones. Only
    #: the pump calls it. For a job in its own process, it returns what that process has last sent.
    poll_done_items: Callable[[], e.CallReport | None] = lambda: None
    #: Reports the attempt, if the project has an error tracker. If an attempt times out without
    #: one, the pump sets it.
    reporter: AttemptReporter | None = None

    # --- The evidence, which means samples of the attempt's stack. The pump reads them for
    # heartbeats and outcomes, where an old value does no harm. The sampler writes ``sample``, and
    # the pump writes ``timeout_sample``. For a job in its own process, the worker thread writes
    # both.
    sample: StackSample | None = None
    timeout_sample: StackSample | None = None
    #: The last sample that was queued for a heartbeat. Only the sampler uses it.
    queued_sample: StackSample | None = None

    # --- The job's own process. The worker thread that watches the process writes these.
    #: Set while the attempt runs in its own process. It is done once that process has sent the
    #: stack of its timeout, or has ended.
    timeout_stack_sent: Future[None] | None = None
    #: What the process has logged so far.
    relayed_log: str | None = None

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
    def may_have_committed(self) -> bool:
        """Whether an atomic job has committed, or may have without the pump's knowledge."""
        if not self.is_in_other_process:
            return self.committing
        job_type = registry.declared(self.job.wire_name)
        return job_type is not None and job_type.atomic

    @property
    def leased_until(self) -> datetime:
        """The time before which no other pump can take the job."""
        expires_at = self.renewed_until or self.job.expires_at
        return min(expires_at, self.takeover_at or expires_at)

    @property
    def loses_transactions(self) -> bool:
        """Whether the job timed out so long ago that any ``fenced_transaction`` gets aborted."""
        return time.perf_counter() >= self.abort_at

    def resolve_timeout(self) -> timedelta | None:
        """Return the attempt's timeout, if it has one."""
        if self.config is None:
            return self.relayed_timeout
        return self.config.resolve_timeout(self.job)

    def compute_time_left(self, now: datetime) -> timedelta | None:
        """Return how long the running job function has until its timeout, if it has one."""
        timeout = self.resolve_timeout()
        if timeout is None:
            return None
        return timeout - (now - (self.waited_until or self.began_at or now))

    def set_waited_until(self, at: datetime) -> None:
        """Note that an atomic job is ``STILL_WAITING`` for its transaction, or when it got it."""
        self.waited_until = at
        self.report_stage(waited_until=at)

    def restart_timeout(self, at: datetime) -> None:
        """Give the work after the job function a new timeout, also in a job's own process."""
        self.returned_at = at
        self.report_stage(waited_until=at)

    def add_call_report[End: e.AttemptEnded](self, event: End) -> End:
        """Return an end of this attempt with its ``call_report``, which holds however it ends."""
        if self.call_report is not None and isinstance(event, e.EVENTS_WITH_ITEMS):
            return cast("End", replace(event, items=self.call_report))
        return event

    def note_commit(self) -> None:
        """Note that an atomic job has committed, so that a stopping pump awaits its callbacks."""
        self.committing = self.has_committed = True
        self.report_stage(committed=True)
        self.announce_commit(self.job.lease_id)

    @contextmanager
    def fenced_transaction(self, wrapper: BaseDatabaseWrapper) -> Iterator[None]:
        """Mark the body of a transaction that can commit only while the job holds its lease.

        Those are the transactions of atomic jobs, steps and checkpoints.
        """
        self.fenced_connections.add(wrapper)
        try:
            yield
        finally:
            try:
                # If the job has run an event loop, a synchronous call from that loop may still be
                # running. It is part of the body, so it too may hang or time out.
                wait_for_outliving_calls()
            finally:
                self.fenced_connections.discard(wrapper)

    def time_out(self) -> None:
        """Tell the job function that it has timed out, and cancel its SQL. Does not block.

        ``LEASE_DURATION`` later, a ``fenced_transaction`` can no longer commit, so it is aborted.
        A transaction that the job has opened itself is left alone, because its locks may be all
        that keeps a retry from repeating a payment.
        """
        grace_seconds = self.config.lease_duration.total_seconds() if self.config else math.inf
        self.abort_at = time.perf_counter() + grace_seconds

        def must_abort(guard: StatementGuard) -> bool:
            return self.loses_transactions and any(
                borrowed.guard is guard and borrowed.wrapper in self.fenced_connections
                for borrowed in tuple(self._list_connections())
            )

        canceller = StatementCanceller(
            list_guards=self._list_guards,
            still_runs=self._may_run_statements,
            must_abort=must_abort,
        )
        with canceller.starting():
            self.signals.cancel(CancelReason.TIMEOUT)

    def halt(self) -> None:
        """Stop the attempt's SQL for good, because its process is about to end. May block."""
        guards = self._list_guards() + list_guards_of_other_threads()
        # The error of a cancelled statement is no failure of the job, so its result must not count.
        # A job without connections gets no such error, and may still finish in time.
        if guards:
            self.has_lost_lease = True
        halt_together(guards)

    def may_be_running_statement(self) -> bool:
        """Return whether ``halt`` would have to cancel a statement."""
        guards = self._list_guards() + list_guards_of_other_threads()
        return any(guard.may_be_running_statement() for guard in guards)

    def find_own_transaction(self) -> str | None:
        """Return the alias of a database on which the job's own code has a transaction open."""
        for borrowed in tuple(self._list_connections()):
            wrapper = borrowed.wrapper
            is_open = wrapper.connection is not None and not wrapper.autocommit
            if is_open and wrapper not in self.fenced_connections:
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
        if not connections:
            return []
        return [owner.thread_id for owner in (connections, *connections.of_thread_calls)]

    def thread_call(self) -> AbstractContextManager[None]:
        """Return the block for a call such as ``asyncio.to_thread``, so its SQL can be stopped."""
        connections = self._async_connections
        return connections.thread_call() if connections else nullcontext()

    @property
    def _async_connections(self) -> AsyncAttemptConnections | None:
        connections = self.sync_calls and self.sync_calls.connections
        return connections if isinstance(connections, AsyncAttemptConnections) else None

    def _may_run_statements(self) -> bool:
        """Return whether the attempt, or a call that it has left on a thread, is still running."""
        connections = self._async_connections
        return not self.has_ended or bool(connections and connections.of_thread_calls)

    def _list_guards(self) -> list[StatementGuard]:
        """Return the guard of each connection, through which other threads can cancel its SQL."""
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
