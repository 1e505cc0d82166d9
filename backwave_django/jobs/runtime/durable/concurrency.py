"""The steps of an async job, which may run concurrently in several tasks.

In a replay, the steps of a job function must finish in the same order as before. Otherwise a race
between two events, for example, could have another winner.

So a step that cannot continue yet suspends, or *parks*, its task. The ``StepScheduler`` lets one
parked task continue at a time, and waits until the other tasks have *settled*, which means that
they have reacted to that. It chooses in this order:

1. steps that an earlier attempt has finished, in the order in which they were saved, so that the
   first of two events is also the first in each replay;
2. new calls, which come after the replay because the replay may cancel their task;
3. waits that are over, in the order of their ends, and then of their calls.

The attempt ends when nothing can continue, and no call is running. The job then wakes for any of
its parked waits.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager, suppress
from datetime import datetime
from functools import partial
from inspect import isawaitable
from itertools import count
from math import inf
from threading import Event
from time import perf_counter
from typing import Any, Final, cast

from asgiref.sync import sync_to_async
from msgspec import Struct

from backwave_django import private_apis
from backwave_django.core.errors import UsageError
from backwave_django.core.lifecycle.checkpoints import (
    WAITING_CHECKPOINT,
    Checkpoint,
    ReplayMarker,
    checkpoint_kind,
)
from backwave_django.core.signals import CancelReason, Released
from backwave_django.jobs.runtime.calls import CallCancelled
from backwave_django.jobs.runtime.cancellation import AttemptSignals
from backwave_django.jobs.runtime.checkpoints import AttemptCheckpoints
from backwave_django.jobs.runtime.durable import tasks
from backwave_django.jobs.runtime.durable.tasks import Task
from backwave_django.jobs.runtime.durable.waits import DurableWaits, PendingWait
from backwave_django.jobs.runtime.remembered_calls import (
    CallSite,
    RememberedCall,
    RememberedCalls,
    current_remembered_call,
    warn_about_unsaved_result,
)
from backwave_django.logs import warn_in_job as warn

#: A task that works this long without a step counts as a background task, and blocks no other
#: task.
BACKGROUND_TASK_AFTER_SECONDS = 5.0
#: The attempt fails if its waits are still blocked by such a task after this long.
MAX_BLOCKED_WAIT_SECONDS = 30.0
#: How often events and gathered jobs are read while a call is running.
_POLL_INTERVAL_SECONDS: Final = 1.0
_FIRST_PAUSE_SECONDS: Final = 0.001
#: The end of a task reaches those that wait for it within this many iterations of the loop.
_SETTLE_LOOP_ITERATIONS: Final = 6


class _RollBack(BaseException):
    """Rolls back an atomic step that was cancelled. The job sees only its cancellation."""


class _ParkedStep(Struct, eq=False):
    """A suspended step of an async job.

    The step continues when the future ``resume_future`` is done. ``saved_row_id`` is the ID of its
    row if an earlier attempt has finished it. ``wait`` is ``None`` for a remembered call.
    """

    resume_future: asyncio.Future[None]
    saved_row_id: int | None
    wait: PendingWait | None
    #: Counts waits in the order of their calls. The order in which they park depends on threads.
    number: int


class StepScheduler:
    """Orders the concurrent steps of one async attempt.

    This gives each replay the same order.
    """

    def __init__(
        self,
        checkpoints: AttemptCheckpoints,
        calls: RememberedCalls,
        waits: Callable[[], DurableWaits],
        signals: AttemptSignals,
    ) -> None:
        self.loop: Final = asyncio.get_running_loop()
        self._checkpoints = checkpoints
        self._calls = calls
        self._waits = waits
        self._signals = signals
        #: The task of the job function itself, or ``None`` if no pump has named one.
        self._job_task = signals.task
        #: A cancelled call saves the time since this moment, and not since its own start. The
        #: timeout that cancelled it may have begun before earlier calls, which a replay skips.
        self._began_at = perf_counter()
        self._parked: dict[Task, _ParkedStep] = {}
        #: Tasks that are in one of our database calls, and those that are in a remembered call.
        self._tasks_in_database_call: set[Task] = set()
        self._tasks_in_remembered_call: set[Task] = set()
        #: Tasks that have been busy for ``BACKGROUND_TASK_AFTER_SECONDS`` without a step.
        self._background_tasks: set[Task] = set()
        #: The future that each task was suspended on when it was found to wait for other tasks.
        self._blocker_by_idle_task: dict[Task, object] = {}
        self._scheduler_task: asyncio.Task[None] | None = None
        self._changed = asyncio.Event()
        self._changed_at = self._polled_at = self.loop.time()
        #: When the last resumed wait ended, and the loop's time at which it was resumed.
        self._last_wait_end: tuple[datetime, float] | None = None
        self._wait_numbers = count()
        #: Whether the replay is over, because the scheduler has run out of saved steps.
        self._has_replayed = False
        self._has_cancelled = False

    async def remember[T](
        self, name: str, make_call: Callable[[], Awaitable[T]], site: CallSite
    ) -> Any:
        """Return the saved result of ``name``, or await ``make_call()`` and save its result."""
        with self._cancel_job_if_attempt_ends():
            run = partial(self._run_call_and_save, make_call=make_call)
            return await self._replay_or_run_call(name, run, site)

    async def remember_atomic[T](
        self, name: str, make_call: Callable[[], T], site: CallSite
    ) -> Any:
        """Return the saved result of ``name``, or commit ``make_call()`` with it, on a thread."""
        call_has_ended = Event()
        run = partial(self._run_call_atomically, make_call=make_call, call_has_ended=call_has_ended)
        with self._cancel_job_if_attempt_ends():
            try:
                return await self._replay_or_run_call(name, run, site)
            except asyncio.CancelledError:
                # If the call has ended, the cancellation came too late for a rollback, yet the job
                # would think that the step was undone. So end the attempt, and let the next run see
                # how the step has really ended.
                is_ending = self._signals.cancel_reason or self._checkpoints.ending_error
                if call_has_ended.is_set() and not is_ending:
                    restart = Released(f"step {name!r} was cancelled while it was committing")
                    raise self._checkpoints.record_ending_error(restart) from None
                raise

    async def wait(self, begin: Callable[[], PendingWait]) -> Any:
        """Run a durable wait, such as ``ctx.asnooze``, and return its result.

        ``begin`` starts the wait.
        """
        with self._cancel_job_if_attempt_ends():
            number = next(self._wait_numbers)
            pending = await self._begin_step(begin)
            waits = self._waits()
            # With other tasks, the scheduler decides when this wait continues. The marker's row ID
            # records the order in which the waits ended, for replays.
            if not self._is_only_running_task():
                key = ReplayMarker.OVER.key(pending.wait.name)
                saved = self._checkpoints.saved.rows.get(key)
                await self._park_until_resumed(saved and saved.id, pending, number)
                if saved is None:
                    self._checkpoints.queue_markers([Checkpoint(key, "null")])
            elif pending.ended_at(waits.now()) is None:
                # No other task has work to do, so the attempt ends at once. ``suspend`` returns the
                # exception that ends it.
                self._reject_enclosing_timeouts([pending], {_get_current_task()})
                raise await self._run_database_call(waits.suspend, [pending])
            return await self._run_database_call(waits.get_result_or_raise, pending)

    async def checkpoint(self, save: Callable[[], None]) -> None:
        """Call ``save`` on a thread, to save a position."""
        with self._cancel_job_if_attempt_ends():
            await self._run_database_call(save)

    @contextmanager
    def _cancel_job_if_attempt_ends(self) -> Iterator[None]:
        """Cancel the whole job function if a step in one of its asyncio tasks ends the attempt.

        Otherwise that task would just be done, and might be taken for the winner of a race.
        """
        try:
            yield
        except BaseException as error:
            if error is not self._checkpoints.ending_error:
                raise
            if self._job_task in {None, _get_current_task()}:
                raise
            self._cancel_job_function()
            raise asyncio.CancelledError from None

    def _cancel_job_function(self) -> None:
        if not (self._has_cancelled or self._has_function_ended()):
            self._has_cancelled = True
            for task in [self._job_task] if self._job_task else self._get_job_tasks():
                task.cancel()

    async def _replay_or_run_call[T](
        self, name: str, run: Callable[[RememberedCall], Coroutine[Any, Any, T]], site: CallSite
    ) -> Any:
        call = await self._begin_step(self._calls.begin, name, site)
        # A new call need not park if the replay is over, or if there is nothing to replay. Nor does
        # a call that is nested in another one, or that has no other task beside it.
        can_run_now = call.saved is None and (
            self._has_replayed or not self._checkpoints.saved.rows
        )
        if not (can_run_now or current_remembered_call.get() or self._is_only_running_task()):
            await self._park_until_resumed(call.saved and call.saved.id, None)
        task = _get_current_task()
        self._tasks_in_remembered_call.add(task)
        try:
            if call.saved is not None:
                try:
                    return self._calls.replay(call)
                except CallCancelled as cancelled:
                    # The job function has cancelled this call before, so give it the time to do so
                    # again. If it doesn't, its code has changed, and the call is made after all.
                    await asyncio.sleep(cancelled.args[0] + BACKGROUND_TASK_AFTER_SECONDS)
                return await self._replay_or_run_call(name, run, site)
            return await self._signals.shield(run(call), is_ending=self._is_attempt_ending)
        finally:
            self._tasks_in_remembered_call.discard(task)
            self._signal_state_change()

    async def _run_call_and_save[T](
        self, call: RememberedCall, make_call: Callable[[], Awaitable[T]]
    ) -> T:
        try:
            with self._calls.track_execution(call):
                returned: object = make_call()
                # A plain function has had its effect by now, which a retry must not repeat.
                result = cast("T", await returned if isawaitable(returned) else returned)
        except asyncio.CancelledError:
            self._on_call_cancelled(call)
            raise
        await self._run_database_call(self._calls.save_result, call.name, result)
        return result

    async def _run_call_atomically[T](
        self, call: RememberedCall, make_call: Callable[[], T], call_has_ended: Event
    ) -> T:
        task = _get_current_task()
        was_rolled_back = False

        def call_or_roll_back() -> T:
            # A thread cannot be cancelled, so the call runs to its end. If the job has cancelled
            # the step meanwhile, it expects no writes, so roll them back.
            nonlocal was_rolled_back
            try:
                return make_call()
            finally:
                if task.cancelling():
                    was_rolled_back = True
                    raise _RollBack
                call_has_ended.set()

        try:
            return await self._run_database_call(
                self._calls.run_atomically, call, call_or_roll_back
            )
        except asyncio.CancelledError:
            if was_rolled_back:
                self._on_call_cancelled(call)
            raise

    def _on_call_cancelled(self, call: RememberedCall) -> None:
        """Save a cancellation by the job itself, or warn if the pump has caused it."""
        if not (self._signals.stopping or self._signals.cancel_reason):
            self._calls.record_cancellation(call, began_at=self._began_at)
        elif self._signals.cancel_reason is not CancelReason.OPERATOR:
            warn_about_unsaved_result(call.name)

    def uncancel_job_task(self) -> None:
        """Call ``uncancel()`` on the job function's task, if this object cancelled it."""
        if self._has_cancelled and self._job_task is not None:
            self._job_task.uncancel()

    async def _begin_step[T](self, begin: Callable[..., T], *args: object) -> T:
        with self._checkpoints.end_attempt_on_usage_error():
            return await self._run_database_call(begin, *args)

    async def _run_database_call[T](self, call: Callable[..., T], *args: object) -> T:
        """Run a database call on a thread.

        A cancellation waits for the call to finish, so that no result is lost.
        """
        database_task = asyncio.ensure_future(sync_to_async(call)(*args))
        self._tasks_in_database_call.add(database_task)
        cancelled = None
        while not database_task.done():
            try:
                await asyncio.wait({database_task})
            except asyncio.CancelledError as error:
                cancelled = error
        self._tasks_in_database_call.discard(database_task)
        self._signal_state_change()
        if cancelled is not None:
            database_task.exception()  # Without this, asyncio would log it.
            raise cancelled
        return database_task.result()

    async def _park_until_resumed(
        self, saved_row_id: int | None, wait: PendingWait | None, number: int = 0
    ) -> None:
        task = _get_current_task()
        parked = _ParkedStep(self.loop.create_future(), saved_row_id, wait, number)
        self._parked[task] = parked
        self._signal_state_change()
        if self._scheduler_task is None or self._scheduler_task.done():
            self._scheduler_task = asyncio.ensure_future(self._run_scheduler_or_end_attempt())
        try:
            await parked.resume_future
        finally:
            self._parked.pop(task, None)
            self._signal_state_change()

    def _signal_state_change(self) -> None:
        self._changed_at = self.loop.time()
        self._changed.set()

    def _get_job_tasks(self) -> set[Task]:
        return self._signals.tasks() - {self._scheduler_task}

    def _is_only_running_task(self) -> bool:
        """Return whether the caller is alone, so that there are no steps to put in order."""
        return not self._parked and sum(not task.done() for task in self._get_job_tasks()) == 1

    def _is_attempt_ending(self) -> bool:
        return self._checkpoints.ending_error is not None

    def _has_function_ended(self) -> bool:
        # The pump resets ``signals.task`` once the job function has returned or raised.
        return self._job_task is not None and self._signals.task is None

    async def _run_scheduler_or_end_attempt(self) -> None:
        try:
            await self._resume_parked_steps()
        except asyncio.CancelledError, GeneratorExit:
            raise
        except BaseException as error:  # No task awaits this one, so the job function gets it.
            if not self._has_function_ended():
                self._checkpoints.record_ending_error(error)
                self._cancel_job_function()

    async def _resume_parked_steps(self) -> None:
        """Resume the parked steps in order until none is left.

        Each round lets the tasks settle, and then does the first of these that it can: resume a
        step, wait for a task that is still working, or end the attempt by raising. No step is
        resumed during a database call, because the calling task may be about to park.
        """
        private_apis.raise_if_apis_missing(private_apis.TASK_STATE)
        pause = _FIRST_PAUSE_SECONDS
        while self._parked:
            busy_tasks = await self._wait_for_tasks_to_settle()
            self._changed.clear()
            if self._has_function_ended() or not self._parked:
                return
            if self._checkpoints.ending_error is not None:
                raise self._checkpoints.ending_error
            if not self._tasks_in_database_call and (
                chosen := self._choose_tasks_to_resume(busy_tasks)
            ):
                for task in chosen:
                    self._parked.pop(task).resume_future.set_result(None)
                pause = _FIRST_PAUSE_SECONDS
            elif (
                self._tasks_in_database_call
                or self._tasks_in_remembered_call
                or busy_tasks
                or self._is_blocked_by_background_task()
            ):
                # Nothing can be resumed yet, but some task is still working.
                await self._wait_for_state_change(pause, busy_tasks)
                pause = min(2 * pause, _POLL_INTERVAL_SECONDS)
            else:
                # Only waits are left, so the attempt ends.
                waits = [step.wait for step in self._parked.values() if step.wait is not None]
                self._reject_enclosing_timeouts(
                    waits, self._get_job_tasks() - self._background_tasks
                )
                if self._background_tasks:
                    warn(
                        "a wait cancelled a task that nothing awaits: await it if its work matters"
                    )
                raise await self._run_database_call(self._waits().suspend, waits)

    async def _wait_for_tasks_to_settle(self) -> set[Task]:
        """Yield to the event loop until the job's tasks have settled.

        They have settled once the numbers of all tasks and of parked ones have stopped changing.
        If some tasks are busy, this returns them without waiting for that. During a database call,
        it returns an empty set, because no step can be resumed then anyway.
        """
        previous_state = None
        while True:
            for _iteration in range(_SETTLE_LOOP_ITERATIONS):
                await asyncio.sleep(0)
            if self._tasks_in_database_call:
                return set()
            job_tasks = self._get_job_tasks()
            busy_tasks = self._find_busy_tasks(job_tasks)
            if busy_tasks or (state := (len(job_tasks), len(self._parked))) == previous_state:
                return busy_tasks
            previous_state = state

    def _find_busy_tasks(self, job_tasks: set[Task]) -> set[Task]:
        """Return the tasks that are working outside any step, and not just waiting for others."""
        busy_tasks = set()
        for task in (
            job_tasks
            - self._parked.keys()
            - self._tasks_in_remembered_call
            - self._background_tasks
        ):
            blocker = tasks.get_awaited_future(task)
            # A task that still awaits the same future is still idle, and needs no second look.
            if blocker is not None and self._blocker_by_idle_task.get(task) is blocker:
                continue
            if tasks.is_waiting_for_tasks(task, job_tasks):
                self._blocker_by_idle_task[task] = blocker
            elif not task.done():
                busy_tasks.add(task)
        return busy_tasks

    def _choose_tasks_to_resume(self, busy_tasks: set[Task]) -> list[Task]:
        """Return the parked tasks to resume next.

        Replayed steps come first, then new calls, and then waits.
        """
        parked = {
            task: step for task, step in self._parked.items() if not step.resume_future.done()
        }
        # A busy task may yet reach a saved step that has to be replayed before the parked ones.
        if busy_tasks and not self._has_replayed and self._is_replay_order_significant():
            return []
        tasks_by_row_id = {
            step.saved_row_id: task
            for task, step in parked.items()
            if step.saved_row_id is not None
        }
        if tasks_by_row_id:
            return [tasks_by_row_id[min(tasks_by_row_id)]]
        self._has_replayed = True
        if new_calls := [task for task, step in parked.items() if step.wait is None]:
            return new_calls
        return self._pick_task_with_oldest_ended_wait(
            parked, is_idle=not (busy_tasks or self._tasks_in_remembered_call)
        )

    def _is_replay_order_significant(self) -> bool:
        """Return whether the order of the replay matters.

        It does if the job has saved waits or marker rows.
        """
        rows = self._checkpoints.saved.rows
        return WAITING_CHECKPOINT in rows or any(
            isinstance(checkpoint_kind(name), ReplayMarker) for name in rows
        )

    def _pick_task_with_oldest_ended_wait(
        self, parked: dict[Task, _ParkedStep], *, is_idle: bool
    ) -> list[Task]:
        """Return the one task whose wait has ended first, or none if it is too early for that.

        Among waits that ended together, the older event wins, and then the earlier call.
        ``is_idle`` means that no task is working, so that none needs a head start.
        """
        now = self._waits().now() if parked else None
        ended_waits = []
        for task, step in parked.items():
            if now and step.wait and (ended_at := step.wait.ended_at(now)):
                event_id = step.wait.event.id if step.wait.event else 0
                ended_waits.append((ended_at, event_id, step.number, task))
        if not ended_waits:
            return []
        ended_at, *_ties, task = min(ended_waits)
        if not is_idle and self._last_wait_end is not None:
            # A job that wakes late finds several waits over at once. The task of the earlier wait
            # keeps its head start: the next is resumed only after as much time as lay between their
            # ends, or after one poll interval if they ended together.
            last_ended_at, last_resumed_at = self._last_wait_end
            lead_seconds = (ended_at - last_ended_at).total_seconds() or _POLL_INTERVAL_SECONDS
            if self.loop.time() - last_resumed_at < lead_seconds:
                return []
        self._last_wait_end = ended_at, self.loop.time()
        return [task]

    async def _wait_for_state_change(self, seconds: float, busy_tasks: set[Task]) -> None:
        """Wait up to ``seconds`` for a task to begin or end a step, and do the periodic checks.

        If nothing has changed for too long, ``busy_tasks`` become background tasks. Time in a
        remembered call, a database call or a synchronous call does not count towards that.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._changed.wait()
        now = self.loop.time()
        if (
            self._tasks_in_remembered_call
            or self._tasks_in_database_call
            or any(map(tasks.is_awaiting_sync_call, busy_tasks))
        ):
            self._changed_at = now
        if now - self._changed_at > BACKGROUND_TASK_AFTER_SECONDS:
            self._background_tasks |= busy_tasks
        if now - self._polled_at > _POLL_INTERVAL_SECONDS:
            self._polled_at = now
            await self._poll_pending_waits()

    async def _poll_pending_waits(self) -> None:
        waits = [step.wait for step in self._parked.values() if step.wait is not None]
        if waits and not self._has_function_ended():
            now = self._waits().now()
            unfinished = [pending for pending in waits if pending.ended_at(now) is None]
            await sync_to_async(self._waits().refresh_pending_waits)(unfinished)

    def _is_blocked_by_background_task(self) -> bool:
        """Return whether the job is awaiting a background task.

        The attempt must not end then, because that would cancel work that the job needs. A task
        that nothing awaits does not count, and nor does one that only waits for other tasks.
        Raises ``UsageError`` if that has lasted too long.
        """
        self._background_tasks = {task for task in self._background_tasks if not task.done()}
        self._background_tasks -= self._parked.keys()
        awaited = [
            candidate
            for candidate in self._background_tasks
            if candidate is self._job_task or tasks.is_awaited(candidate)
        ]
        job_tasks = self._get_job_tasks()
        awaited = [task for task in awaited if not tasks.is_waiting_for_tasks(task, job_tasks)]
        if awaited and self.loop.time() - self._changed_at > MAX_BLOCKED_WAIT_SECONDS:
            raise UsageError(
                f"a task has been running alongside a wait for {MAX_BLOCKED_WAIT_SECONDS:g} s, "
                "and the job cannot sleep meanwhile: put long work into ctx.aremember(), and use "
                "ctx.asnooze() instead of asyncio.sleep()"
            )
        return bool(awaited)

    def _reject_enclosing_timeouts(self, waits: list[PendingWait], job_tasks: set[Task]) -> None:
        """Raise if a durable wait is inside a shorter asyncio timeout.

        Each replay would reset that timeout.
        """
        timeout_seconds = tasks.seconds_until_next_timeout(job_tasks)
        now = self._waits().now()
        remaining_seconds = [
            (pending.wait.until - now).total_seconds()
            for pending in waits
            if pending.wait.until is not None
        ]
        if timeout_seconds is not None and timeout_seconds < min(remaining_seconds, default=inf):
            raise self._checkpoints.make_fatal_replay_error(
                f"an asyncio timeout surrounds the wait {waits[0].wait.name!r}, and does not run "
                "while the job sleeps: pass timeout= to the wait, or wait alongside ctx.asnooze()"
            )


def _get_current_task() -> Task:
    task = asyncio.current_task()
    assert task is not None, "a coroutine runs in a task"
    return task
