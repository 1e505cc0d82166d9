"""Handles for jobs and workflows.

With a handle, you can follow a job or a workflow, read its output, cancel it, and find out why it
is waiting. Handles read and act through ``ports``, because this package cannot import the models.

Several private members *guard* an output. A failed job usually has no output, so
``handle.wait(5).output`` would be ``None``, which could pass for a result. After a wait, reading
that output therefore raises ``JobFailed``, unless the handle is *checked*, which means that the
caller has read the state in which the job ended.
"""

import asyncio
import builtins
import threading
import time
from collections.abc import Coroutine, Iterable, Iterator, Mapping
from datetime import datetime
from typing import Any, Final, Self, overload
from uuid import UUID

from asgiref.sync import sync_to_async
from django.core.exceptions import SynchronousOnlyOperation
from django.db import Error, connections

from backwave_django import api_suggestions
from backwave_django.conf import get_config
from backwave_django.core.durations import as_timeout, format_exact_duration
from backwave_django.core.errors import (
    BackwaveError,
    InsideTransaction,
    InvalidOption,
    JobFailed,
    JobGone,
    WaitTimeout,
    WorkflowGone,
)
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES, Cause, JobState
from backwave_django.core.lifecycle.workflows import RetryScope
from backwave_django.jobs import ports
from backwave_django.jobs.ids import parse_id
from backwave_django.jobs.payload.values import decode_value
from backwave_django.jobs.records import JobHistory
from backwave_django.jobs.tags import causing_observers
from backwave_django.jobs.validators import build_actor
from backwave_django.logs import SafeLogger, current_job_context
lazy from backwave_django.core.actions import ActionAnswer, Actor, WorkflowAnswer
lazy from backwave_django.core.durations import Duration
lazy from backwave_django.core.lifecycle.job import EnqueueResult
lazy from backwave_django.core.lifecycle.workflows import WorkflowStatus
lazy from backwave_django.jobs.records import (
    JobProgress,
    JobRecord,
    ProgressSummary,
    Reason,
    WorkflowRecord,
)

logger = SafeLogger("backwave.job")

#: An observer that requeues a job with this many attempts is probably in an endless loop.
_REQUEUE_LOOP_WARNING_ATTEMPTS: Final = 25
_FIRST_POLL_SECONDS: Final = 0.02
_MAX_POLL_SECONDS: Final = 0.5
#: Cancelled jobs come last, because in a workflow they are mostly the result of another failure.
_UNSUCCESSFUL_STATES: Final = (
    JobState.DEAD_LETTERED,
    JobState.QUARANTINED,
    JobState.EXPIRED,
    JobState.CANCELLED,
)


class _UntypedOutputMarker:
    """A marker for type checkers only.

    It gives ``JobHandle[Any].output`` the type ``Any``.
    """


class OutputDescriptor:
    """The descriptor behind ``JobHandle.output``.

    It types the output of an async job as the awaited value.
    """

    @overload
    def __get__(self, handle: None, owner: type[Any]) -> OutputDescriptor: ...
    @overload
    def __get__(self, handle: JobHandle[_UntypedOutputMarker], owner: type[Any]) -> Any: ...
    @overload
    def __get__[T](
        self, handle: JobHandle[Coroutine[Any, Any, T]], owner: type[Any]
    ) -> T | None: ...
    @overload
    def __get__[R](self, handle: JobHandle[R], owner: type[Any]) -> R | None: ...
    def __get__(self, handle: JobHandle[Any] | None, owner: type[Any]) -> Any:
        """Return the job's output as last read, or ``None``.

        The output is the value that the job function returned or set. After ``wait`` or
        ``ctx.gather``, the missing output of a job that has not succeeded raises ``JobFailed``,
        unless you have read the handle's state.
        """
        if handle is None:
            return self
        return handle._read_output()  # noqa: SLF001 - not for users


