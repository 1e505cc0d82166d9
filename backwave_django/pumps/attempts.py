"""One attempt: from a leased job to the event that says how it ended.

A fault in a body is an outcome, whatever it is. Nothing a body does leaves this module as an
exception.
"""

from __future__ import annotations

from contextvars import Context
from dataclasses import dataclass, field, replace
from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING

from asgiref.sync import sync_to_async

from backwave_django.core import events as e
from backwave_django.core.outcomes import OutcomeKind
from backwave_django.core.retries import Retry
from backwave_django.jobs.checkpoints import Checkpoints
from backwave_django.jobs.context import JobContext
from backwave_django.jobs.registry import registry
from backwave_django.jobs.routing import Refused, route
from backwave_django.jobs.signals import Signals
from backwave_django.logs import SafeLogger
from backwave_django.pumps.activity import Activity, AttemptEnd, kind_of
from backwave_django.pumps.checkpoints import LeasedShelf
from backwave_django.pumps.execution import Execution, failed, wrapped
from backwave_django.pumps.failures import describe
from backwave_django.pumps.joblog import JobLog, current_log
from backwave_django.pumps.plans import config_with
from backwave_django.pumps.retrying import decide, is_last
from backwave_django.pumps.sessions.crowding import current_signals

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from datetime import datetime
    from threading import Thread
    from uuid import UUID

    from backwave_django.core.checkpoints import Setbacks
    from backwave_django.core.groups import DriverConfig
    from backwave_django.core.jobs import LeasedJob
    from backwave_django.jobs.registry import AnyJobType
    from backwave_django.pumps.activity import AttemptObserver
    from backwave_django.pumps.atomic import Transactions
    from backwave_django.pumps.clock import Clock
    from backwave_django.pumps.event_loop.errands import Errands
    from backwave_django.pumps.execution import Handler, Middleware
    from backwave_django.pumps.progress import ProgressBoard
    from backwave_django.pumps.scope import Scopes, Services

logger = SafeLogger("backwave.job")


def _nobody(_event: e.News) -> None:
    """Stand for a pump that does not count attempts."""


@dataclass(slots=True, eq=False)
class Assignment:
    """A job in the hands of a worker, and how its pump talks to its body meanwhile.

    ``void``: the lease is lost. ``thread`` is the worker's, once it has begun, at ``began_at``.
    ``committing``: an atomic body has let go of its lease, in a commit that is on its way.
    ``began`` is there for an attempt that is to have a process of its own. It is called once the
    attempt has one, or has none to wait for.
    ``tell`` takes what the pump has to know before the body ends.
    """

    job: LeasedJob
    signals: Signals = field(default_factory=Signals)
    void: bool = False
    replaced: bool = False
    thread: Thread | None = None
    began_at: datetime | None = None
    committing: bool = False
    pump_id: UUID | None = None
    #: Until when the lease lasts, by the pump's clock, since a heartbeat has renewed it.
    renewed_until: datetime | None = None
    began: Callable[[], object] | None = None
    #: Whether it runs on the event loop.
    is_task: bool = False
    #: Makes the synchronous calls of one that does, once it has begun.
    errands: Errands | None = None
    tell: Callable[[e.News], object] = _nobody
    #: That of the pump when it claimed the job.
    config: DriverConfig | None = None

    @property
    def has_unknown_type(self) -> bool:
        """Whether the pump claimed the job without knowing the options of its type."""
        return self.config is not None and self.job.wire_name not in (self.config.mints or ())

    def saved(self, setbacks: Setbacks | None) -> None:
        """Note that the body is about to commit a checkpoint.

        Unless it is ``None``, ``setbacks`` is what counts against the job now. The pump hears of
        it before the commit, because a timeout after the commit must not end the job for good.
        """
        if setbacks is not None:
            self.recount(setbacks)

    def recount(self, setbacks: Setbacks) -> None:
        """Note what counts against the job, and tell the pump."""
        self.job = self.job._replace(**setbacks._asdict())
        self.tell(e.ProgressSaved(lease_id=self.job.lease_id, setbacks=setbacks))

    @property
    def counts(self) -> bool:
        """Whether the end of the body still decides what becomes of the job."""
        return not (self.void or self.signals.timed_out)


