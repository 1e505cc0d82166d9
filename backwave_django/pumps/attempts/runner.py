"""One attempt: from a leased job to the event that says how it ended.

An attempt passes through these stages. An async job uses the async versions, such as ``arun``.

1. ``run`` imports an unknown job type. ``prepare_limits`` gives the job its slot of a kept limit,
   or releases it, for example if its limit keys are out of date.
2. ``_reporting`` opens the error tracker's scope.
3. ``_run_in_own_process`` hands the attempt to a process, if it needs one. That starts at stage 1.
4. ``AttemptScopes.run`` gives it context variables, services and database connections.
5. ``_run_with_carried_values`` applies the ``CARRY`` values, such as the tenant.
6. ``_prepare_execution`` starts the log, decodes and upcasts the arguments, and builds ``ctx``.
   For a schedule with ``each``, ``RowCheck`` then looks the job's row up again.
7. ``AtomicRunner.run`` begins the transaction of an atomic job, and commits its success.
8. ``JobExecution.run`` calls the middleware and the function, and turns the result into an event.
9. The scope closes, and ``_notify_ended_or_discarded`` tells the observers.

A timeout comes from the pump's thread, at any stage, through ``notify_timed_out``.

Every error in a job function becomes an outcome. No exception of a job function leaves this module.
"""

import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import AsyncExitStack, ExitStack, contextmanager, nullcontext
from contextvars import Context, copy_context
from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial

from asgiref.sync import sync_to_async

from backwave_django.core.bounds import MAX_PROGRESS_MESSAGE_CHARS
from backwave_django.core.driver import events as e
from backwave_django.core.lifecycle.job import LeasedJob, to_job_type_version
from backwave_django.core.lifecycle.leases import Progress
from backwave_django.core.lifecycle.outcomes import OutcomeKind, UnroutableReason
from backwave_django.core.lifecycle.retries import Retry
from backwave_django.core.lifecycle.stacks import StackSample
from backwave_django.jobs.declare.registry import (
    AnyJobType,
    UnrunnableJob,
    registry,
    resolve_stored_job,
)
from backwave_django.jobs.enqueue.owners import Scope, owner_scope, scope_of_job, this_thread
from backwave_django.jobs.runtime.batch_context import BatchContext
from backwave_django.jobs.runtime.batch_items import CallItems
from backwave_django.jobs.runtime.carried import (
    NoEntry,
    aapply_carried_values,
    apply_carried_values,
    uses_tenants,
)
from backwave_django.jobs.runtime.checkpoints import AttemptCheckpoints
from backwave_django.jobs.runtime.context import JobContext
from backwave_django.jobs.tags import (
    CARRY_TAG_PREFIX,
    OBSERVER_TAG_PREFIX,
    ROW_RUN_TAG,
    causing_observers,
    get_causing_observer_names,
)
from backwave_django.logs import SafeLogger
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.attempts.atomic import AtomicRunner
from backwave_django.pumps.attempts.batch_arguments import JoinedCall, join_jobs
from backwave_django.pumps.attempts.batches import BatchExecution
from backwave_django.pumps.attempts.call_reports import InterimReporter
from backwave_django.pumps.attempts.checkpoints import LeasedCheckpoints
from backwave_django.pumps.attempts.execution import (
    Handler,
    JobExecution,
    Middleware,
    apply_middleware,
    make_failure_event,
    make_unroutable_event,
)
from backwave_django.pumps.attempts.kept_slots import needs_preparing, prepare_limits
from backwave_django.pumps.attempts.permits import CallNotPermitted, CallPermit, has_one_writer
from backwave_django.pumps.attempts.sampling import read_stacks
from backwave_django.pumps.attempts.scope import AttemptScopes, AttemptServices
from backwave_django.pumps.attempts.spending import TokenSpender
from backwave_django.pumps.attempts.throttling import AttemptThrottle
from backwave_django.pumps.clock import Clock
from backwave_django.pumps.event_loop.executor import SyncCallExecutor
from backwave_django.pumps.event_loop.task_groups import wait_for_thread_calls
from backwave_django.pumps.joblog import JobLog, current_log
from backwave_django.pumps.plans import import_job_type_and_update_config
from backwave_django.pumps.reporting.attempt_log import (
    AttemptEnd,
    AttemptLogger,
    AttemptObserver,
    failure_log_fields,
    predict_outcome_kind,
)
from backwave_django.pumps.reporting.deferred_writes import DeferredWrites, current_deferred_writes
from backwave_django.pumps.reporting.error_tracker import ErrorTracker
from backwave_django.pumps.reporting.progress import ProgressBuffer
from backwave_django.pumps.reporting.tracebacks import failure_from_exception
from backwave_django.pumps.reporting.variables import log_error_without_secrets
from backwave_django.pumps.retries import decide_retry, is_final_timeout
from backwave_django.pumps.sessions.backoff import current_signals
lazy from backwave_django.pumps.attempts.row_checks import RowCheck, has_row_jobs

