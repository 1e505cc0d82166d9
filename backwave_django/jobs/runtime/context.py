"""The context of an attempt: what a job function can read and do while it runs.

``JobContext`` is the public ``ctx``. Most of its methods delegate to helpers that are created on
first use, such as ``DurableSteps`` for checkpoints, remembered calls and waits.

An *effect* is something that the function does outside a remembered call, such as enqueueing a job.
Effects are noted, to warn if a replay repeats them.
"""

# Django's ``Task`` is generic only for type checkers.
from __future__ import annotations

import asyncio
import json
import math
import sys
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sized
from contextlib import AbstractContextManager, contextmanager, suppress
from contextvars import ContextVar
from datetime import datetime, timedelta, tzinfo
from decimal import Decimal
from enum import Enum
from functools import cached_property
from inspect import GEN_CREATED, currentframe, getgeneratorlocals, getgeneratorstate, isgenerator
from traceback import walk_stack
from typing import Any, Final, Protocol, TextIO, cast, overload
from uuid import UUID

from asgiref.sync import sync_to_async
from django.core.exceptions import SynchronousOnlyOperation
lazy import svcs
lazy from django.tasks.base import Task, TaskResult

from backwave_django import api_suggestions
from backwave_django.core.durations import Duration, as_timeout
from backwave_django.core.errors import InvalidOption, UsageError
from backwave_django.core.lifecycle.job import IfDuplicate, LeasedJob, NewJob
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.signals import Cancelled, HasLimitKey, Snooze
from backwave_django.core.strings import dict_or_empty
from backwave_django.jobs.handles import JobHandle
from backwave_django.jobs.payload.values import encode_value
from backwave_django.jobs.tags import (
    CANCEL_REASON_TAG,
    OUTSIDE_WINDOW,
    RERUN_OF_TAG,
    TagValue,
    encode_tags,
    validate_tags,
)
from backwave_django.logs import current_job_context, current_job_log
lazy from backwave_django.jobs.runtime.ancestors import Ancestor, JobAncestors, JobTypeWithOutput
lazy from backwave_django.jobs.runtime.cancellation import AttemptSignals
lazy from backwave_django.jobs.runtime.checkpoints import AttemptCheckpoints
lazy from backwave_django.jobs.runtime.durable.steps import DurableSteps
lazy from backwave_django.jobs.runtime.durable.waits import (
    DurableWaits,
    GatherableSignature,
    PendingWait,
)
lazy from backwave_django.jobs.runtime.progress import AttemptProgress, SendProgress
lazy from backwave_django.jobs.runtime.quiet_hours import is_too_late, parse_window
lazy from backwave_django.jobs.runtime.remembered_calls import RememberedCall


class Throttle(Protocol):
    """What ``ctx.throttle`` calls, to wait until a rate limit allows the job to go on."""

    def wait(self, limit: object, amount: int | None) -> None:
        """Wait until ``limit`` allows a call or ``amount`` tokens, and count them."""

    async def await_(self, limit: object, amount: int | None) -> None:
        """``wait`` for async jobs."""