@api_suggestions.suggest_on_attribute_error(api_suggestions.HANDLE_ATTRIBUTE_SUGGESTIONS)
class JobHandle[R = Any]:
    """A job's ID, with the state and output that were last read from the database.

    ``enqueue`` returns a handle. To check on a job later, create one from its ID. ``created`` is
    true if your call created the job. It is false if a job with the same unique key existed, and
    for handles that you create yourself.

    >>> job_id = add.enqueue(1, 2).id
    >>> backwave.JobHandle(job_id).wait(5).output
    3
    """

    __slots__ = (
        "_checked_steps",
        "_created_at",
        "_error_if_unchecked",
        "_record",
        "_seen_state",
        "_state",
        "created",
        "id",
    )

    def __init__(
        self, job_id: UUID | str, *, state: JobState | None = None, created: bool = False
    ) -> None:
        #: The job's ID.
        self.id = parse_id(job_id, option="job_id")
        #: Whether the call that returned this handle created the job.
        self.created = created
        self._state = state
        self._created_at: datetime | None = None
        self._record: JobRecord | None = None
        #: The last state that the caller has looked at. A pickle takes it to other processes.
        self._seen_state: JobState | None = None

    def __repr__(self) -> str:
        return f"<JobHandle {self.id}>"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, JobHandle) and other.id == self.id

    def __hash__(self) -> int:
        return hash(self.id)

    def refresh(self) -> Self:
        """Reload the job from the database, and return this handle.

        Raises ``JobGone`` if the job was deleted.
        """
        record = ports.get_ports().monitor.read_record(self.id)
        if record is None:
            raise JobGone(self.id)
        return self._set_record(record)

    async def arefresh(self) -> Self:
        """``refresh`` for async code."""
        return await sync_to_async(self.refresh)()

    def history(self) -> JobHistory:
        """Read the job with its arguments and all its attempts. Raises ``JobGone``."""
        history = ports.get_ports().monitor.read_history(self.id)
        if history is None:
            raise JobGone(self.id)
        self._set_record(history.record)
        self._note_seen(history.record.state)
        return history

    async def ahistory(self) -> JobHistory:
        """``history`` for async code."""
        return await sync_to_async(self.history)()

    @property
    def state(self) -> JobState:
        """The job's state, as last read.

        Call ``refresh`` to update it. Raises ``JobGone``.
        """
        state = self._state or self._load_record().state
        self._note_seen(state)
        return state

    @property
    def type(self) -> str:
        """The job's name, as ``find_jobs(type=...)`` takes it. Raises ``JobGone``."""
        return self._load_record().wire_name

    @property
    def is_finished(self) -> bool:
        """Whether the job is over, successfully or not, as last read.

        Call ``refresh`` to update it. Raises ``JobGone``.
        """
        return (self._state or self._load_record().state) in TERMINAL_JOB_STATES

    @property
    def created_at(self) -> datetime:
        """When the job was enqueued. Raises ``JobGone``."""
        return self._created_at or self._load_record().created_at

    @property
    def record(self) -> JobRecord:
        """The job's ``JobRecord``, as last read. Raises ``JobGone``."""
        record = self._load_record()
        self._note_seen(record.state)
        return record

    def _load_record(self) -> JobRecord:
        if self._record is None:
            self.refresh()
        assert self._record is not None
        return self._record

    def _note_seen(self, state: JobState) -> None:
        self._seen_state = state
        if state in _UNSUCCESSFUL_STATES:
            _get_checked_steps(self).add(self.id)

    def _read_output(self) -> Any:
        record = self._load_record()
        if record.output is not None:
            return decode_value(record.output, wire_name=record.wire_name, where="output")
        # Only a wait or ``ctx.gather`` sets this attribute.
        error_class = getattr(self, "_error_if_unchecked", None)
        if error_class and record.state in _UNSUCCESSFUL_STATES and not self._is_checked(record):
            raise_unless_succeeded(record, error_class)
        return None

    def _is_checked(self, record: JobRecord) -> bool:
        """Return whether the program has read the state in which the job has ended."""
        # A handle that an older release has pickled lacks ``_seen_state``.
        if getattr(self, "_seen_state", None) == record.state:
            return True
        if self.id in _get_checked_steps(self):
            return True
        ctx = current_job_context.get()
        return ctx is not None and ctx._has_read_state(self.id)  # noqa: SLF001 - not for users

    #: The value that the job function returned or set as ``ctx.output``, as last read.
    output = OutputDescriptor()

    @property
    def cause(self) -> Cause | None:
        """Why the job finished, as last read, or ``None`` if it is unfinished."""
        return self.record.cause

    @property
    def progress(self) -> JobProgress | None:
        """The job's latest progress, as last read, or ``None`` if it reported none."""
        return self._load_record().progress

    @property
    def waiting_for(self) -> tuple[str, ...]:
        """The names of the events that the job has paused for in ``ctx.wait_for``, as last read.

        An event is no longer listed once it has been sent, or its wait has timed out.
        """
        return self._load_record().waiting_for

    def count_parts(self) -> Mapping[JobState, int]:
        """Return how many jobs of this job's ``ctx.gather`` calls are in each state now.

        States without jobs are omitted, and so are the parts of parts. Raises ``JobGone``.
        """
        return ports.get_ports().monitor.count_parts(self.refresh().id)

    async def acount_parts(self) -> Mapping[JobState, int]:
        """``count_parts`` for async code."""
        return await sync_to_async(self.count_parts)()

    def cancel(self, *, with_parts: bool = False, actor: str, reason: str = "") -> ActionAnswer:
        """Cancel the job. A running job is asked to stop, and does so when its code next checks.

        ``with_parts`` also cancels the jobs of its ``ctx.gather``, at any depth. ``actor`` is the
        name of the person or program that cancels, for the audit log. The ``result`` of the
        response is ``done``, ``requested``, ``refused`` or ``gone``.
        """
        return self._run_operator_action(
            "cancel", build_actor(actor, reason), with_parts=with_parts
        )

    async def acancel(
        self, *, with_parts: bool = False, actor: str, reason: str = ""
    ) -> ActionAnswer:
        """``cancel`` for async code."""
        return await sync_to_async(self.cancel)(with_parts=with_parts, actor=actor, reason=reason)

    def send(self, name: str, value: object = None) -> ActionAnswer:
        """Send the event ``name`` to the job, in your transaction. See ``JobContext.wait_for``.

        The event is kept until the job asks for it. ``value`` can be anything that a job can
        return. Check ``accepted`` on the response. It is true if the job has this event with an
        equal value, and got it in time, from this call or an earlier one. So a second click on the
        same button is accepted, even after the job has finished, but another verdict is not.

        The ``result`` of the response says what this call did. It is ``done``, ``conflict`` if the
        event was sent before or its wait has timed out, ``refused`` if the job has succeeded,
        expired or been cancelled, or ``gone``. A dead-lettered or quarantined job accepts the
        event, but gets it only if you requeue the job, which the response's ``detail`` says.

        >>> @backwave.job("review")
        ... def review(ctx=backwave.context()):
        ...     return ctx.wait_for("verdict", timeout=3600)
        >>> handle = review.enqueue()
        >>> [handle.send("verdict", verdict).accepted for verdict in ("yes", "yes", "no")]
        [True, True, False]
        """
        app_ports = ports.get_ports()
        return app_ports.operations.send_event(
            self.id, name, value, actor=None, now=app_ports.now()
        )

    async def asend(self, name: str, value: object = None) -> ActionAnswer:
        """``send`` for async code."""
        return await sync_to_async(self.send)(name, value)

    def end_wait(self, name: str | None = None, *, actor: str, reason: str = "") -> ActionAnswer:
        """End the job's ``ctx.snooze`` now, or make its ``ctx.wait_for`` time out now.

        Pass the ``name`` of the wait if the job has several. The ``result`` of the response is
        ``done``, ``refused`` if there is no such wait, ``conflict`` if the wait is over, or
        ``gone``. ``actor`` is as for ``cancel``.
        """
        audit_actor = build_actor(actor, reason)
        app_ports = ports.get_ports()
        return app_ports.operations.end_wait(self.id, name, actor=audit_actor, now=app_ports.now())

    def requeue(
        self,
        *,
        from_beginning: bool = False,
        from_step: str | None = None,
        repeat_succeeded: bool = False,
        include_dismissed: bool = False,
        drop_events: bool = False,
        with_parts: bool = False,
        with_gatherers: bool = False,
        actor: str,
        reason: str = "",
    ) -> ActionAnswer:
        """Retry a job that finished without succeeding. It gets all its attempts back.

        The job resumes from its saved position, unless you pass ``from_beginning``. ``from_step``
        names a remembered call or a wait: the job repeats it and all later ones. ``actor`` is as
        for ``cancel``.

        A repeated wait gets the event that it got before, which the response's ``kept_events``
        names. With ``drop_events``, the job waits for a new one. ``with_parts`` also requeues its
        failed and cancelled parts. For a part, ``with_gatherers`` also requeues the job that died
        of it, unless another of that job's parts is failed or cancelled.

        Jobs that were cancelled because of this one are restored too, without their deadlines. A
        job stays cancelled if an operator cancelled it, if another of its parents has failed, or if
        an unfinished job has its unique key.

        If another job with the same unique key has succeeded since, or has failed with newer
        arguments, the result is ``conflict``, unless you pass ``repeat_succeeded=True``. The same
        goes for dependent jobs. A dismissed job is ``refused``, unless you pass
        ``include_dismissed=True``.
        """
        resume_options = {"from_beginning": from_beginning, "from_step": from_step}
        resume_options |= {"drop_events": drop_events, "with_parts": with_parts}
        resume_options |= {"with_gatherers": with_gatherers, "include_dismissed": include_dismissed}
        audit_actor = build_actor(actor, reason)
        # Only a requeue that an observer has caused can be part of an endless loop.
        record = ports.get_ports().monitor.read_record(self.id) if causing_observers.get() else None
        if record is not None and record.run >= _REQUEUE_LOOP_WARNING_ATTEMPTS:
            message = "an observer requeued job %s after %d attempts: make sure that this loop ends"
            logger.warning(message, self.id, record.run)
        return self._run_operator_action(
            "requeue", audit_actor, repeat_succeeded=repeat_succeeded, **resume_options
        )

    def dismiss(self, *, actor: str, reason: str = "") -> ActionAnswer:
        """Close a dead-lettered, quarantined or expired job without running it again.

        The job leaves the Failures page and the alerts, and requeues skip it. It keeps its state,
        its error and its retention. ``actor`` is as for ``cancel``.
        """
        return self._run_operator_action("dismiss", build_actor(actor, reason))

    def correct(
        self,
        *,
        arguments: Mapping[str, Any],
        repeat_work: bool = False,
        actor: str,
        reason: str = "",
    ) -> ActionAnswer:
        """Run a failed job again as a new job, with the ``arguments`` that you name changed.

        The response's ``corrected_as`` is the new job's ID. The failed job is dismissed. The new
        one keeps its other arguments, carried values, owner, ``about``, tags, unique key and
        options, except for those that the job type computes from the arguments. It has no deadline.

        The new job starts from the beginning. So the result is ``refused`` if the job has saved
        steps, or has started with ``at_most_once``, unless you pass ``repeat_work=True``. It is
        always ``refused`` for a closed owner, a Celery task, a step of a workflow, the job of a
        schedule's row, and a job with done items, parents, parts or dependents.

        It is ``conflict`` if an unfinished job has the
        unique key, or if that key has since succeeded, or has failed with newer arguments.

        Raises the errors of ``enqueue`` if the arguments don't fit. ``actor`` is as for ``cancel``.
        """
        return ports.get_ports().operations.correct(
            self.id, arguments=arguments, repeat_work=repeat_work, actor=build_actor(actor, reason)
        )

    def rerun(self, *, from_step: str | None = None, actor: str, reason: str = "") -> ActionAnswer:
        """Run a succeeded job again, as a new job whose ID is the response's ``rerun_as``.

        With ``from_step``, the new job keeps the results of the earlier steps, and waits anew for
        later events. It has the same ``ctx.scheduled_for``, and runs despite ``at_most_once`` or a
        unique key. ``actor`` is as for ``cancel``.

        While an unfinished job has that key, the ``result`` is ``conflict``. But with
        ``if_duplicate="wait"``, the new job joins the end of the line. With ``debounce``,
        ``"replace"`` or ``"supersede"``, you can rerun only the key's newest arguments.
        """
        return self._run_operator_action("rerun", build_actor(actor, reason), from_step=from_step)

    def run_now(self, *, with_parts: bool = False, actor: str, reason: str = "") -> ActionAnswer:
        """Make a scheduled job due now, and with ``with_parts``, its scheduled parts.

        To end ``ctx.snooze`` or ``wait_for``, use ``end_wait`` instead.
        """
        return self._run_operator_action(
            "run_now", build_actor(actor, reason), with_parts=with_parts
        )

    def delete(self, *, with_parts: bool = False, actor: str, reason: str = "") -> ActionAnswer:
        """Delete a finished job, together with its attempts.

        ``with_parts`` also cancels and deletes its parts. Nothing is deleted while one is running.
        ``actor`` is your name for the audit log.
        """
        return self._run_operator_action(
            "delete", build_actor(actor, reason), with_parts=with_parts
        )

    def _run_operator_action(self, action: str, actor: Actor, **options: Any) -> ActionAnswer:
        app_ports = ports.get_ports()
        (result,) = app_ports.operations.on_jobs(
            action, [self.id], actor=actor, now=app_ports.now(), **options
        )
        return result

    def explain(self) -> tuple[Reason, ...]:
        """Return the reasons why the job is not running, the decisive one first.

        If the job is running or has finished, the reasons say where it is running or how it
        finished. They never contain arguments or error messages. Reads the job again. Raises
        ``JobGone``.
        """
        app_ports = ports.get_ports()
        reasons = app_ports.monitor.explain(self.id, clock=app_ports.now())
        if not reasons:
            raise JobGone(self.id)
        return reasons

    async def aexplain(self) -> tuple[Reason, ...]:
        """``explain`` for async code."""
        return await sync_to_async(self.explain)()

    def wait(self, timeout: Duration, *, raises: bool = False) -> Self:
        """Wait until the job has finished, and return this handle.

        With ``raises``, this raises ``JobFailed`` if the job has not succeeded. Without it, reading
        the missing ``output`` of such a job raises that error, unless you have read its ``state``.

        ``timeout`` is a ``timedelta`` or a number of seconds. Raises ``WaitTimeout`` if the job has
        not finished by then, and ``JobGone`` if it was deleted. Raises ``InsideTransaction`` inside
        ``transaction.atomic()``, because pumps see the job only after the commit.

        The message of ``WaitTimeout`` says why the job has not finished, for example that no worker
        is running. It has no arguments, keys or error messages. ``explain`` gives all the reasons.

        In a test with a ``Harness``, this runs jobs over virtual time, also inside a transaction.
        """
        _wait_until_finished(self, timeout)
        if raises:
            self._raise_unless_succeeded()
        return self._guard_output(JobFailed)

    async def await_(self, timeout: Duration, *, raises: bool = False) -> Self:
        """``wait`` for async code."""
        await _await_until_finished(self, timeout)
        if raises:
            await sync_to_async(self._raise_unless_succeeded)()
        return self._guard_output(JobFailed)

    def _raise_unless_succeeded(self) -> None:
        raise_unless_succeeded(self.record)

    def _guard_output(self, error_class: builtins.type[JobFailed]) -> Self:
        """After a wait, make the missing output of an unsuccessful job raise ``error_class``."""
        if self._state in _UNSUCCESSFUL_STATES:
            self._error_if_unchecked = error_class
        return self

    def _guard_step(self, checked_steps: set[UUID]) -> None:
        """``_guard_output`` for a step of a workflow that the caller has waited for."""
        self._error_if_unchecked = JobFailed
        self._checked_steps = checked_steps

    def _set_record(self, record: JobRecord) -> Self:
        self._record = record
        self._state = record.state
        return self

    def _set_enqueued(self, enqueued: EnqueueResult) -> Self:
        """Copy the result of an enqueue into this handle, and return the handle."""
        self.id, self.created, self._state, self._created_at = enqueued
        return self


