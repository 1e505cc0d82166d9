"""A pump's stop signals to a running job function, and the waits that they interrupt.

The pump's thread and the job share one ``AttemptSignals`` per attempt. The pump sets its flags at a
cancellation, a timeout or a shutdown. The job reads them through ``ctx.cancelled`` and
``ctx.stopping``, and they wake it from ``ctx.wait``.
"""

import asyncio
import threading
import time
from collections.abc import Callable, Coroutine
from contextlib import suppress
from datetime import timedelta
from typing import Any, Final

from backwave_django.core.signals import CancelReason

#: Most job functions never wait, so each gets its ``Condition`` only at its first wait.
_condition_creation_lock: Final = threading.Lock()


class AttemptSignals:
    """The stop requests of a pump to one running job function. The pump's thread sets them.

    ``stopping`` is true while the pump shuts down. ``cancel_reason`` is why the function must stop
    now. ``timed_out`` is true after the timeout. ``interrupt`` is called with each reason to stop,
    if it is set. While an async function runs, ``task`` is its task, and ``tasks`` returns all
    tasks of the attempt.
    """

    __slots__ = (
        "_async_wakers",
        "_changed",
        "_shielded_tasks",
        "_shutdown_deadline",
        "cancel_reason",
        "interrupt",
        "stopping",
        "task",
        "tasks",
        "timed_out",
    )

    def __init__(self) -> None:
        self.stopping = False
        self.cancel_reason: CancelReason | None = None
        self.timed_out = False
        self.interrupt: Callable[[CancelReason], None] | None = None
        self.task: asyncio.Task[Any] | None = None
        self.tasks: Callable[[], set[asyncio.Task[Any]]] = asyncio.all_tasks
        self._changed: threading.Condition | None = None
        self._async_wakers: tuple[Callable[[], None], ...] = ()
        self._shutdown_deadline = 0.0
        self._shielded_tasks: tuple[asyncio.Task[Any], ...] = ()

    def notify_shutdown(self, max_wait: timedelta) -> None:
        """Tell the job that the pump is shutting down.

        The pump waits up to ``max_wait`` for the job to finish.
        """
        self._shutdown_deadline = time.perf_counter() + max_wait.total_seconds()
        self.stopping = True
        self._wake_sleepers()

    @property
    def shutdown_seconds_left(self) -> float:
        """How many seconds the job function has left while the pump shuts down."""
        return max(self._shutdown_deadline - time.perf_counter(), 0.0)

    def cancel(self, reason: CancelReason) -> None:
        """Ask the job function to stop. Later reasons do not replace the first one."""
        if self.cancel_reason is None:
            self.cancel_reason = reason
        self._wake_sleepers()
        if reason is CancelReason.TIMEOUT:
            self.timed_out = True
        if self.interrupt is not None:
            self.interrupt(reason)

    def wait(self, seconds: float, *, until_shutdown: bool = False) -> str:
        """Sleep for ``seconds``, and return ``""``.

        If the job must stop, this returns the reason immediately. With ``until_shutdown``, a
        shutdown is no such reason, and only ends the sleep.
        """
        until = time.perf_counter() + seconds
        with _condition_creation_lock:
            changed = self._changed = self._changed or threading.Condition()
        # No wake-up can be lost: this thread creates the condition and then reads the flags, while
        # the pump sets a flag and then looks for the condition. So one sees the other's write.
        with changed:
            changed.wait_for(
                lambda: self._must_wake(until, until_shutdown=until_shutdown), timeout=seconds
            )
        return self._get_interrupt_reason(until, until_shutdown=until_shutdown)

    async def asleep(self, seconds: float, *, until_shutdown: bool = False) -> str:
        """``wait`` for async job functions. Other tasks run meanwhile."""
        until = time.perf_counter() + seconds
        loop = asyncio.get_running_loop()
        changed = asyncio.Event()

        def wake() -> None:
            with suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(changed.set)

        # Register before reading the flags, as in ``wait``.
        self._async_wakers = (*self._async_wakers, wake)
        try:
            while (
                not self._must_wake(until, until_shutdown=until_shutdown)
                and time.perf_counter() < until
            ):
                with suppress(TimeoutError):
                    async with asyncio.timeout(until - time.perf_counter()):
                        await changed.wait()
                changed.clear()
        finally:
            self._async_wakers = tuple(waker for waker in self._async_wakers if waker is not wake)
        return self._get_interrupt_reason(until, until_shutdown=until_shutdown)

    async def shield[T](self, call: Coroutine[Any, Any, T], *, is_ending: Callable[[], bool]) -> T:
        """Await ``call``, a step that would be costly to repeat, and let it survive a shutdown.

        If the caller is cancelled during a shutdown, or because the attempt ``is_ending()`` anyway,
        ``call`` runs to its end first. Any other cancellation is passed on to it.
        """
        task = asyncio.ensure_future(call)
        self._shielded_tasks = (
            *(shielded for shielded in self._shielded_tasks if not shielded.done()),
            task,
        )
        while not task.done():
            try:
                await asyncio.wait({task})
            except asyncio.CancelledError:
                await self._wait_for_task(task, cancel=not (self.stopping or is_ending()))
                raise
        return task.result()

    async def wait_for_shielded_calls(self) -> None:
        """Wait for the ``shield`` calls that are still running.

        Use this after the job function has raised.
        """
        for task in self._shielded_tasks:
            await self._wait_for_task(task, cancel=False)

    async def _wait_for_task(self, task: asyncio.Task[Any], *, cancel: bool) -> None:
        """Wait until ``task`` is done.

        The task is cancelled if ``cancel`` is true, or on any stop request other than a shutdown.
        """
        while not task.done():
            if cancel or self.timed_out or self.cancel_reason not in {None, CancelReason.DRAIN}:
                task.cancel()
            with suppress(asyncio.CancelledError):
                await asyncio.wait({task})
        if not task.cancelled():
            task.exception()  # The caller raises its own exception, so asyncio need not log this.

    def _must_wake(self, until: float, *, until_shutdown: bool) -> bool:
        if until_shutdown and self.stopping:
            return True
        return bool(self._get_interrupt_reason(until, until_shutdown=until_shutdown))

    def _get_interrupt_reason(self, until: float, *, until_shutdown: bool) -> str:
        """Return why a job that sleeps until ``until`` must stop.

        Returns ``""`` if it can continue.
        """
        if self.cancel_reason is not None:
            return f"stop requested: {self.cancel_reason}"
        # A shutdown only ends a sleep that would outlast it.
        if self.stopping and until > self._shutdown_deadline and not until_shutdown:
            return "the pump is shutting down"
        return ""

    def _wake_sleepers(self) -> None:
        if self._changed is not None:
            with self._changed:
                self._changed.notify_all()
        for wake in self._async_wakers:
            wake()