class Attempts:
    """Runs assignments, on any number of threads at once.

    ``own_process`` runs one in a process of its own, and returns ``None`` if it cannot.
    ``new_errands`` is there for pumps that run async functions on the event loop.
    """

    def __init__(
        self,
        *,
        clock: Clock,
        scopes: Scopes,
        progress: ProgressBoard,
        transactions: Transactions,
        middleware: Sequence[Middleware] = (),
        activity: Activity | None = None,
        observers: Sequence[AttemptObserver] = (),
        own_process: Callable[[Assignment], e.AttemptEnded | None] | None = None,
        new_errands: Callable[[], Errands] | None = None,
    ) -> None:
        self._clock = clock
        self._scopes = scopes
        self._progress = progress
        self._transactions = transactions
        self._handler = wrapped(middleware)
        self.activity = activity or Activity()
        self._observers: tuple[AttemptObserver, ...] = (self.activity, *observers)
        self._own_process = own_process
        # A plain function around a coroutine would be left before that has begun.
        may_loop = all(getattr(each, "async_capable", False) for each in middleware)
        self._new_errands = new_errands if may_loop else None
        self._async_handler = wrapped(middleware, is_async=True) if may_loop else None

    def warm(self) -> None:
        """Prepare the calling thread for the attempts that it will run."""
        self._scopes.warm()

    def run(self, assignment: Assignment) -> e.AttemptEnded:
        """Run the body; return how it ended, and tell the observers. Raises nothing."""
        if assignment.has_unknown_type and (ended := self._load_job_type(assignment)):
            return ended
        event = None if assignment.began is None else self._run_apart(assignment, assignment.began)
        observers = self._observers
        if event is None:
            event = self._run(assignment)
        else:
            observers = observers[1:]  # the process of the attempt has logged it
        self._tell_end(observers, assignment, event)
        return event

    def _load_job_type(self, assignment: Assignment) -> e.AttemptEnded | None:
        """Import the job's type. If the claim needed its options, release the job for a new one."""
        job, known = assignment.job, assignment.config
        assert known is not None, "see has_unknown_type"
        started_at = self._clock.now()
        try:
            config = self._scopes.run(lambda _services: config_with(job.wire_name, known))
        except BaseException as error:  # the module is the author's code
            failure = self._failed(job, error, started_at=started_at)
            self._tell_end(self._observers, assignment, failure)
            return failure
        if config is None:
            return None
        if self._new_errands is None:
            config = replace(config, on_loop=frozenset())
        assignment.tell(e.JobTypeLoaded(config=config))
        return e.AttemptReleased(lease_id=job.lease_id, started_at=started_at)

    def are_tasks(self, job: LeasedJob) -> bool:
        """Tell whether attempts of this job type run on the event loop, by ``arun``."""
        if self._new_errands is None:
            return False
        job_type = registry.declared(job.wire_name)
        return job_type is not None and job_type.is_async

    async def arun(self, assignment: Assignment) -> e.AttemptEnded:
        """``run`` in a task of the event loop."""
        event = await self._arun(assignment)
        # Observers hear of an end outside of the attempt's context.
        Context().run(self._tell_end, self._observers, assignment, event)
        return event

    def _tell_end(
        self, observers: Sequence[AttemptObserver], assignment: Assignment, event: e.AttemptEnded
    ) -> None:
        if assignment.counts or assignment.committing:
            kind = kind_of(event, job=assignment.job, signals=assignment.signals)
            self._tell(observers, assignment, kind, event)
        else:
            for observer in observers:
                observer.discarded(assignment.job)

    def timed_out(self, assignment: Assignment) -> None:
        """Tell the observers that an attempt is over, whatever its body still does."""
        last = is_last(assignment.job)
        self._tell(self._observers, assignment, OutcomeKind.TIMED_OUT, last=last)

    def _tell(
        self,
        observers: Sequence[AttemptObserver],
        assignment: Assignment,
        kind: OutcomeKind,
        event: e.AttemptEnded | None = None,
        *,
        last: bool = False,
    ) -> None:
        now = self._clock.now()
        end = AttemptEnd(assignment.job, kind, assignment.began_at or now, now, event, last)
        for observer in observers:
            observer.ended(end)

    def _run_apart(
        self, assignment: Assignment, began: Callable[[], object]
    ) -> e.AttemptEnded | None:
        """Run the body in a process of its own, if there is one to be had and time for it."""
        event, signals = None, assignment.signals
        assignment.began_at = self._clock.now()
        if self._own_process and not (signals.stopping or signals.cancel_reason):
            context = Context()
            for observer in self._observers[1:]:  # the process of the attempt will log it
                context.run(observer.began, assignment.job)
            event = context.run(self._own_process, assignment)
            self._progress.forget(assignment.job.lease_id)
        if event is None:
            began()
        return event

    def _run(self, assignment: Assignment) -> e.AttemptEnded:
        job = assignment.job
        started_at = assignment.began_at = self._clock.now()
        signals = assignment.signals
        if signals.stopping or signals.cancel_reason is not None:
            return e.AttemptReleased(lease_id=job.lease_id, started_at=started_at)
        try:
            return self._scopes.run(
                lambda services: self._inside(assignment, services, started_at=started_at)
            )
        except BaseException as error:
            return self._broken(job, error, started_at=started_at)
        finally:
            self._progress.forget(job.lease_id)

    async def _arun(self, assignment: Assignment) -> e.AttemptEnded:
        assert self._new_errands is not None, "see are_tasks()"
        job, signals = assignment.job, assignment.signals
        started_at = assignment.began_at = self._clock.now()
        if signals.stopping or signals.cancel_reason is not None:
            return e.AttemptReleased(lease_id=job.lease_id, started_at=started_at)
        errands = assignment.errands = self._new_errands()
        try:
            return await self._scopes.arun(
                lambda services: self._ainside(assignment, services, started_at=started_at),
                errands,
            )
        except BaseException as error:
            return self._broken(job, error, started_at=started_at)
        finally:
            self._progress.forget(job.lease_id)

    def _broken(
        self, job: LeasedJob, error: BaseException, *, started_at: datetime
    ) -> e.AttemptFailed:
        """Return a failure for what nothing else has turned into an outcome."""
        try:
            text = "the scope of job %s broke"
            logger.error(text, job.job_id, exc_info=error, extra=self.activity.fields(job))
            return self._failed(job, error, started_at=started_at)
        except BaseException:  # the exception raises whenever somebody looks at it
            stand_in = RuntimeError("the job function raised an exception that cannot be shown")
            return self._failed(job, stand_in, started_at=started_at)

    def _inside(
        self, assignment: Assignment, services: Services, *, started_at: datetime
    ) -> e.AttemptEnded:
        execution = self._prepared(assignment, services, self._handler, started_at=started_at)
        if not isinstance(execution, Execution):
            return execution
        if execution.job_type.atomic:
            ended = self._transactions.run(assignment, execution.body, failed=execution.raised)
        else:
            ended = execution.body()
        if isinstance(ended, e.AttemptSucceeded | e.AttemptCommitted):
            execution.tell_success()
        return ended

    async def _ainside(
        self, assignment: Assignment, services: Services, *, started_at: datetime
    ) -> e.AttemptEnded:
        job_type = registry.declared(assignment.job.wire_name)
        prepare = partial(
            self._prepared, assignment, services, self._async_handler, started_at=started_at
        )
        if job_type is None or assignment.job.payload_version == job_type.version:
            execution = prepare()
        else:
            execution = await sync_to_async(prepare)()  # an upcast may use the database
        if not isinstance(execution, Execution):
            return execution
        return await execution.abody()

    def _prepared(
        self,
        assignment: Assignment,
        services: Services,
        handler: Handler | None,
        *,
        started_at: datetime,
    ) -> Execution | e.AttemptReported:
        """Return what will run the body, or how the attempt ended without."""
        job = assignment.job
        for observer in self._observers:
            observer.began(job)
        log = JobLog(job, pump=self.activity.pump, board=self._progress)
        current_log.set(log)
        current_signals.set(assignment.signals)
        try:
            routed = route(job.wire_name, job.payload, job.payload_version)
        except BaseException as error:  # an upcast is the author's code
            return self._failed(job, error, started_at=started_at, log=log)
        if isinstance(routed, Refused):
            return _refused(job, routed, started_at=started_at)
        job_type, call = routed
        return Execution(
            assignment=assignment,
            job_type=job_type,
            call=call,
            context=self._context(assignment, services, job_type),
            handler=handler,
            clock=self._clock,
            started_at=started_at,
            log=log,
            activity=self.activity,
        )

    def _context(
        self, assignment: Assignment, services: Services, job_type: AnyJobType
    ) -> JobContext:
        job = assignment.job

        def checkpoints() -> Checkpoints:
            return Checkpoints(
                LeasedShelf(assignment, self._transactions),
                assignment.signals,
                setbacks=job.setbacks,
                version=job_type.version,
                upcast=job_type.position_from,
            )

        return JobContext(
            job,
            max_attempts=Retry.decode(job.retry).max_attempts,
            signals=assignment.signals,
            services=services,
            progress=lambda done, total, message: self._progress.note(
                job.lease_id, done, total, message
            ),
            pump_id=assignment.pump_id,
            lease_left=lambda: self._lease_left(assignment),
            checkpoints=checkpoints,
        )

    def _lease_left(self, assignment: Assignment) -> timedelta:
        """Return how long the lease lasts at least, as far as this process knows."""
        if assignment.void:
            return timedelta(0)
        until = assignment.renewed_until or assignment.job.expires_at
        return max(until - self._clock.now(), timedelta(0))

    def _failed(
        self,
        job: LeasedJob,
        error: BaseException,
        *,
        started_at: datetime,
        log: JobLog | None = None,
    ) -> e.AttemptFailed:
        """Say how an attempt ended that did not come as far as its body."""
        decision = decide(error, job=job, job_type=None)
        now = max(self._clock.now(), started_at)
        return failed(
            error,
            job=job,
            decision=decision,
            started_at=started_at,
            now=now,
            activity=self.activity,
            log=log,
        )


def _refused(
    job: LeasedJob, refused: Refused, *, started_at: datetime
) -> e.AttemptUnroutable | e.AttemptUndecodable:
    """Return how an attempt ended that this process cannot run."""
    reason, failure = refused.reason, describe(refused.error)
    if reason is None:
        return e.AttemptUndecodable(lease_id=job.lease_id, started_at=started_at, failure=failure)
    return e.AttemptUnroutable(
        lease_id=job.lease_id, started_at=started_at, reason=reason, failure=failure
    )
