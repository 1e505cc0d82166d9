"""Runs the attempts of a ``Harness`` on the test's own thread and connection.

``InlineAttemptRunner`` wraps the ``AttemptRunner`` of real pumps, and makes up for what a test
lacks. Each attempt gets a savepoint in the test's transaction, its ``on_commit`` callbacks run
afterwards, and ``ctx.wait`` moves the virtual clock. An ``Assignment`` is the state that a pump
shares with one running attempt.
"""

import asyncio
import decimal
from collections import defaultdict
from collections.abc import Callable
from contextlib import ExitStack, nullcontext, suppress
from contextvars import copy_context
from datetime import timedelta
from functools import cached_property, partial
from typing import Any, Final
from uuid import UUID

from django.conf import settings
from django.db import DatabaseError, connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.transaction import TransactionManagementError
from django.urls import set_script_prefix
from django.utils import timezone, translation

from backwave_django.conf import get_config
from backwave_django.core.driver import events as e
from backwave_django.core.lifecycle.checkpoints import FailureCounts
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.outcomes import Failure
from backwave_django.core.lifecycle.retries import RetryDecision
from backwave_django.core.signals import CannotReplay, GiveUp, PartFailed, RetryAfter
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.enqueue.owners import owner_scope, scope_of_job
from backwave_django.jobs.runtime import services
from backwave_django.jobs.runtime.cancellation import AttemptSignals
from backwave_django.jobs.runtime.carried import apply_carried_values, import_tenants_module
from backwave_django.jobs.tags import (
    CARRY_TAG_PREFIX,
    OBSERVER_TAG_PREFIX,
    causing_observers,
    get_causing_observer_names,
)
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.attempts.execution import make_failure_event
from backwave_django.pumps.attempts.runner import AttemptRunner
from backwave_django.pumps.attempts.scope import AttemptScopes
from backwave_django.pumps.attempts.setup import load_middleware
from backwave_django.pumps.integrations.celery import keep_frames_of_celery_tasks
from backwave_django.pumps.integrations.sentry import SentryTracker
from backwave_django.pumps.reporting.attempt_log import AttemptEnd, AttemptLogger
from backwave_django.pumps.reporting.postponements import PostponementWatcher
from backwave_django.pumps.reporting.progress import ProgressBuffer
from backwave_django.pumps.retries import decide_retry
from backwave_django.testing.commit_hooks import (
    CallbackError,
    OnCommitEmulator,
    forbid_locks_outside_atomic,
)
from backwave_django.testing.deaths import DyingAtomicRunner, WorkerDeaths
from backwave_django.testing.event_loop import InlineSyncCallRunner
from backwave_django.testing.inline_pump import find_worker_timeout, get_harness_worker_group
from backwave_django.testing.mistakes import warn_if_timeout_has_passed
from backwave_django.testing.replays import ReplayWatcher
from backwave_django.testing.spending import DeferredSpender
lazy from backwave_django.store.store import DatabaseStore
lazy from backwave_django.testing.clock import VirtualClock

#: A job function that waits more often polls for something that cannot happen.
MAX_WAITS: Final = 100_000
_NON_WRITING_SQL_PREFIXES: Final = ("SELECT", "SAVEPOINT", "RELEASE", "ROLLBACK")


class _ErrorCollectingLogger(AttemptLogger):
    """Keeps the exceptions of job functions for the test, and logs them as a pump does."""

    def __init__(self) -> None:
        super().__init__()
        self.raised: list[BaseException] = []

    def failed(
        self,
        end: AttemptEnd,
        error: BaseException,
        failure: Failure,
        *,
        decision: RetryDecision | None = None,
        is_expected: bool = False,
    ) -> None:
        super().failed(end, error, failure, decision=decision, is_expected=is_expected)
        # GiveUp and RetryAfter are decisions, not mistakes, unless a step has raised one.
        is_from_step = isinstance(error, CannotReplay | PartFailed)
        if is_from_step or not isinstance(error, GiveUp | RetryAfter):
            self.raised.append(error)

    def clear_exception_frames(self, error: BaseException, *, on_loop: bool) -> None:
        """Do nothing, so that the exception keeps its frames for a debugger."""


class _VirtualTimeSignals(AttemptSignals):
    """The stop signals of a job in a test.

    ``ctx.wait`` advances virtual time instead of sleeping.
    """

    def __init__(self, job: LeasedJob, pass_time: Callable[[timedelta], None]) -> None:
        super().__init__()
        self._job = job
        self._advance_time = pass_time
        self._wait_count = 0
        self._waited_seconds = 0.0

    @cached_property
    def _timeout(self) -> timedelta | None:
        return find_worker_timeout(self._job)

    def wait(self, seconds: float, *, until_shutdown: bool = False) -> str:
        reason = super().wait(0, until_shutdown=until_shutdown)
        if reason or (until_shutdown and self.stopping):
            return reason
        self._wait_count += 1
        if self._wait_count > MAX_WAITS:
            raise RuntimeError(
                f"the job function has waited {MAX_WAITS:,} times: in a harness, nothing else "
                "happens meanwhile; to wait for other jobs, use ctx.gather"
            )
        self._waited_seconds += seconds
        self._advance_time(timedelta(seconds=seconds))
        warn_if_timeout_has_passed(
            self._job, timeout=self._timeout, waited_for=timedelta(seconds=self._waited_seconds)
        )
        return ""

    async def asleep(self, seconds: float, *, until_shutdown: bool = False) -> str:
        # Concurrent sleeps overlap, so each moves the time only as far as its own end.
        until = self._waited_seconds + seconds
        await asyncio.sleep(0)  # the job's other tasks run meanwhile, and may move the time
        return self.wait(max(0.0, until - self._waited_seconds), until_shutdown=until_shutdown)