# Backwave's own modules call these. They are not members, so that editors do not offer them.
set_record: Final = JobHandle._set_record  # noqa: SLF001
guard_output: Final = JobHandle._guard_output  # noqa: SLF001
set_enqueued: Final = JobHandle._set_enqueued  # noqa: SLF001


@api_suggestions.suggest_on_attribute_error(api_suggestions.WORKFLOW_HANDLE_ATTRIBUTE_SUGGESTIONS)
class WorkflowHandle:
    """A reference to a workflow. Create one from the ID of any workflow.

    >>> workflow_id = backwave.chain(add.s(1, 2), add.s(3, 4)).enqueue().id
    >>> backwave.WorkflowHandle(workflow_id).cancel(actor="maria").result
    <ActionResult.DONE: 'done'>
    """

    __slots__ = ("_checked_steps", "_record", "id")

    def __init__(self, workflow_id: UUID | str) -> None:
        self.id = parse_id(workflow_id, option="workflow_id")
        self._record: WorkflowRecord | None = None

    def __repr__(self) -> str:
        return f"<WorkflowHandle {self.id}>"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, WorkflowHandle) and other.id == self.id

    def __hash__(self) -> int:
        return hash(self.id)

    def refresh(self) -> Self:
        """Read the workflow again and return this handle. Raises ``WorkflowGone``."""
        self._record = ports.get_ports().monitor.read_workflow(self.id)
        if self._record is None:
            raise WorkflowGone(self.id)
        return self

    async def arefresh(self) -> Self:
        """``refresh`` for async code."""
        return await sync_to_async(self.refresh)()

    @property
    def record(self) -> WorkflowRecord:
        """The workflow as it was last read. Raises ``WorkflowGone``."""
        if self._record is None:
            self.refresh()
        assert self._record is not None
        return self._record

    @property
    def name(self) -> str:
        """The workflow's name. Raises ``WorkflowGone``."""
        return self.record.name

    @property
    def counts(self) -> Mapping[JobState, int]:
        """The number of jobs in each state, as last read.

        States without jobs are omitted.
        """
        return self.record.counts

    @property
    def status(self) -> WorkflowStatus:
        """The state of the whole workflow, as last read. Raises ``WorkflowGone``."""
        status = self.record.status
        assert status is not None, "a workflow goes with its last job"
        self._note_seen()
        return status

    @property
    def is_finished(self) -> bool:
        """Whether all jobs are over, successfully or not, as last read. Raises ``WorkflowGone``."""
        return self.counts.keys() <= TERMINAL_JOB_STATES

    def wait(self, timeout: Duration, *, raises: bool = False) -> Self:
        """Wait until all jobs have finished, and return this handle.

        This works like ``JobHandle.wait``, but raises ``WorkflowGone`` instead of ``JobGone``.
        """
        _wait_until_finished(self, timeout)
        self._guard_steps()
        if raises:
            self._raise_unless_succeeded()
        return self

    async def await_(self, timeout: Duration, *, raises: bool = False) -> Self:
        """``wait`` for async code."""
        await _await_until_finished(self, timeout)
        self._guard_steps()
        if raises:
            await sync_to_async(self._raise_unless_succeeded)()
        return self

    def _guard_steps(self) -> None:
        """After a wait, create ``_checked_steps``, which makes ``steps`` guard its handles."""
        self._checked_steps = _get_checked_steps(self)

    def _note_seen(self) -> None:
        """After a wait, count all steps as checked, because the caller knows the status now."""
        if hasattr(self, "_checked_steps"):
            self._checked_steps.update(self.record.steps.values())

    def _raise_unless_succeeded(self) -> None:
        self._note_seen()
        app_ports = ports.get_ports()
        first = ports.PageRequest(1, newest_first=False, after=None)
        for state in filter(self.counts.get, _UNSUCCESSFUL_STATES):
            conditions = {"workflow": str(self.id), "state": state.value}
            for job_id in app_ports.monitor.find_jobs(conditions, now=app_ports.now(), page=first):
                raise_unless_succeeded(JobHandle(job_id).record)
        if state_before := self.record.deleted_state:
            error = JobFailed(
                f"a job of workflow {self.id} was {state_before}, and has been deleted"
            )
            error.job_id = self.id
            raise error

    @property
    def steps(self) -> Mapping[str, JobHandle]:
        """The jobs of the named steps, by name.

        After ``wait``, the missing output of a step that has not succeeded raises ``JobFailed``,
        unless you have read the step's ``state`` or the workflow's ``status``.

        To get all jobs, such as those of a chain, call ``find_jobs(workflow=handle.id)``.
        """
        steps = {name: JobHandle(job_id) for name, job_id in self.record.steps.items()}
        if hasattr(self, "_checked_steps"):
            for step in steps.values():
                step._guard_step(self._checked_steps)  # noqa: SLF001 - not for users
        return steps

    def cancel(self, *, with_parts: bool = False, actor: str, reason: str = "") -> WorkflowAnswer:
        """Cancel all waiting jobs, and ask the running ones to stop.

        Requeues then skip its jobs, until the workflow is retried.
        ``with_parts`` includes the jobs that they gather. ``actor`` is your name for the audit log.
        """
        app_ports = ports.get_ports()
        audit_actor = build_actor(actor, reason)
        return app_ports.operations.cancel_workflow(
            self.id, with_parts=with_parts, actor=audit_actor, now=app_ports.now()
        )

    def retry(
        self,
        scope: RetryScope | str = RetryScope.FAILED,
        *,
        from_beginning: bool = False,
        repeat_succeeded: bool = False,
        drop_events: bool = False,
        with_parts: bool = False,
        actor: str,
        reason: str = "",
    ) -> WorkflowAnswer:
        """Run the failed jobs again, and the jobs that were cancelled because of them.

        In a cancelled workflow, the jobs that this has ended run too, and keep their delays.
        With ``scope="failed_and_below"``, all jobs that depend on the failed jobs run again too,
        from their beginning and without their saved steps. A job whose unique key has succeeded
        since is skipped along with its dependents, unless you pass ``repeat_succeeded=True``. For
        the other options, see ``JobHandle.requeue``. ``from_beginning`` is refused while a part of
        the jobs is unfinished.
        """
        if scope not in tuple(RetryScope):
            raise InvalidOption("scope", scope, "must be 'failed' or 'failed_and_below'")
        app_ports = ports.get_ports()
        audit_actor = build_actor(actor, reason)
        options: dict[str, Any] = {"scope": RetryScope(scope), "repeat_succeeded": repeat_succeeded}
        options |= {"drop_events": drop_events, "with_parts": with_parts}
        options["from_beginning"] = from_beginning
        return app_ports.operations.retry_workflow(
            self.id, actor=audit_actor, now=app_ports.now(), **options
        )

    def restart(
        self, *, repeat_succeeded: bool = False, actor: str, reason: str = ""
    ) -> WorkflowAnswer:
        """Enqueue a copy of a finished workflow, which itself can then never run again.

        The response's ``restarted_as`` is the ID of the copy. The result is ``conflict`` if the
        unique key of a failed job has succeeded since, unless you pass ``repeat_succeeded=True``.
        """
        app_ports = ports.get_ports()
        audit_actor = build_actor(actor, reason)
        return app_ports.operations.restart_workflow(
            self.id, repeat_succeeded=repeat_succeeded, actor=audit_actor, now=app_ports.now()
        )


