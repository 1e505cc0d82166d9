"""The steps of an async job, which may run beside each other in several tasks.

A step that cannot continue yet suspends, or *parks*, its task. The ``Conductor`` lets one parked
task continue at a time, and waits until the other tasks have reacted. It chooses in this order:

1. steps that an earlier attempt has finished, in the order in which they were saved, so that the
   first of two events is also the first in each replay;
2. new calls, which come after the replay because the replay may cancel their task;
3. waits that are over, in the order of their ends.

The attempt ends when nothing can continue, and no call is running. The job then wakes for any of
its parked waits.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import datetime
from inspect import isawaitable
from math import inf
from time import perf_counter
from typing import Any, Final, TypeVar, cast

from asgiref.sync import sync_to_async
from msgspec import Struct

from backwave_django.compat import private_apis
from backwave_django.core.errors import UsageError
from backwave_django.core.lifecycle.checkpoints import MARK_PREFIXES, WAITING, Checkpoint, Mark
from backwave_django.core.signals import CancelReason
from backwave_django.jobs.runtime.calls import (
    Call,
    CallCancelled,
    Calls,
    Site,
    running_call,
    warn_of_dropped_answer,
)
from backwave_django.jobs.runtime.cancellation import Signals
from backwave_django.jobs.runtime.checkpoints import Checkpoints
from backwave_django.jobs.runtime.durable import tasks
from backwave_django.jobs.runtime.durable.tasks import Task
from backwave_django.jobs.runtime.durable.waits import Begun, Waits
from backwave_django.logs import warn_in_job as warn

T = TypeVar("T")

#: A task that works this long without a step counts as a background task, and holds up no other
#: task.
BACKGROUND_SECONDS = 5.0
#: The attempt fails if its waits are still held up by such a task after this long.
HELD_UP_SECONDS = 30.0
#: How often events and gathered jobs are read while a call is running.
_LOOK_SECONDS: Final = 1.0
_FIRST_PAUSE_SECONDS: Final = 0.001
#: The end of a task reaches those that wait for it within this many turns of the loop.
_TURNS: Final = 6


class _Parked(Struct, eq=False):
    """An async job's step that waits for the future ``go``. ``saved_as`` is its saved row's ID."""

    go: asyncio.Future[None]
    saved_as: int | None
    wait: Begun | None


class Conductor:
    """Orders the concurrent steps of one async attempt, so that each replay has the same order."""

    def __init__(
        self, checkpoints: Checkpoints, calls: Calls, waits: Callable[[], Waits], signals: Signals
    ) -> None:
        self.loop: Final = asyncio.get_running_loop()
        self._checkpoints = checkpoints
        self._calls = calls
        self._waits = waits
        self._signals = signals
        self._root = signals.task
        #: A timeout that cancels a call may have begun before earlier calls, which a replay skips.
        self._began_at = perf_counter()
        self._parked: dict[Task, _Parked] = {}
        #: Tasks that are in a statement of ours, and those that are in a remembered call.
        self._storing: set[Task] = set()
        self._calling: set[Task] = set()
        self._background: set[Task] = set()
        self._known_idle: dict[Task, object] = {}
        self._conducting: asyncio.Task[None] | None = None
        self._changed = asyncio.Event()
        self._changed_at = self._looked_at = self.loop.time()
        #: The end of the last wait that was let go, and the loop's time then.
        self._last_end: tuple[datetime, float] | None = None
        self._has_replayed = False
        self._has_cancelled = False

    async def remember(self, name: str, make: Callable[[], Awaitable[T]], site: Site) -> Any:
        """Return the saved answer of ``name``, or await ``make()`` and save its answer."""
        with self._ending_together():
            return await self._remember(name, make, site)

    async def wait(self, begin: Callable[[], Begun]) -> Any:
        """Start a durable wait, such as ``ctx.asnooze``, with ``begin``, and return its result."""
        with self._ending_together():
            begun, waits = await self._begin(begin), self._waits()
            if not self._is_alone():
                key = Mark.OVER.key(begun.wait.name)
                saved = self._checkpoints.saved.rows.get(key)
                await self._park(saved and saved.id, begun)
                if saved is None:
                    self._checkpoints.mark([Checkpoint(key, "null")])
            elif begun.ended_at(waits.now()) is None:
                self._refuse_timeouts([begun], {_this_task()})
                raise await self._store(waits.suspend, [begun])
            return await self._store(waits.finish, begun)

    async def checkpoint(self, save: Callable[[], None]) -> None:
        """Call ``save`` on a thread, to save a position."""
        with self._ending_together():
            await self._store(save)

    @contextmanager
    def _ending_together(self) -> Iterator[None]:
        """Cancel the whole job function if a step in one of its asyncio tasks ends the attempt.

        Otherwise that task would just be done, and might be taken for the winner of a race.
        """
        try:
            yield
        except BaseException as error:
            if error is not self._checkpoints.ending or self._root in {None, _this_task()}:
                raise
            self._cancel_function()
            raise asyncio.CancelledError from None

    def _cancel_function(self) -> None:
        if not (self._has_cancelled or self._has_function_ended()):
            self._has_cancelled = True
            for task in [self._root] if self._root else self._tasks():
                task.cancel()

    async def _remember(self, name: str, make: Callable[[], Awaitable[T]], site: Site) -> Any:
        call = await self._begin(self._calls.begin, name, site)
        is_due = call.saved is None and (self._has_replayed or not self._checkpoints.saved.rows)
        if not (is_due or running_call.get() or self._is_alone()):
            await self._park(call.saved and call.saved.id, None)
        task = _this_task()
        self._calling.add(task)
        try:
            if call.saved is not None:
                try:
                    return self._calls.replay(call)
                except CallCancelled as cancelled:
                    # The job function will cancel it again, unless its code has changed.
                    await asyncio.sleep(cancelled.args[0] + BACKGROUND_SECONDS)
                return await self._remember(name, make, site)
            return await self._signals.shield(self._call(call, make), is_ending=self._is_ending)
        finally:
            self._calling.discard(task)
            self._note_change()

    async def _call(self, call: Call, make: Callable[[], Awaitable[T]]) -> T:
        try:
            with self._calls.calling(call):
                made: object = make()
                # A plain function has had its effect by now, which a retry must not repeat.
                answer = cast("T", await made if isawaitable(made) else made)
        except asyncio.CancelledError:
            if not (self._signals.stopping or self._signals.cancel_reason):
                self._calls.cancelled(call, began_at=self._began_at)
            elif self._signals.cancel_reason is not CancelReason.OPERATOR:
                warn_of_dropped_answer(call.name)
            raise
        await self._store(self._calls.keep, call.name, answer)
        return answer

    def uncancel(self) -> None:
        """Call ``uncancel()`` on the job function's task, if this object cancelled it."""
        if self._has_cancelled and self._root is not None:
            self._root.uncancel()

    async def _begin(self, begin: Callable[..., T], *args: object) -> T:
        with self._checkpoints.refusing_misuse():
            return await self._store(begin, *args)

    async def _store(self, call: Callable[..., T], *args: object) -> T:
        """Run a database call on a thread. A cancellation waits for it, so no result is lost."""
        inner = asyncio.ensure_future(sync_to_async(call)(*args))
        self._storing.add(inner)
        cancelled = None
        while not inner.done():
            try:
                await asyncio.wait({inner})
            except asyncio.CancelledError as error:
                cancelled = error
        self._storing.discard(inner)
        self._note_change()
        if cancelled is not None:
            inner.exception()  # Without this, asyncio would log it.
            raise cancelled
        return inner.result()

    async def _park(self, saved_as: int | None, wait: Begun | None) -> None:
        task, parked = _this_task(), _Parked(self.loop.create_future(), saved_as, wait)
        self._parked[task] = parked
        self._note_change()
        if self._conducting is None or self._conducting.done():
            self._conducting = asyncio.ensure_future(self._conduct_or_end())
        try:
            await parked.go
        finally:
            self._parked.pop(task, None)
            self._note_change()

    def _note_change(self) -> None:
        self._changed_at = self.loop.time()
        self._changed.set()

    def _tasks(self) -> set[Task]:
        return self._signals.tasks() - {self._conducting}

    def _is_alone(self) -> bool:
        return not self._parked and sum(not task.done() for task in self._tasks()) == 1

    def _is_ending(self) -> bool:
        return self._checkpoints.ending is not None

    def _has_function_ended(self) -> bool:
        return self._root is not None and self._signals.task is None

    async def _conduct_or_end(self) -> None:
        try:
            await self._conduct()
        except (asyncio.CancelledError, GeneratorExit):
            raise
        except BaseException as error:  # No task awaits this one, so the job function gets it.
            if not self._has_function_ended():
                self._checkpoints.end(error)
                self._cancel_function()

    async def _conduct(self) -> None:
        """Resume suspended steps in order until none is left. Raises if the attempt must end."""
        private_apis.require(private_apis.TASK_STATE)
        pause = _FIRST_PAUSE_SECONDS
        while self._parked:
            working = await self._settle()
            self._changed.clear()
            if self._has_function_ended() or not self._parked:
                return
            if self._checkpoints.ending is not None:
                raise self._checkpoints.ending
            if not self._storing and (chosen := self._choose(working)):
                for task in chosen:
                    self._parked.pop(task).go.set_result(None)
                pause = _FIRST_PAUSE_SECONDS
            elif self._storing or self._calling or working or self._is_held_up():
                await self._pause(pause, working)
                pause = min(2 * pause, _LOOK_SECONDS)
            else:
                waits = [each.wait for each in self._parked.values() if each.wait is not None]
                self._refuse_timeouts(waits, self._tasks() - self._background)
                if self._background:
                    warn(
                        "a wait cancelled a task that nothing awaits: await it if its work matters"
                    )
                raise await self._store(self._waits().suspend, waits)

    async def _settle(self) -> set[Task]:
        """Yield to the event loop until the job's tasks settle. Return the tasks still working."""
        before = None
        while True:
            for _turn in range(_TURNS):
                await asyncio.sleep(0)
            if self._storing:
                return set()
            found = self._tasks()
            working = self._find_working(found)
            if working or (state := (len(found), len(self._parked))) == before:
                return working
            before = state

    def _find_working(self, found: set[Task]) -> set[Task]:
        working = set()
        for task in found - self._parked.keys() - self._calling - self._background:
            blocker = tasks.blocker_of(task)
            if blocker is not None and self._known_idle.get(task) is blocker:
                continue
            if tasks.waits_for_tasks(task, found):
                self._known_idle[task] = blocker
            elif not task.done():
                working.add(task)
        return working

    def _choose(self, working: set[Task]) -> list[Task]:
        """Return the suspended tasks to resume: replayed steps first, then calls, then waits."""
        parked = {task: each for task, each in self._parked.items() if not each.go.done()}
        if working and not self._has_replayed and self._has_races():
            return []
        saved = {each.saved_as: task for task, each in parked.items() if each.saved_as is not None}
        if saved:
            return [saved[min(saved)]]
        self._has_replayed = True
        if new := [task for task, each in parked.items() if each.wait is None]:
            return new
        return self._choose_wait(parked, is_idle=not (working or self._calling))

    def _has_races(self) -> bool:
        """Return whether the job has saved waits or bookkeeping, which make replay order matter."""
        rows = self._checkpoints.saved.rows
        return WAITING in rows or any(name.startswith(MARK_PREFIXES) for name in rows)

    def _choose_wait(self, parked: dict[Task, _Parked], *, is_idle: bool) -> list[Task]:
        now, ends = self._waits().now() if parked else None, []
        for place, (task, each) in enumerate(parked.items()):
            if now and each.wait and (ended_at := each.wait.ended_at(now)):
                ends.append((ended_at, each.wait.event.id if each.wait.event else 0, place, task))
        if not ends:
            return []
        ended_at, *_ties, task = min(ends)
        if not is_idle and self._last_end is not None:
            # A job that wakes late gives the first of two waits the lead that it really had.
            lead = (ended_at - self._last_end[0]).total_seconds() or _LOOK_SECONDS
            if self.loop.time() - self._last_end[1] < lead:
                return []
        self._last_end = ended_at, self.loop.time()
        return [task]

    async def _pause(self, seconds: float, working: set[Task]) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._changed.wait()
        now = self.loop.time()
        if self._calling or self._storing or any(map(tasks.is_on_thread, working)):
            self._changed_at = now
        if now - self._changed_at > BACKGROUND_SECONDS:
            self._background |= working
        if now - self._looked_at > _LOOK_SECONDS:
            self._looked_at = now
            await self._look_again()

    async def _look_again(self) -> None:
        waits = [each.wait for each in self._parked.values() if each.wait is not None]
        if waits and not self._has_function_ended():
            now = self._waits().now()
            left = [begun for begun in waits if begun.ended_at(now) is None]
            await sync_to_async(self._waits().look_again)(left)

    def _is_held_up(self) -> bool:
        """Return whether the job awaits a background task. Raises if that lasts too long."""
        self._background = {task for task in self._background if not task.done()}
        self._background -= self._parked.keys()
        needed = [t for t in self._background if t is self._root or tasks.is_awaited(t)]
        found = self._tasks()
        needed = [task for task in needed if not tasks.waits_for_tasks(task, found)]
        if needed and self.loop.time() - self._changed_at > HELD_UP_SECONDS:
            raise UsageError(
                f"a task has been running beside a wait for {HELD_UP_SECONDS:g} s, and the job "
                "cannot sleep meanwhile: put long work into ctx.aremember(), and use "
                "ctx.asnooze() instead of asyncio.sleep()"
            )
        return bool(needed)

    def _refuse_timeouts(self, waits: list[Begun], among: set[Task]) -> None:
        """Raise if a durable wait is in a shorter asyncio timeout, which a replay would reset."""
        seconds, now = tasks.next_timeout(among), self._waits().now()
        ends = [(b.wait.until - now).total_seconds() for b in waits if b.wait.until is not None]
        if seconds is not None and seconds < min(ends, default=inf):
            raise self._checkpoints.refuse(
                f"a timeout of asyncio is around the wait {waits[0].wait.name!r}, and does not "
                "run while the job sleeps: pass timeout= to the wait, or wait beside ctx.asnooze()"
            )


def _this_task() -> Task:
    task = asyncio.current_task()
    assert task is not None, "a coroutine runs in a task"
    return task