@api_suggestions.suggest_on_attribute_error(api_suggestions.CONTEXT_ATTRIBUTE_SUGGESTIONS)
class JobContext:
    """The context of one attempt: information about the job, and actions for its function.

    >>> @backwave.job("approve")
    ... def approve(ctx=backwave.context()):
    ...     return ctx.wait_for("answer", timeout=3600)
    >>> handle = approve.enqueue()
    >>> answer = handle.send("answer", "yes")
    >>> handle.wait(5).output
    'yes'
    """

    def __init__(
        self,
        job: LeasedJob,
        *,
        max_attempts: int,
        signals: AttemptSignals,
        services: Callable[[], svcs.Container],
        progress: SendProgress,
        stored: bool = True,
        pump_id: UUID | None = None,
        lease_left: Callable[[], timedelta] | None = None,
        checkpoints: Callable[[], AttemptCheckpoints],
        spend: Callable[[HasLimitKey | str, int], None] | None = None,
        throttle: Callable[[], Throttle | None] = lambda: None,
        clock: Callable[[], datetime] | None = None,
        outer: JobContext | None = None,
    ) -> None:
        self._job = job
        self._clock = clock
        self._outer = outer  # The job that has called this function directly.
        self._is_stored = stored  # False if the function was called directly, without a job row.
        self._signals = signals
        self._open_services = services
        self._container: svcs.Container | None = None
        self._send_progress = progress
        self._has_reported_progress = False
        self._lease_left = lease_left
        self._open_checkpoints = checkpoints
        self._spend = spend
        self._open_throttle = throttle
        self._throttles: list[Throttle | None] = []  # Only the first counts; see ``get_throttle``.
        self._log = current_job_log.get()
        self._added_tags: dict[str, TagValue] = {}
        self._output: object = None
        #: ``output`` as it is stored.
        self.stored_output: str | None = None
        #: The attempt's steps, once it has begun one.
        self.started_steps: DurableSteps | None = None
        #: The job is dead-lettered if the attempt with this number fails, or at its ``max_age``.
        self.max_attempts: Final = max_attempts
        #: The pump that runs the attempt; ``None`` in a function that is called as plain Python.
        self.pump_id: Final = pump_id
        #: The attempt as Django's tasks see it; ``None`` unless the job is a task.
        self.task_result: TaskResult[..., Any] | None = None

    def __repr__(self) -> str:
        return f"<JobContext of {self.wire_name} {self._job.job_id}, attempt {self.attempt}>"

    @property
    def job_id(self) -> UUID:
        """The ID of the job. With ``batch``, this raises ``UsageError``."""
        return self._job.job_id

    @property
    def job_ids(self) -> tuple[UUID, ...]:
        """The IDs of the jobs that this call serves. Only with ``batch`` are there several."""
        return (self._job.job_id,)

    @property
    def wire_name(self) -> str:
        """The job name under which the job was stored."""
        return self._job.wire_name

    @property
    def attempt(self) -> int:
        """The number of this attempt; 1 is the first."""
        return self._job.attempt

    @property
    def queue(self) -> str:
        """The queue that the job was claimed from."""
        return self._job.queue

    @property
    def due_at(self) -> datetime:
        """When this attempt became due."""
        return self._job.due_at

    @property
    def deadline(self) -> datetime | None:
        """The latest time at which the job may start, or ``None``."""
        return self._job.deadline

    @property
    def scheduled_for(self) -> datetime | None:
        """The scheduled time of this run, or ``None`` if no schedule enqueued the job."""
        return self._job.scheduled_for

    @property
    def lease_token(self) -> int:
        """A fencing token: a number that increases each time a pump starts this job.

        Pass it to other systems, so that they can refuse a call with a lower token than the last
        one. Such a call comes from an attempt that another pump has replaced.
        """
        return self._job.run

    @property
    def lease_left(self) -> timedelta:
        """How much longer this attempt holds the job, so that no other pump can run it.

        The value reflects what this process knows, and runs down only while the database cannot be
        reached. At zero, the attempt has timed out, or another pump may have taken over the job.
        During a shutdown, it is at most 8 s for a job that other pumps may take over early. If you
        call the function directly, the value is ``timedelta.max``.
        """
        return timedelta.max if self._lease_left is None else self._lease_left()

    @property
    def tags(self) -> Mapping[str, TagValue]:
        """The tags of the job, including those that this attempt has added."""
        return {**dict_or_empty(json.loads(self._job.tags)), **self._added_tags}

    @property
    def stdout(self) -> TextIO:
        """A text stream whose lines go into the attempt's log, with its masking and limits.

        Use it as in ``call_command("clearsessions", stdout=ctx.stdout)``. It has no file
        descriptor, so a subprocess cannot write to it. Outside any job, it is ``sys.stdout``.

        Only the last state of a progress bar is kept. A line counts as a bar if it starts with a
        carriage return, or if you write it in pieces and several of them contain one. To keep data
        of that form, replace its carriage returns, or write its ``repr()``.
        """
        return sys.stdout if self._log is None else cast("TextIO", self._log.stream)

    @property
    def services(self) -> svcs.Container:
        """The services of this attempt: ``ctx.services.get(T)``.

        They are closed when the attempt ends.
        """
        if self._container is None:
            self._container = self._open_services()
        return self._container

    async def close_services(self) -> None:
        """Close this attempt's services. Call it in the event loop that opened them."""
        if self._container is not None:
            await self._container.aclose()

    @property
    def leased(self) -> LeasedJob:
        """The job as the pump claimed it."""
        return self._job

    @property
    def signals(self) -> AttemptSignals:
        """The pump's stop requests for this attempt."""
        return self._signals

    @property
    def stopping(self) -> bool:
        """Whether the pump is shutting down.

        The job function may still continue for a while.
        """
        return self._signals.stopping

    @property
    def cancelled(self) -> bool:
        """Whether this attempt must stop now, for example because of a cancellation."""
        return self._signals.cancel_reason is not None

    def raise_if_cancelled(self) -> None:
        """Raise ``Cancelled`` if this attempt must stop."""
        reason = self._signals.cancel_reason
        if reason is not None:
            raise Cancelled(f"stop requested: {reason}")

    def wait(self, duration: Duration) -> None:
        """Wait like ``time.sleep``, but raise ``Cancelled`` as soon as the attempt must stop.

        ``duration`` is a ``timedelta`` or a number of seconds. If the pump shuts down and the wait
        would take too long, this also raises ``Cancelled``. The job then runs again later, without
        using an attempt. In an async job, it raises ``UsageError``: use
        ``await ctx.asleep(duration)``.
        """
        seconds = as_timeout(duration, option="duration").total_seconds()
        # A plain job function may block a loop that it has started itself. It has no ``task``.
        task = self._signals.task
        if task and is_event_loop_running() and task.get_loop() is asyncio.get_running_loop():
            raise UsageError(
                "ctx.wait() would block the event loop that async jobs share: use "
                "`await ctx.asleep(duration)`"
            )
        reason = self._signals.wait(seconds)
        if reason:
            raise Cancelled(reason)

    async def asleep(self, duration: Duration) -> None:
        """``wait`` for async job functions.

        It sleeps like ``asyncio.sleep``, and follows the rules of ``wait``.
        """
        seconds = as_timeout(duration, option="duration").total_seconds()
        reason = await self._signals.asleep(seconds)
        if reason:
            raise Cancelled(reason)

    def only_during(self, window: str, *, timezone: str | tzinfo | None = None) -> None:
        """Go on only inside ``window``, such as ``"08:00-20:00"`` or ``"Mon-Fri 09:00-17:00"``.

        The syntax is that of ``WINDOWS``. An empty ``timezone`` means ``TIME_ZONE``. Outside the
        window, this raises ``Snooze`` until it opens, so call it before the work. Each retry asks
        again. If the window opens only after the job's deadline, the job is cancelled instead.

        If you call the function outside any job, it goes on at any time. Raises ``InvalidOption``.
        """
        parsed = parse_window(window, timezone)
        if self._outer is not None:
            self._outer.only_during(window, timezone=timezone)
        if self._clock is None or (opens_at := parsed.opens_at(self._clock())) is None:
            return
        if not is_too_late(opens_at, [job.deadline for job in self._job.jobs]):
            raise Snooze(opens_at)
        if not self._job.followers:  # A shared call is divided until each job decides alone.
            self._added_tags[CANCEL_REASON_TAG] = OUTSIDE_WINDOW
        raise Cancelled(f"the window {parsed} opens only after the job's deadline")

    def throttle(self, limit: HasLimitKey | str, amount: float | Decimal | None = None) -> None:
        """Wait until the rate of ``limit`` allows a call, and count that call.

        ``limit`` is one of the job's own limits, or its key. It needs a concurrency limit, and a
        rate with a period of at most two minutes.

        A strict rate counts one call, which you must make at once. The attempt's first call
        replaces its start in the count. Under an average rate, this takes ``amount`` tokens, or
        else one, and waits until the debt up to them is repaid. So jobs go in the order in which
        they asked. After such a wait, it also waits for the job's strict rates. A job's threads or
        tasks wait one at a time.

        If the key is on hold, this also waits for the hold to end, provided that it ends within two
        minutes, and within half of the job's remaining timeout. An ``at_most_once`` job stops
        waiting for a hold when its worker begins to shut down.

        It waits as ``wait`` does, so the job keeps its slot, and its timeout keeps running. It
        notices an operator's new rate within a minute. The count is committed as in ``spend``. If
        you call the function outside any job, this neither waits nor counts.

        Raises ``InvalidOption`` for any other limit, for an ``amount`` under a strict rate, or if
        ``amount`` is not a number of 0 or more. On SQLite, raises ``InsideTransaction`` in an
        atomic job or any other transaction.
        """
        tokens = None if amount is None else _round_up_tokens(amount)
        if throttle := get_throttle(self):
            with _suggest_async_method("athrottle"):
                throttle.wait(limit, tokens)
            if tokens:
                self._note_effect("spent tokens")

    async def athrottle(
        self, limit: HasLimitKey | str, amount: float | Decimal | None = None
    ) -> None:
        """``throttle`` for async job functions. Other tasks run meanwhile."""
        tokens = None if amount is None else _round_up_tokens(amount)
        if throttle := get_throttle(self):
            await throttle.await_(limit, tokens)
            if tokens:
                self._note_effect("spent tokens")

    def spend(self, limit: HasLimitKey | str, amount: float | Decimal) -> None:
        """Count ``amount`` tokens against the rate of ``limit``, before or after you use them.

        ``limit`` is one of the job's own limits, or its key. The tokens are taken at once, even
        into debt, and even if the attempt then fails or rolls back. This job goes on, but no job
        with its key starts until the debt is repaid. Each start also takes one token.

        A fraction is rounded up. A new rate repays the same debt at its own pace. If an operator
        makes it strict, tokens count for one period instead. If you call the function outside any
        job, nothing is counted.

        While its jobs spend, a worker process uses one more database connection. Outside a
        transaction, the call waits out a database outage, which may count its tokens twice.

        Raises ``InvalidOption`` if the limit has no rate or declares a strict one, or if ``amount``
        is not a number of 0 or more. On SQLite, raises ``InsideTransaction`` in an atomic job or
        any other transaction.
        """
        tokens = _round_up_tokens(amount)
        if self._spend is not None:
            with _suggest_async_method("aspend"):
                self._spend(limit, tokens)
            if tokens:
                self._note_effect("spent tokens")

    async def aspend(self, limit: HasLimitKey | str, amount: float | Decimal) -> None:
        """``spend`` for async job functions."""
        await sync_to_async(self.spend)(limit, amount)

    def done(self, *items: object) -> None:  # noqa: ARG002 - See ``BatchContext``.
        """With ``batch``, report that these items need not run again, whatever comes next.

        The report holds if the function then raises, snoozes, times out or is stopped by a deploy,
        but not if its process crashes or is killed from outside. Inside a transaction that the
        function has opened, it counts only once that commits. Each call counts one more of several
        equal items as done, even if they have failed before. If you call the function directly,
        this does nothing.

        Raises ``UsageError`` for an item that is not in the call, and in an atomic job.
        """
        if self._is_stored:
            raise UsageError(
                "ctx.done() needs a job type with batch: to save progress, use ctx.chunks()"
            )

    def fail(self, item: object, error: BaseException) -> None:  # noqa: ARG002 - See ``BatchContext``.
        """With ``batch``, fail all items that equal ``item`` and are not done.

        Once the function has ended, each of them fares as a job that has raised ``error``, which
        may be ``GiveUp``, ``RetryAfter`` or ``Snooze``. Its job runs again with only its unfinished
        items, and is dead-lettered when only those are left that have given up. If you call the
        function directly, this raises ``error`` at once.

        Raises ``UsageError`` for an item that is not in the call, and in an atomic job.
        """
        if not self._is_stored:
            raise error
        raise UsageError("ctx.fail() needs a job type with batch: raise the error instead")

    def progress(
        self,
        done: float | None = None,
        total: float | None = None,
        message: str = "",
        *,
        data: object = None,
    ) -> None:
        """Report the job's progress.

        Handles and the admin show it within a second, and keep showing it. A ``message`` is cut to
        200 characters, with a warning. Without ``done``, what you leave out stays as it was.
        Fractions are rounded down, except that ``progress(0.75, 1)`` becomes 75 of 100. The message
        of a failed attempt is erased when a retry succeeds, waits or uses a step. A message from
        before a snooze can stay even after the job has succeeded, so report a new one.

        ``data``, such as partial output, can be anything that a job can return, up to 64 KiB. It is
        kept until you pass other data, also across waits. Raises ``UnserializableValue`` and
        ``PayloadTooLarge``.
        """
        self._has_reported_progress |= done is not None
        self._progress.report(done, total, message, data)

    def track[Row](
        self, rows: Iterable[Row], *, total: int | None = None, message: str = ""
    ) -> Iterator[Row]:
        """Yield ``rows`` and report progress after each one.

        Without ``total``, ``len(rows)`` is used if possible. Raises ``Cancelled`` before the next
        row if the attempt must stop. Without ``message``, the job's last message stays.
        """
        if total is None and isinstance(rows, Sized):
            total = len(rows)
        for done, row in enumerate(rows, start=1):
            self.raise_if_cancelled()
            yield row
            self.progress(done, total, message or self._progress.message_for_loops)
            if message:
                # A later loop must not inherit this loop's message.
                self._progress.message_for_loops = ""

    @property
    def position(self) -> Any:
        """The position of the job's last checkpoint.

        ``None`` means that the job starts from the beginning.
        """
        with _suggest_async_method("aposition"):
            return self._steps.checkpoints.position()

    def checkpoint(self, position: object) -> AbstractContextManager[None]:
        """Save ``position`` together with what the ``with`` block writes to the jobs' database.

        Neither is saved if the block fails, or if another pump has taken over the job. If the
        attempt must stop, this raises ``Cancelled`` after the commit. A later attempt reads the
        saved value from ``ctx.position``. Raises ``InsideTransaction`` inside
        ``transaction.atomic()``.
        """
        return self._steps.checkpoints.checkpoint(position, None)

    def chunks[Row](
        self,
        rows: Iterable[Row],
        size: int = 500,
        *,
        name: str | None = None,
        key: Callable[[Row], object] | str | int | None = None,
    ) -> Iterator[AbstractContextManager[list[Row]]]:
        """Yield ``rows`` in chunks, and save the position after each one.

        Use it as ``for chunk in ctx.chunks(rows): with chunk as found:``. A later attempt resumes
        after the last saved chunk. A queryset is read in primary key order. Any other iterable must
        yield the same rows in the same order on every attempt. For such rows, ``key`` identifies
        each row, so that its other values may change: pass a function, or the name or index of a
        field.

        You don't need to wrap the rows in ``track``.

        Local variables are not saved: a list that you fill in the loop lacks the chunks of earlier
        attempts. Write each chunk's result to the database inside its ``with`` block.

        Each loop has its own position. Give loops a ``name`` if a later attempt may run different
        loops, or the same ones in a different order. You cannot use ``remember`` or wait inside a
        loop.

        The loop reports its rows as progress, unless the job passes a count to ``progress`` itself.
        The job's last message stays.
        """
        # Users do write ``chunks(track(rows))``. The loop then uses the message and the rows that
        # they have passed to ``track``.
        track_arguments = _get_track_arguments(rows)

        def report(done: int, total: Callable[[], int | None]) -> None:
            if self._has_reported_progress:
                return
            message = track_arguments.get("message")
            self._progress.report(done, total(), message or self._progress.message_for_loops, None)
            if message:
                # A later loop must not inherit this loop's message.
                self._progress.message_for_loops = ""

        with self._steps.checkpoints.end_attempt_on_usage_error():
            return self._steps.loops.begin(
                rows, size, name=name, key=key, tracked=track_arguments.get("rows"), report=report
            )

    def remember[**P, T](
        self, name: str, call: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Return ``call(*args, **kwargs)``, and store the result under ``name``.

        Later attempts get the stored result instead of making the call. If the process dies after
        the call and before the result is stored, the call is made again. If the call raises, a
        retry makes it again, but a job that continues after a wait gets the same exception.
        """
        calls = self._steps.calls
        remembered = self._begin_remembered_call(name, _get_call_site(), async_method="aremember")
        if remembered.saved is not None:
            return cast("T", calls.replay(remembered))
        with calls.track_execution(remembered):
            result = call(*args, **kwargs)
        calls.save_result(name, result)
        return result

    def remember_atomic[**P, T](
        self, name: str, call: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """Like ``remember``, but commit the call's writes in one transaction with its result.

        The rows, jobs and queued mail that the call writes to the jobs' database are stored exactly
        once. If the call raises, or its result cannot be stored, nothing is written. Any other
        effect, such as an HTTP request, can still happen twice. An error in an ``on_commit``
        callback is only logged, because the step is finished by then.
        """
        calls = self._steps.calls
        site = _get_call_site()
        remembered = self._begin_remembered_call(name, site, async_method="aremember_atomic")
        if remembered.saved is not None:
            return cast("T", calls.replay(remembered))
        return calls.run_atomically(remembered, lambda: call(*args, **kwargs))

    def _begin_remembered_call(
        self, name: str, site: tuple[int, ...], *, async_method: str
    ) -> RememberedCall:
        steps = self._steps
        with steps.checkpoints.end_attempt_on_usage_error(), _suggest_async_method(async_method):
            return steps.calls.begin(name, site)

    async def aposition(self) -> Any:
        """``position`` for async job functions."""
        return await sync_to_async(lambda: self.position)()

    async def acheckpoint(self, position: object) -> None:
        """Save ``position``, and nothing else.

        To commit writes together with it, use ``checkpoint`` in a sync function.
        """

        def save() -> None:
            with self.checkpoint(position):
                pass

        await self._steps.step_scheduler.checkpoint(save)

    async def aremember[**P, T](
        self, name: str, call: Callable[P, Awaitable[T]], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """``remember`` for async job functions and async calls."""
        scheduler = self._steps.step_scheduler
        site = _get_call_site(id(asyncio.current_task()))
        return cast("T", await scheduler.remember(name, lambda: call(*args, **kwargs), site))

    async def aremember_atomic[**P, T](
        self, name: str, call: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs
    ) -> T:
        """``remember_atomic`` for async job functions.

        Pass a synchronous function, which runs on a thread. A transaction cannot span an ``await``.
        """
        scheduler = self._steps.step_scheduler
        site = _get_call_site(id(asyncio.current_task()))
        result = await scheduler.remember_atomic(name, lambda: call(*args, **kwargs), site)
        return cast("T", result)

    def snooze(self, name: str, until: Duration | datetime) -> None:
        """Pause the job for a duration or until an aware ``datetime``, and free its worker.

        This ends the attempt. Later, the function starts from the top, and this call returns
        immediately, so wrap earlier side effects in ``remember``. The duration counts from when the
        job first reached ``name``. Raises ``InsideTransaction`` in ``transaction.atomic()``.
        """
        self._run_durable_wait("asnooze", lambda waits: waits.begin_snooze(name, until))

    def wait_for(
        self,
        name: str,
        *,
        timeout: Duration | datetime,
        choices: Iterable[str | int | Enum | None] | None = None,
    ) -> Any:
        """Return the value of the event ``name``, which ``JobHandle.send`` sends to this job.

        Until the event arrives, the job waits as in ``snooze``. After ``timeout``, this raises
        ``WaitTimeout``. Every later attempt gets the same result.

        With ``choices``, the admin offers exactly these values. ``send`` still takes any value.
        """
        return self._run_durable_wait(
            "await_for", lambda waits: waits.begin_wait_for(name, timeout, choices)
        )

    def gather[T](
        self, name: str, calls: Iterable[GatherableSignature[T]], *, raises: bool = False
    ) -> list[JobHandle[T]]:
        """Enqueue up to 10,000 ``calls`` once, and return their handles when all have finished.

        Until then, the job waits as in ``snooze``. The handles are in the order of the calls, and
        include jobs that failed. Once a later step is saved, later attempts get the same results,
        even if the jobs change. Until then, this raises ``JobGone`` if one of the jobs was deleted.

        With ``raises``, this raises ``JobFailed`` for the first job that has not succeeded. Without
        it, reading such a job's missing ``output`` raises that error, unless you have read its
        state. If you don't catch it, your job is dead-lettered at once. Requeue it ``with_parts``
        to continue.
        """
        return list(
            self._run_durable_wait(
                "agather", lambda waits: waits.begin_gather(name, calls, raises=raises)
            )
        )

    async def asnooze(self, name: str, until: Duration | datetime) -> None:
        """``snooze`` for async job functions."""
        await self._arun_durable_wait(lambda waits: waits.begin_snooze(name, until))

    async def await_for(
        self,
        name: str,
        *,
        timeout: Duration | datetime,
        choices: Iterable[str | int | Enum | None] | None = None,
    ) -> Any:
        """``wait_for`` for async job functions."""
        return await self._arun_durable_wait(
            lambda waits: waits.begin_wait_for(name, timeout, choices)
        )

    async def agather[T](
        self, name: str, calls: Iterable[GatherableSignature[T]], *, raises: bool = False
    ) -> list[JobHandle[T]]:
        """``gather`` for async job functions."""
        return list(
            await self._arun_durable_wait(
                lambda waits: waits.begin_gather(name, calls, raises=raises)
            )
        )

    @cached_property
    def _effects_outside_steps(self) -> set[str]:
        return set()

    def _note_effect(self, effect: str) -> None:
        """Note something that a replay would repeat, unless it is inside a remembered call."""
        if self.started_steps is None or not self.started_steps.calls.is_inside_call:
            self._effects_outside_steps.add(effect)

    @cached_property
    def _progress(self) -> AttemptProgress:
        job = self._job
        return AttemptProgress(
            self._send_progress,
            wire_name=self.wire_name,
            earlier=job.progress,
            follows_failure=bool(job.spent or job.lost or job.crashed),
        )

    @cached_property
    def _ancestors(self) -> JobAncestors:
        return JobAncestors(self._job, is_stored=self._is_stored)

    @property
    def _steps(self) -> DurableSteps:
        if self.started_steps is None:
            checkpoints = self._open_checkpoints()
            # Erase the progress message of a failed attempt now. Saving a step resets the failure
            # counts, so the next attempt could not tell that the message belongs to a failure.
            self._progress.drop_failure_message()
            self.started_steps = DurableSteps(
                checkpoints,
                self._signals,
                progress=self._progress,
                effects=self._effects_outside_steps,
                wire_name=self.wire_name,
            )
        return self.started_steps

    def _run_durable_wait(
        self, async_method: str, begin: Callable[[DurableWaits], PendingWait]
    ) -> Any:
        waits = self._steps.waits
        with (
            self._steps.checkpoints.end_attempt_on_usage_error(),
            _suggest_async_method(async_method),
        ):
            return waits.wait(begin(waits))

    async def _arun_durable_wait(self, begin: Callable[[DurableWaits], PendingWait]) -> Any:
        return await self._steps.step_scheduler.wait(lambda: begin(self._steps.waits))

    def add_tags(
        self, tags: Mapping[str, TagValue] | None = None, /, **keyword_tags: TagValue
    ) -> None:
        """Add tags to the job, or replace those with the same name, even if the attempt fails.

        Raises ``InvalidOption`` or ``PayloadTooLarge``, in which case no tags are added.
        """
        added = {**self._added_tags, **validate_tags({**(tags or {}), **keyword_tags})}
        # This raises if the tags cannot be stored together.
        encode_tags({**self.tags, **added})
        self._added_tags = added

    def collected_tags(self) -> dict[str, TagValue] | None:
        """Return the tags from ``add_tags``, or ``None`` if there are none."""
        return dict(self._added_tags) or None

    @property
    def output(self) -> Any:
        """The output that the job function has set so far, or ``None``.

        The output is kept even if the attempt fails. If the function returns a value, that value
        replaces it. Assigning an invalid value raises ``UnserializableValue`` or
        ``PayloadTooLarge``, and leaves the output unchanged.
        """
        return self._output

    @output.setter
    def output(self, value: object) -> None:
        self.stored_output = (
            None if value is None else encode_value(value, wire_name=self.wire_name, where="output")
        )
        self._output = value

    @property
    def parents(self) -> tuple[JobHandle, ...]:
        """The jobs that this one waited for, in the order of ``after=``."""
        return self._ancestors.parents(is_rerun=RERUN_OF_TAG in self.tags)

    @overload
    def output_of[T](self, job: JobHandle[T] | JobTypeWithOutput[T] | Task[..., T]) -> T | None: ...
    @overload
    def output_of(self, job: UUID | str) -> Any: ...
    def output_of(self, job: Ancestor) -> Any:
        """Return the output of an ancestor: a job that this one waited for.

        This includes the jobs that its parents waited for. Pass a handle, a job ID or the name of a
        step. You can also pass a job type, task or job name if only one ancestor has it. Raises
        ``NotAnAncestor`` for other jobs, because they may not have finished.
        """
        with _suggest_async_method("aoutput_of"):
            return self._ancestors.find(job).output

    def state_of(self, job: Ancestor) -> JobState:
        """Return the state of a job that this one waited for.

        Identify the job as for ``output_of``.
        """
        ancestor = self._ancestors.find(job)
        self._ids_with_read_state.add(ancestor.id)
        return ancestor.state

    @cached_property
    def _ids_with_read_state(self) -> set[UUID]:
        return set()

    def _has_read_state(self, job_id: UUID) -> bool:
        """Tell a handle whether ``state_of`` has read its job. If so, ``output`` won't raise."""
        return job_id in self._ids_with_read_state

    async def aoutput_of(self, job: Ancestor) -> Any:
        """``output_of`` for async job functions."""
        return (await sync_to_async(self._ancestors.find)(job)).output


#: The methods of the context after which a job's function runs again from the top.
WAIT_METHODS: Final = frozenset({"snooze", "asnooze", "wait_for", "await_for", "gather", "agather"})

current_context: Final[ContextVar[JobContext | None]] = current_job_context


def current() -> JobContext | Any:
    """Return the context of the running job function, or ``None`` outside job functions.

    Type checkers know the context's attributes, and don't make you check for ``None``.

    >>> @backwave.job("where")
    ... def where():
    ...     return backwave.current().queue
    >>> where.enqueue().wait(5).output, backwave.current()
    ('default', None)
    """
    return current_context.get()


def note_effect(effect: str) -> None:
    """Note what the running job has done, such as "sent mail", in case a replay has repeated it."""
    if (ctx := current_context.get()) is not None:
        ctx._note_effect(effect)  # noqa: SLF001 - not for users


def note_enqueue(jobs: Iterable[NewJob]) -> None:
    """Call ``note_effect`` for each new job whose unique key would not stop a repeated enqueue."""
    if current_context.get() is None:
        return
    for job in jobs:
        if job.unique_key is None:
            note_effect(f"enqueued {job.wire_name} without a unique key")
        elif job.if_duplicate not in {IfDuplicate.ALLOW_AFTER_FAILURE, IfDuplicate.REJECT}:
            note_effect(f"enqueued {job.wire_name}, whose unique key is free after a success,")


@contextmanager
def set_current_context(ctx: JobContext) -> Iterator[None]:
    """Make ``current()`` return ``ctx`` inside the block."""
    token = current_context.set(ctx)
    try:
        yield
    finally:
        current_context.reset(token)


def _round_up_tokens(amount: float | Decimal) -> int:
    with suppress(TypeError, ValueError, OverflowError):
        if not isinstance(amount, bool) and math.isfinite(amount) and amount >= 0:
            return math.ceil(amount)
    raise InvalidOption("amount", amount, "must be a finite number, 0 or more")


@contextmanager
def _suggest_async_method(method: str) -> Iterator[None]:
    """Suggest ``await ctx.<method>()`` if Django refuses a query on the event loop."""
    try:
        yield
    except SynchronousOnlyOperation as error:
        raise SynchronousOnlyOperation(
            f"In an async job, use `await ctx.{method}(...)`."
        ) from error


def get_throttle(context: JobContext) -> Throttle | None:
    """Return the attempt's throttle, or ``None`` outside any job. It is opened on first use."""
    opened = context._throttles  # noqa: SLF001 - A method would be public API.
    if not opened:
        opened.append(context._open_throttle())  # noqa: SLF001 - as above
    return opened[0]  # If two threads have each opened one, both use the first.


def drop_failure_message(context: JobContext) -> None:
    """Erase the progress message of an earlier failure, which this attempt has got past."""
    context._progress.drop_failure_message()  # noqa: SLF001 - A method would be public API.


def _get_track_arguments(rows: object) -> Mapping[str, Any]:
    """Return the arguments of the ``ctx.track()`` call that returned ``rows``.

    The result is empty if ``rows`` has another origin, or if iteration has started.
    """
    if isgenerator(rows) and rows.gi_code is JobContext.track.__code__:
        return getgeneratorlocals(rows) if getgeneratorstate(rows) == GEN_CREATED else {}
    return {}


def _get_call_site(task_id: int = 0) -> tuple[int, ...]:
    """Return ``task_id`` and the line numbers of the current stack.

    Together, they identify where a remembered call is made. After a call has raised, the sites of
    the later calls show whether the job has handled that error, or only gone on with a loop.
    """
    return task_id, *reversed([line for _frame, line in walk_stack(currentframe())])


def is_event_loop_running() -> bool:
    """Return whether the calling thread is running an event loop.

    A blocking call would stall that loop.
    """
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True