def _get_checked_steps(handle: JobHandle | WorkflowHandle) -> set[UUID]:
    """Return the IDs of the steps whose end the caller has seen.

    Each use of ``steps`` makes new handles. So from its first wait on, a workflow's handle shares
    this set with them. Other handles have none.
    """
    return getattr(handle, "_checked_steps", set())


def progress_of(
    work: JobHandle | WorkflowHandle | Iterable[JobHandle | JobHistory | UUID | str],
) -> ProgressSummary:
    """Read the progress of a job, a workflow or several jobs, as a browser-safe dict.

    Each job weighs the same. One that reports no total counts as its gathered parts do. In a list,
    superseded jobs don't count, and deleted ones count fully but turn ``succeeded`` into ``gone``.

    If a workflow's step was a duplicate, the existing job is not part of the workflow, which can
    then be ``succeeded`` while that job is still running. To count the job, pass the handles that
    ``flow.add`` returned, or add a last step that runs after the duplicate.

    >>> backwave.progress_of([add.enqueue(1, 2).wait(5), add.enqueue(3, 4)])
    {'state': 'running', 'finished': False, 'percent': 50, 'message': ''}
    """
    monitor = ports.get_ports().monitor
    if isinstance(work, WorkflowHandle):
        return monitor.summarize_workflow(work.id)
    return monitor.summarize_jobs([work.id] if isinstance(work, JobHandle) else _to_job_ids(work))