class _StoppableAssignment(Assignment, kw_only=True):
    """An attempt in a test that can get a planned shutdown request.

    The request arrives after the attempt has saved ``saves_left`` times.
    """

    saves_left: int | None

    def resolve_timeout(self) -> timedelta | None:
        return find_worker_timeout(self.job)

    def set_failure_counts_if_given(self, failure_counts: FailureCounts | None) -> None:
        # Each checkpoint calls this method, so it serves to count the saves. The base class is
        # named because ``super()`` does not work in this class with slots.
        Assignment.set_failure_counts_if_given(self, failure_counts)
        if self.saves_left is not None:
            self.saves_left -= 1
            if self.saves_left <= 0:
                self.signals.notify_shutdown(timedelta(0))


class InlineAttemptRunner:
    """Runs one job after the other, on the thread that calls it."""

    def __init__(
        self, *, clock: VirtualClock, store: DatabaseStore, hooks: OnCommitEmulator
    ) -> None:
        self._clock = clock
        self._hooks = hooks
        self._replays = ReplayWatcher(hooks)
        self._thread = InlineSyncCallRunner()
        self._errors = _ErrorCollectingLogger()
        self.progress = ProgressBuffer()
        self._spender = DeferredSpender(clock)
        self.deaths = WorkerDeaths()
        self._attempts = AttemptRunner(
            clock=clock,
            scopes=AttemptScopes(new_container=services.new_container, connections=None),
            progress=self.progress,
            # No other connection holds a lock here, and a lock timeout would outlive the attempt.
            transactions=DyingAtomicRunner(
                open_store=lambda: store,
                clock=clock,
                max_wait=None,
                progress=self.progress,
                deaths=self.deaths,
            ),
            middleware=load_middleware(get_config().middleware),
            attempt_logger=self._errors,
            observers_of_calls=[PostponementWatcher()],
            error_tracker=SentryTracker(),
            new_sync_calls=self._thread.new_sync_calls,
            spender=self._spender,
        )
        #: By job name, the errors with which the next attempts fail instead of running.
        self.planned_failures: dict[str, list[BaseException]] = defaultdict(list)
        #: By job name, after how many saves a shutdown begins in each of the next attempts.
        self.planned_stops: dict[str, list[int]] = defaultdict(list)
        #: Each job that has had an attempt. Retention may have deleted its row since.
        self.attempted_jobs: dict[UUID, LeasedJob] = {}
        self._lost_writes_error: Exception | None = None

    def take_errors(self) -> list[BaseException]:
        """Return the exceptions that job functions have raised since the last call."""
        raised, self._errors.raised = self._errors.raised, []
        return raised

    def pop_rolled_back_writes_error(self) -> Exception | None:
        """Return and clear the error for a job whose writes a broken test transaction lost."""
        error, self._lost_writes_error = self._lost_writes_error, None
        return error

    def run(self, job: LeasedJob, pump_id: UUID) -> tuple[e.Event, ...]:
        """Run one attempt, and return its events for the pump.

        The last is how it ended.
        """
        self.attempted_jobs.update({each.job_id: each for each in job.jobs})
        tenants = import_tenants_module()
        # A pump does not inherit the tenant of the test or its last request.
        with tenants.in_public_schema() if tenants else nullcontext():
            return self._run_in_savepoints(job, pump_id)

    def _run_in_savepoints(self, job: LeasedJob, pump_id: UUID) -> tuple[e.Event, ...]:
        """Run an attempt and then its ``on_commit`` callbacks, and return its events.

        Each connection on which the test has a transaction gets a savepoint, so that a database
        error in the job does not break that transaction. A failure that the test has planned
        replaces the attempt.
        """
        planned_errors = self.planned_failures.get(job.wire_name)
        if planned_errors:
            return (self._build_failure_event(job, planned_errors.pop(0)),)
        events: list[e.Event] = []
        planned_stops = self.planned_stops.get(job.wire_name)
        assignment = _StoppableAssignment(
            job,
            pump_id=pump_id,
            send_to_pump=events.append,
            saves_left=planned_stops.pop(0) if planned_stops else None,
        )
        assignment.signals = _VirtualTimeSignals(job, partial(self._advance_time, assignment))
        self._advance_time(assignment, timedelta(0))  # jobs of the same claim may have waited
        # Under a rate that jobs throttle by, this may move the time until the job can start.
        self._spender.count_start(job, partial(self._advance_time, assignment))
        in_transaction = [wrapper for wrapper in connections.all() if wrapper.in_atomic_block]
        savepoints = [_AttemptSavepoint(wrapper) for wrapper in in_transaction]
        raised = self._errors.raised
        earlier_errors = len(raised)
        with ExitStack() as stack:
            for savepoint in savepoints:
                stack.enter_context(savepoint.wrapper.execute_wrapper(savepoint))
                stack.enter_context(forbid_locks_outside_atomic(savepoint.wrapper))
            stack.enter_context(self._replays.watch(job))
            stack.enter_context(keep_frames_of_celery_tasks())
            ended = copy_context().run(self._run_attempt, assignment)
        for savepoint in savepoints:
            if not savepoint.try_commit() and savepoint.has_writes:
                self._lost_writes_error = TransactionManagementError(
                    f"a database error in {job.wire_name} broke the test's transaction: the job's "
                    "earlier writes are lost here, but a pump would keep them; put "
                    "transaction.atomic() around the statement, or use TransactionTestCase"
                )
        for error, is_from_atomic_step in self._run_commit_callbacks(job):
            raised.append(error)
            # In a worker, the job function would have raised this, unless an atomic step logs it.
            if isinstance(ended, e.AttemptSucceeded) and not is_from_atomic_step:
                ended = assignment.add_call_report(self._build_failure_event(job, error))
        # Store what the attempt has spent from its rates, now that no savepoint can undo it.
        self._spender.flush()
        self.deaths.annotate_errors(job, raised[earlier_errors:])
        # The runner has caught Ctrl-C like any error of the job, but it should stop the test.
        if raised and isinstance(raised[-1], KeyboardInterrupt):
            raise raised.pop()
        # If the harness simulates dying workers, a job's first success becomes a release.
        return (*events, self.deaths.lose_first_success(job, ended))

    def _run_commit_callbacks(self, job: LeasedJob) -> list[CallbackError]:
        """Run an attempt's ``on_commit`` callbacks, and return the exceptions that they raised.

        The job's ``CARRY`` values, such as its tenant, apply while the callbacks run.
        """
        with ExitStack() as stack:
            # As during the attempt, the callbacks must know this job's owner, and which observers
            # have caused it.
            stack.callback(owner_scope.reset, owner_scope.set(scope_of_job(job)))
            if OBSERVER_TAG_PREFIX in job.tags:
                stack.callback(
                    causing_observers.reset,
                    causing_observers.set(get_causing_observer_names(job.wire_name, job.tags)),
                )
            if CARRY_TAG_PREFIX in job.tags:
                with suppress(Exception):  # The attempt has failed with it, and left no callbacks.
                    stack.enter_context(apply_carried_values(job.tags))
            return list(self._hooks.run())

    def _run_attempt(self, assignment: Assignment) -> e.AttemptEnded:
        # A pump does not inherit the owner, language, time zone or rounding of the test or its
        # requests.
        owner_scope.set(None)
        decimal.setcontext(decimal.Context())
        set_script_prefix(settings.FORCE_SCRIPT_NAME or "/")
        translation.deactivate()
        timezone.deactivate()
        if self._attempts.runs_on_loop(assignment.job):
            return self._thread.run(self._attempts, assignment)
        return self._attempts.run(assignment)

    def _advance_time(self, assignment: Assignment, duration: timedelta) -> None:
        """Move the time, and renew the lease as heartbeats would."""
        self._clock.move_to(self._clock.now() + duration)
        assignment.renewed_until = self._clock.now() + get_harness_worker_group().lease_duration

    def _build_failure_event(self, job: LeasedJob, error: BaseException) -> e.AttemptFailed:
        now = self._clock.now()
        decision = decide_retry(
            error, job=job, job_type=registry.find(job.wire_name), started_at=now, now=now
        )
        return make_failure_event(
            error,
            job=job,
            decision=decision,
            started_at=now,
            now=now,
            attempt_logger=AttemptLogger(),
        )


class _AttemptSavepoint:
    """A savepoint around one attempt in a test's transaction.

    It is also one of Django's execute wrappers, to note whether the job writes. A rollback is then
    reported as an error only if it has lost something.
    """

    def __init__(self, wrapper: BaseDatabaseWrapper) -> None:
        savepoint = wrapper.savepoint()
        assert savepoint is not None, "inside an atomic block there are savepoints"
        self.wrapper = wrapper
        self.has_writes = False
        self._id = savepoint

    def __call__(self, execute: Callable[..., object], sql: object, *rest: Any) -> object:
        result = execute(sql, *rest)
        for statement in str(sql).strip().upper().split(";\n"):  # An enqueue may send several.
            self.has_writes |= not statement.lstrip().startswith(_NON_WRITING_SQL_PREFIXES)
        return result

    def try_commit(self) -> bool:
        """End the savepoint. Return true if the job's writes were kept, false if rolled back.

        They are rolled back if the job broke the transaction, so that the test can continue.
        """
        with suppress(DatabaseError):
            if not self.wrapper.needs_rollback:
                self.wrapper.savepoint_commit(self._id)
                return True
        self.wrapper.needs_rollback = False
        self.wrapper.savepoint_rollback(self._id)
        return False