logger = SafeLogger("backwave.job")


class AttemptRunner:
    """Runs the attempts of claimed jobs, on any number of threads at the same time.

    It keeps no state of an attempt. The pump's thread calls only ``runs_on_loop`` and
    ``notify_timed_out``, so the observers of a timeout can run on that thread.

    ``own_process`` runs an attempt in a process of its own, and returns ``None`` if it cannot.
    ``new_sync_calls`` is set for pumps that run async functions on the event loop.
    """

    def __init__(
        self,
        *,
        clock: Clock,
        scopes: AttemptScopes,
        progress: ProgressBuffer,
        transactions: AtomicRunner,
        middleware: Sequence[Middleware] = (),
        attempt_logger: AttemptLogger | None = None,
        observers: Sequence[AttemptObserver] = (),
        observers_of_calls: Sequence[AttemptObserver] = (),
        own_process: Callable[[Assignment], e.AttemptEnded | None] | None = None,
        new_sync_calls: Callable[[], SyncCallExecutor] | None = None,
        error_tracker: ErrorTracker,
        deferred_writes: DeferredWrites | None = None,
        spender: TokenSpender | None = None,
    ) -> None:
        self._spender = spender or TokenSpender()
        self._error_tracker = error_tracker
        self._deferred_writes = deferred_writes
        self._clock = clock
        self._scopes = scopes
        self._progress = progress
        self._atomic_runner = transactions
        self._handler = apply_middleware(middleware)
        self.attempt_logger = attempt_logger or AttemptLogger()
        self._observers: tuple[AttemptObserver, ...] = (self.attempt_logger, *observers)
        self._observers_except_logger = tuple(observers)
        #: These hear only of the ends of jobs with ``batch``.
        self._observers_of_calls = observers_of_calls
        self._own_process_runner = own_process
        # A job of the public schema needs no tag, but its coroutines must follow it into a tenant.
        self._always_carries = uses_tenants()
        # A sync middleware would return before the coroutine inside it has begun.
        is_async_capable = all(getattr(layer, "async_capable", False) for layer in middleware)
        self._new_sync_calls = new_sync_calls if is_async_capable else None
        self._async_handler = (
            apply_middleware(middleware, is_async=True) if is_async_capable else None
        )

    def prepare_worker_thread(self) -> None:
        """Set up the calling worker thread's connections and caches before its first attempt."""
        self._scopes.prepare_worker_thread()

    def run(self, assignment: Assignment) -> e.AttemptEnded:
        """Run the attempt, notify the observers, and return how it ended. Raises nothing."""
        if assignment.has_unknown_type and (ended := self._import_job_type(assignment)):
            return ended
        job = assignment.job
        if (job.limit_key or job.wire_name in registry.limited) and needs_preparing(job):
            release = self._scopes.run(lambda _services: prepare_limits(assignment, self._clock))
            if release:
                return release
        # Unless the project has imported the tracker's library, there is nobody to report to.
        if self._error_tracker.library not in sys.modules:
            return self._run_and_notify(assignment)
        with self._reporting(assignment):
            return self._run_and_notify(assignment)

    def _run_and_notify(self, assignment: Assignment) -> e.AttemptEnded:
        event = None
        # The pump passes this callback only to an attempt that needs its own process.
        if assignment.start_timeout is not None:
            event = self._run_in_own_process(assignment, assignment.start_timeout)
        observers = self._observers
        if event is None:
            event = self._run_on_this_thread(assignment)
        elif not assignment.is_pooled:
            observers = self._observers_except_logger  # The attempt's process has logged it.
        self._notify_ended_or_discarded(observers, assignment, event)
        return event

    @contextmanager
    def _reporting(self, assignment: Assignment) -> Iterator[None]:
        """Run the block in the error tracker's scope, and set the assignment's reporter."""
        with self._error_tracker.report_attempt(
            assignment.job, now=self._clock.now(), handed_over=assignment.handed_over
        ) as assignment.reporter:
            yield

    def _import_job_type(self, assignment: Assignment) -> e.AttemptEnded | None:
        """Import the job's type.

        Returns ``None`` to run the job, or an event that ends the attempt. The attempt fails if the
        import raises. The job is released if its type has options that the pump must know when it
        claims.
        """
        job = assignment.job
        claim_config = assignment.config
        assert claim_config is not None, "see has_unknown_type"
        started_at = self._clock.now()
        try:
            config = self._scopes.run(
                lambda _services: import_job_type_and_update_config(job.wire_name, claim_config)
            )
        except BaseException as error:  # the module is the author's code
            with self._reporting(assignment):
                failure = self._fail_outside_job_function(assignment, error, started_at=started_at)
                self._notify_ended_or_discarded(self._observers, assignment, failure)
            return failure
        if config is None:
            return None
        if self._new_sync_calls is None:
            # This runner has no event loop, so async jobs run on threads. The new config was built
            # from the job types alone, and does not know that.
            config = replace(config, on_loop=frozenset())
        return e.AttemptReleased(lease_id=job.lease_id, started_at=started_at, config=config)

    def runs_on_loop(self, job: LeasedJob) -> bool:
        """Return whether ``job`` runs on the event loop instead of on a worker thread."""
        if self._new_sync_calls is None:
            return False
        job_type = registry.declared(job.wire_name)
        return job_type is not None and job_type.is_async

    async def arun(self, assignment: Assignment) -> e.AttemptEnded:
        """Run the attempt on the event loop, notify the observers, and return how it ended."""
        self._scopes.prepare_async_context()
        job = assignment.job
        if (job.limit_key or job.wire_name in registry.limited) and needs_preparing(job):
            assert self._new_sync_calls is not None, "see runs_on_loop()"
            sync_calls = assignment.sync_calls = self._new_sync_calls()
            call = partial(sync_to_async(prepare_limits), assignment, self._clock)
            if release := await self._scopes.arun(lambda _services: call(), sync_calls):
                return release
        if self._error_tracker.library not in sys.modules:
            return await self._arun_and_notify(assignment)
        with self._reporting(assignment):
            return await self._arun_and_notify(assignment)

    async def _arun_and_notify(self, assignment: Assignment) -> e.AttemptEnded:
        event = await self._arun_on_event_loop(assignment)
        # Cancelling a job does not stop the threads that it was awaiting. A job that has timed out
        # or is exclusive must keep its lease until they end, or its next run would overlap them.
        signals = assignment.signals
        keeps_lease = signals.cancel_reason and (signals.timed_out or assignment.job.is_exclusive)
        if keeps_lease and not isinstance(event, e.AttemptSucceeded):
            await wait_for_thread_calls()
        # Observers are notified of the end outside the attempt's context.
        Context().run(self._notify_ended_or_discarded, self._observers, assignment, event)
        return event

    def _notify_ended_or_discarded(
        self, observers: Sequence[AttemptObserver], assignment: Assignment, event: e.AttemptEnded
    ) -> None:
        # An atomic job's commit deletes its lease, so its result counts even if that looks lost.
        if assignment.is_result_valid or assignment.committing:
            kind = predict_outcome_kind(event, job=assignment.job, signals=assignment.signals)
            now = event.finished_at if isinstance(event, e.AttemptSucceeded) else self._clock.now()
            end = AttemptEnd(
                assignment.job,
                kind,
                assignment.began_at or now,
                now,
                event,
                sample=assignment.sample,
                is_call=assignment.is_call,
            )
            self._call_observers_ended(observers, assignment, end)
        else:
            for observer in observers:
                observer.on_attempt_discarded(assignment.job)

    def notify_timed_out(self, assignment: Assignment) -> None:
        """Sample an attempt that has timed out, and notify the observers. Does not block.

        Call it before anything interrupts the job function. If that runs in its own process, the
        observers are notified once its stack has arrived.
        """
        job = assignment.job
        now = self._clock.now()
        is_final = is_final_timeout(job, started_at=assignment.began_at, now=now)

        def notify(_sent: object = None) -> None:
            end = AttemptEnd(
                job,
                OutcomeKind.TIMED_OUT,
                assignment.began_at or now,
                now,
                is_final_timeout=is_final,
                sample=assignment.timeout_sample or assignment.sample,
                is_call=assignment.is_call,
            )
            # Behind a blocked event loop, an attempt can time out before it has begun.
            with nullcontext() if assignment.reporter else self._reporting(assignment):
                self._call_observers_ended(self._observers, assignment, end)

        if stack_sent := assignment.timeout_stack_sent:
            stack_sent.add_done_callback(notify)
            return
        if frames := read_stacks(assignment):
            assignment.timeout_sample = StackSample(frames, now, is_at_timeout=True)
        notify()

    def _call_observers_ended(
        self, observers: Sequence[AttemptObserver], assignment: Assignment, end: AttemptEnd
    ) -> None:
        if assignment.reporter is not None:
            assignment.reporter.on_attempt_ended(end)
        if end.job.batch_key is not None:
            observers = (*observers, *self._observers_of_calls)
        for observer in observers:
            try:
                observer.on_attempt_ended(end)
            except Exception:  # A job must not run again because its log line or span failed.
                logger.exception("job %s: could not record the end of its attempt", end.job.job_id)

    def _run_in_own_process(
        self, assignment: Assignment, start_timeout: Callable[[datetime], object]
    ) -> e.AttemptEnded | None:
        """Run the attempt in a process of its own.

        Returns how it ended, or ``None`` if it must run in this process instead.
        """
        event = None
        signals = assignment.signals
        assignment.began_at = self._clock.now()
        if self._own_process_runner and not (signals.stopping or signals.cancel_reason):
            # Observers set context variables, such as the current span, which must not stay on this
            # worker thread after the attempt.
            context = copy_context()
            for observer in self._observers_except_logger:  # The process will log the start.
                context.run(observer.on_attempt_started, assignment.job)
            event = context.run(self._own_process_runner, assignment)
            self._progress.forget(assignment.job.lease_id)
        if event is None:
            # No process will report the job's start, so its timeout begins here.
            start_timeout(self._clock.now())
        return event

    def _run_on_this_thread(self, assignment: Assignment) -> e.AttemptEnded:
        job = assignment.job
        started_at = assignment.began_at = self._clock.now()
        signals = assignment.signals
        if signals.stopping or signals.cancel_reason is not None:
            return e.AttemptReleased(lease_id=job.lease_id, started_at=started_at)
        carries = self._always_carries or CARRY_TAG_PREFIX in job.tags
        run = self._run_with_carried_values if carries else self._run_in_scope
        try:
            return self._scopes.run(partial(run, assignment, started_at=started_at))
        except BaseException as error:
            return self._fail_after_scope_error(assignment, error, started_at=started_at)
        finally:
            this_thread.scope = None
            if assignment.log is not None:
                assignment.log.has_ended = True
            self._progress.forget(job.lease_id)

    async def _arun_on_event_loop(self, assignment: Assignment) -> e.AttemptEnded:
        assert self._new_sync_calls is not None, "see runs_on_loop()"
        job = assignment.job
        signals = assignment.signals
        started_at = assignment.began_at = self._clock.now()
        if signals.stopping or signals.cancel_reason is not None:
            return e.AttemptReleased(lease_id=job.lease_id, started_at=started_at)
        sync_calls = assignment.sync_calls = self._new_sync_calls()
        carries = self._always_carries or CARRY_TAG_PREFIX in job.tags
        run = self._arun_with_carried_values if carries else self._arun_in_scope
        try:
            return await self._scopes.arun(
                lambda services: run(assignment, services, started_at=started_at), sync_calls
            )
        except BaseException as error:
            return self._fail_after_scope_error(assignment, error, started_at=started_at)
        finally:
            if assignment.log is not None:
                assignment.log.has_ended = True
            self._progress.forget(job.lease_id)

    def _fail_after_scope_error(
        self, assignment: Assignment, error: BaseException, *, started_at: datetime
    ) -> e.AttemptFailed:
        """Log an ``error`` from an attempt's setup or cleanup, and return the failure event."""
        try:
            failure = self._fail_outside_job_function(assignment, error, started_at=started_at)
            job = assignment.job
            message = "job %s: could not set up or clean up its attempt"
            # The failure has just been reported, so the error tracker must not make a second event
            # of this line. It always drops a line that is marked as a final failure, because it
            # assumes that we have reported that. So we use this mark even if a retry follows.
            fields = failure_log_fields(job, pump=self.attempt_logger.pump, is_final=True)
            log_error_without_secrets(message, job.job_id, error=error, job=job, extra=fields)
        except BaseException:  # inspecting the exception raises another one
            placeholder = RuntimeError("the job function raised an exception that cannot be shown")
            failure = self._fail_outside_job_function(
                assignment, placeholder, started_at=started_at
            )
        return assignment.add_call_report(failure)

    def _run_with_carried_values(
        self, assignment: Assignment, services: AttemptServices, *, started_at: datetime
    ) -> e.AttemptEnded:
        """Set the job's ``CARRY`` values and run the attempt."""
        with ExitStack() as stack:
            try:
                stack.enter_context(apply_carried_values(assignment.job.tags))
            except Exception as error:
                return self._handle_carried_value_error(assignment, error, started_at=started_at)
            # The scope would close the services only after the tenant has been reset.
            stack.callback(services.close)
            return self._run_in_scope(assignment, services, started_at=started_at)

    async def _arun_with_carried_values(
        self, assignment: Assignment, services: AttemptServices, *, started_at: datetime
    ) -> e.AttemptEnded:
        async with AsyncExitStack() as stack:
            try:
                await stack.enter_async_context(aapply_carried_values(assignment.job.tags))
            except Exception as error:
                return self._handle_carried_value_error(assignment, error, started_at=started_at)
            stack.push_async_callback(services.aclose)
            return await self._arun_in_scope(assignment, services, started_at=started_at)

    def _handle_carried_value_error(
        self, assignment: Assignment, error: Exception, *, started_at: datetime
    ) -> e.AttemptEnded:
        """Return the event for a job whose ``CARRY`` values cannot be set."""
        # ``NoEntry`` means that the job carries a value for which our ``CARRY`` has no entry.
        if not isinstance(error, NoEntry):
            return self._fail_outside_job_function(assignment, error, started_at=started_at)
        return e.AttemptUnroutable(  # Another pump may have the entry.
            lease_id=assignment.job.lease_id,
            started_at=started_at,
            reason=UnroutableReason.ARGUMENTS,
            failure=failure_from_exception(error, assignment.job),
        )

    def _run_in_scope(
        self, assignment: Assignment, services: AttemptServices, *, started_at: datetime
    ) -> e.AttemptEnded:
        execution = self._prepare_execution(
            assignment, services, self._handler, started_at=started_at
        )
        if not isinstance(execution, JobExecution):
            return execution
        # The job's owner must also apply in an event loop that an earlier job has left behind.
        this_thread.scope = owner_scope.get()
        job = assignment.job
        check = None
        if ROW_RUN_TAG in job.tags or (job.followers and has_row_jobs(job)):
            check = RowCheck(execution)
            if refusal := self._check_rows(check, execution):
                return refusal
        ended: e.AttemptEnded
        if assignment.permit is not None and has_one_writer():
            ended = self._run_with_permit_in_hand(execution, assignment.permit)
        elif execution.job_type.atomic:
            ended = self._run_atomically(execution)
        else:
            ended = execution.run()
        if execution.job_type.listener is not None and isinstance(ended, e.SUCCESS_EVENTS):
            execution.notify_success()
        return check.after_attempt(ended) if check and check.may_be_retried(ended) else ended

    def _check_rows(self, check: RowCheck, execution: JobExecution) -> e.AttemptEnded | None:
        """Return the end of an attempt that must not start because of its rows, or ``None``."""
        try:
            return check.before_attempt()
        except Exception as error:  # ``each`` is the author's code
            return self._fail_outside_job_function(
                execution.assignment, error, started_at=execution.started_at, log=execution.log
            )

    def _run_atomically(self, execution: JobExecution) -> e.AttemptEnded:
        return self._atomic_runner.run(
            execution.assignment, execution.run, failed=execution.on_error
        )

    def _run_with_permit_in_hand(
        self, execution: JobExecution, permit: CallPermit
    ) -> e.AttemptEnded:
        """Get the permit before any transaction begins, and begin again if it expires in one.

        SQLite has one writer, so the pump could not grant a permit during the job's transaction.
        """
        while permit.wait(self._clock):
            is_atomic = execution.job_type.atomic
            ended = self._run_atomically(execution) if is_atomic else execution.run()
            if not permit.was_missed:
                return ended
        return execution.on_error(CallNotPermitted())

    async def _arun_in_scope(
        self, assignment: Assignment, services: AttemptServices, *, started_at: datetime
    ) -> e.AttemptEnded:
        job_type = registry.declared(assignment.job.wire_name)
        prepare = partial(
            self._prepare_execution,
            assignment,
            services,
            self._async_handler,
            started_at=started_at,
        )
        version = to_job_type_version(assignment.job.payload_version)
        if job_type is None or version == job_type.version:
            execution = prepare()
        else:
            execution = await sync_to_async(prepare)()  # an upcast may use the database
        if not isinstance(execution, JobExecution):
            return execution
        job = assignment.job
        if not (ROW_RUN_TAG in job.tags or (job.followers and has_row_jobs(job))):
            return await execution.arun()
        check = RowCheck(execution)
        if refusal := await sync_to_async(self._check_rows)(check, execution):
            return refusal
        ended = await execution.arun()
        if check.may_be_retried(ended):
            return await sync_to_async(check.after_attempt)(ended)
        return ended

    def _prepare_execution(
        self,
        assignment: Assignment,
        services: AttemptServices,
        handler: Handler | None,
        *,
        started_at: datetime,
    ) -> JobExecution | e.ReportableAttemptEnd:
        """Return the job function's call, ready to run, or an end event if it cannot start."""
        job = assignment.job
        for observer in self._observers:
            observer.on_attempt_started(job)
        log = assignment.log = JobLog(
            job,
            pump=self.attempt_logger.pump,
            progress_buffer=self._progress,
            journal=assignment.journal,
        )
        current_log.set(log)
        current_signals.set(assignment.signals)
        current_deferred_writes.set(self._deferred_writes)
        # The scope must end with the attempt. The log stands for that, because it has
        # ``has_ended``.
        if job.owner is None:
            owner_scope.set(Scope(attempt=log))
        else:
            owner_scope.set(scope_of_job(job, attempt=log))
        if OBSERVER_TAG_PREFIX in job.tags:
            causing_observers.set(get_causing_observer_names(job.wire_name, job.tags))
        joined: JoinedCall | None = None
        try:
            resolved = resolve_stored_job(job.wire_name, job.payload, job.payload_version)
            # With ``batch``, one call serves this job and its ``followers``. Each brings a list of
            # items, and the function gets them all.
            if job.followers or (isinstance(resolved, tuple) and resolved[0].batch):
                result = join_jobs(job, started_at=started_at)
                if not isinstance(result, JoinedCall):
                    return result
                joined = result
                resolved = (joined.job_type, joined.call)
        except BaseException as error:  # an upcast is the author's code
            return self._fail_outside_job_function(
                assignment, error, started_at=started_at, log=log
            )
        if isinstance(resolved, UnrunnableJob):
            return make_unroutable_event(job, resolved, started_at=started_at)
        job_type, call = resolved
        context = self._build_job_context(assignment, services, job_type, log)
        build: Callable[..., JobExecution] = JobExecution
        if joined and isinstance(context, BatchContext):
            items = self._begin_call(assignment, joined, context)
            build = partial(BatchExecution, joined=joined, items=items)
        return build(
            assignment=assignment,
            job_type=job_type,
            call=call,
            context=context,
            handler=handler,
            clock=self._clock,
            started_at=started_at,
            log=log,
            attempt_logger=self.attempt_logger,
        )

    def _begin_call(
        self, assignment: Assignment, joined: JoinedCall, context: BatchContext
    ) -> CallItems:
        """Return the items of a call, on which its function reports, and which the pump reads."""
        items = CallItems(joined.items, decode_again=joined.decode_items_again)
        context.begin_call(items, is_atomic=joined.job_type.atomic)
        assignment.poll_done_items = InterimReporter(joined, items, self._clock).build_if_changed
        return items

    def _build_job_context(
        self, assignment: Assignment, services: AttemptServices, job_type: AnyJobType, log: JobLog
    ) -> JobContext:
        job = assignment.job

        def checkpoints() -> AttemptCheckpoints:
            return AttemptCheckpoints(
                LeasedCheckpoints(assignment, self._atomic_runner),
                assignment.signals,
                failure_counts=job.failure_counts,
                wire_name=job.wire_name,
                version=job_type.version,
                upcast=job_type.position_from,
                on_step_result=log.secrets.add_step_result,
                mask_secrets=log.secrets.mask_encrypted,
            )

        def send_progress(done: int, total: int | None, message: str, data: str | None) -> Progress:
            text = log.secrets.mask_for_storage(str(message), max_chars=MAX_PROGRESS_MESSAGE_CHARS)
            if job.followers and job.owner is None:
                # The leader's user would see the text, which may be about anybody's item.
                log.add_progress_text(text)
                text, data = "", None
            return self._progress.set_progress(job.lease_id, done, total, text, data=data)

        return (BatchContext if job_type.batch else JobContext)(
            job,
            max_attempts=Retry.decode(job.retry).max_attempts,
            signals=assignment.signals,
            services=services,
            progress=send_progress,
            pump_id=assignment.pump_id,
            lease_left=lambda: self._get_remaining_lease_time(assignment),
            checkpoints=checkpoints,
            spend=lambda limit, amount: self._spender.spend(job, assignment.signals, limit, amount),
            throttle=lambda: AttemptThrottle(assignment, self._spender, self._clock),
            clock=self._clock.now,
        )

    def _get_remaining_lease_time(self, assignment: Assignment) -> timedelta:
        if not assignment.is_result_valid:
            return timedelta(0)
        return max(assignment.leased_until - self._clock.now(), timedelta(0))

    def _fail_outside_job_function(
        self,
        assignment: Assignment,
        error: BaseException,
        *,
        started_at: datetime,
        log: JobLog | None = None,
    ) -> e.AttemptFailed:
        """Return the event for an attempt that failed before its job function was called."""
        job = assignment.job
        now = max(self._clock.now(), started_at)
        decision = decide_retry(error, job=job, job_type=None, started_at=started_at, now=now)
        assignment.report_exception(error, is_final=decision.final)
        return make_failure_event(
            error,
            job=job,
            decision=decision,
            started_at=started_at,
            now=now,
            attempt_logger=self.attempt_logger,
            log=log,
        )