async def aprogress_of(
    work: JobHandle | WorkflowHandle | Iterable[JobHandle | JobHistory | UUID | str],
) -> ProgressSummary:
    """``progress_of`` for async code.

    >>> async def status(handle):
    ...     return await backwave.aprogress_of(handle)
    """
    return await sync_to_async(progress_of)(work)


def _to_job_ids(jobs: object) -> list[UUID]:
    hint = "must be a JobHandle, a WorkflowHandle, or a list of jobs' handles or IDs"
    if isinstance(jobs, str | bytes | Mapping) or not isinstance(jobs, Iterable):
        raise InvalidOption("work", jobs, hint)
    ids = []
    for job in jobs:
        match job:
            case JobHandle():
                ids.append(job.id)
            case JobHistory():
                ids.append(job.record.id)
            case UUID() | str():
                ids.append(parse_id(job, option="work"))
            case _:
                raise InvalidOption("work", [job], hint)
    return ids


def raise_unless_succeeded(record: JobRecord, error_class: type[JobFailed] = JobFailed) -> None:
    """Raise ``error_class`` with the last error of a finished job, unless it has succeeded."""
    if record.state is JobState.SUCCEEDED:
        return
    try:
        history = ports.get_ports().monitor.read_history(record.id, masked=True)
    except SynchronousOnlyOperation:
        # Async code has read ``output``, and may not query. So report only the job's ``cause``.
        history = None
    failure = history.attempts[-1].failure if history and history.attempts else None
    reason = f"{failure.error_class}: {failure.message}" if failure else record.cause
    error = error_class(f"job {record.id} ({record.wire_name}) is {record.state}: {reason}")
    error.job_id = record.id
    raise error


def _wait_until_finished(handle: JobHandle | WorkflowHandle, timeout: Duration) -> None:
    never_set = threading.Event()
    for pause in _poll_until_finished(handle, timeout):
        never_set.wait(pause)


async def _await_until_finished(handle: JobHandle | WorkflowHandle, timeout: Duration) -> None:
    pauses = _poll_until_finished(handle, timeout)
    next_pause = sync_to_async(lambda: next(pauses, None))
    while (pause := await next_pause()) is not None:
        await asyncio.sleep(pause)


def _poll_until_finished(handle: JobHandle | WorkflowHandle, timeout: Duration) -> Iterator[float]:
    """Poll until a job or a workflow has finished, and yield the seconds to wait between polls."""

    def has_finished() -> bool:
        return handle.refresh().is_finished

    subject = f"{'job' if isinstance(handle, JobHandle) else 'workflow'} {handle.id}"
    max_wait = as_timeout(timeout, option="timeout")
    remaining_seconds = max_wait.total_seconds()
    ends_at = time.perf_counter() + remaining_seconds
    pause = _FIRST_POLL_SECONDS
    # Only a test ``Harness`` sets ``advance``, which runs jobs over virtual time instead of
    # waiting.
    advance = ports.get_ports().advance
    if advance is None:
        _raise_if_in_transaction(subject)
    elif not has_finished():
        advance(max_wait, has_finished)
        remaining_seconds = 0
    while not has_finished():
        # The clock includes the reads. The pauses are counted too, because a test may freeze it.
        remaining_seconds = min(remaining_seconds, ends_at - time.perf_counter())
        if remaining_seconds <= 0:
            state = handle.state if isinstance(handle, JobHandle) else handle.status
            waited = format_exact_duration(max_wait)
            message = f"{subject} has not finished after {waited}: it is {state}"
            if reasons := _describe_unfinished(handle):
                message = f"{message}. {reasons}"
            raise WaitTimeout(message)
        yield min(pause, remaining_seconds)
        remaining_seconds -= pause
        pause = min(pause * 2, _MAX_POLL_SECONDS)


def _describe_unfinished(handle: JobHandle | WorkflowHandle) -> str:
    """Return why a job or a workflow has not finished, or ``""`` if that cannot be read quickly."""
    app_ports = ports.get_ports()
    try:
        if isinstance(handle, JobHandle):
            return app_ports.monitor.describe_unfinished_job(handle.id, clock=app_ports.now())
        return app_ports.monitor.describe_unfinished_workflow(handle.id, clock=app_ports.now())
    # Test runners raise ``AssertionError`` or ``RuntimeError`` if a test may not use the database.
    # Any other exception may come from a signal handler, such as a request's time limit, and must
    # reach the caller.
    except Error, BackwaveError, AssertionError, RuntimeError:
        logger.debug("could not read why %s has not finished", handle.id, exc_info=True)
        return ""


def _raise_if_in_transaction(subject: str) -> None:
    alias = get_config().database
    if connections[alias].in_atomic_block:
        raise InsideTransaction(
            f"cannot wait for {subject} inside transaction.atomic() on {alias!r}: "
            "pumps see it only after the commit; wait after the block, or use Harness in a test"
        )
