"""Interrupts a job function from outside, without affecting the code around it.

An async job function is cancelled at its ``await``, whatever the reason. A sync one gets
``JobTimedOut`` raised in it after its timeout, if it is declared with ``timeout_mode="raise"``.

CPython raises an exception in another thread by marking it as pending. The thread raises it some
instructions later, wherever it is by then. So the exception can miss in three ways: the job
function ends before the exception is set, ends before it is raised, or never began. An exception
that misses would hit the scope's cleanup, the worker, or the next attempt on that thread.

Each attempt has one token in a list, and popping it is atomic in the interpreter. The worker thread
adds the token when the job function begins, and pops it when the function ends. The pump must pop
the token before it interrupts. There are three cases:

- The pump gets the token. It sets the exception, once, and releases a lock. When the worker finds
  the token missing at the end, it waits for that lock. It then runs a few instructions at which the
  interpreter checks for pending exceptions, so a pending one is raised inside ``run``.
- The worker gets the token. No exception is ever set.
- The pump finds no token, because the job function has not begun. ``timed_out`` is set
  before the pump checks, and read after the token is added, so one thread sees the other's write.

The worker holds no lock meanwhile, because the exception may come at any instruction, even right
after a lock is acquired. The exception is set at most once. So it may leave ``run`` at any
instruction, and no other follows.
"""

import asyncio
import ctypes
import signal
import threading
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final, NoReturn

from backwave_django.core.driver.commands import CancelReason
from backwave_django.core.errors import JobTimedOut
from backwave_django.core.signals import Cancelled
from backwave_django.jobs.runtime.cancellation import AttemptSignals
from backwave_django.pumps.attempts.leaked_locks import release_leaked_locks
from backwave_django.pumps.clock import Clock, SystemClock
from backwave_django.pumps.event_loop.task_groups import get_attempt_tasks
from backwave_django.pumps.exception_groups import find_control_exception

#: The interpreter checks for pending exceptions at each backward jump. One would be enough.
_PENDING_EXCEPTION_CHECKS: Final = 20
#: The main thread, once it has called ``interrupt_system_calls``.
_threads_woken_by_signal: Final[set[int]] = set()


class InterruptGuard:
    """Wraps the call of one job function, so that the pump's thread can interrupt it."""

    def __init__(
        self,
        signals: AttemptSignals,
        error: type[BaseException] = JobTimedOut,
        *,
        clock: Clock | None = None,
    ) -> None:
        self._signals = signals
        self._clock = clock or SystemClock()
        #: The exception that an interruption raises.
        self.error = error
        self._interrupt_token: list[Callable[[], None]] = []
        self._task: asyncio.Task[object] | None = None
        self._cancel_count = 0

    def run[T](self, call: Callable[[], T]) -> T:
        """Return ``call()``. An interruption raises ``self.error`` inside the call."""
        exception_set = threading.Lock()
        exception_set.acquire()
        self._signals.interrupt = self._interrupt_thread
        self._interrupt_token.append(
            partial(self._raise_in_thread, threading.get_ident(), exception_set)
        )
        try:
            if self._signals.timed_out:
                raise self.error
            return call()
        finally:
            # If the pump has the token, wait until it has set the exception. The empty loop then
            # makes the interpreter raise that exception here.
            if not self._try_reclaim_interrupt_token():
                exception_set.acquire()
                for _ in range(_PENDING_EXCEPTION_CHECKS):
                    continue
                release_leaked_locks()

    async def arun[T](self, call: Callable[[], Awaitable[T]]) -> T:
        """Await ``call()`` and return its result. A stop request or a timeout cancels the task.

        The event loop's own thread cancels the task, so the task is suspended at that moment.
        ``_task`` is set only while the task is inside the job function.
        """
        task = self._task = asyncio.current_task()
        assert task is not None, "a coroutine runs in a task"
        loop = asyncio.get_running_loop()
        self._signals.interrupt = lambda _reason: _schedule_on_loop(loop, self._cancel_task)
        try:
            if self._signals.cancel_reason is not None or self._signals.timed_out:
                self._raise_timeout_or_cancelled()
            self._signals.task = task
            self._signals.tasks = get_attempt_tasks
            try:
                return await call()
            except BaseException:
                self._signals.task = None
                await self._signals.wait_for_shielded_calls()
                raise
        except asyncio.CancelledError as error:
            if self._cancel_count:
                self._raise_timeout_or_cancelled(error)
            raise
        except BaseExceptionGroup as group:
            control_exception = find_control_exception(group, now=self._clock.now())
            if control_exception is None:
                raise
            raise control_exception from control_exception.__cause__
        finally:
            self._task = self._signals.task = None
            for _ in range(self._cancel_count):
                task.uncancel()

    def _raise_timeout_or_cancelled(self, error: BaseException | None = None) -> NoReturn:
        if self._signals.timed_out:
            raise JobTimedOut from error
        raise Cancelled(f"stop requested: {self._signals.cancel_reason}") from error

    def _interrupt_thread(self, reason: CancelReason) -> None:
        """Interrupt a sync job function, but only for a timeout. Runs on the pump's thread."""
        if reason is CancelReason.TIMEOUT:
            with suppress(IndexError):
                # The token is the function that sets the exception.
                self._interrupt_token.pop()()

    def _raise_in_thread(self, thread_id: int, exception_set: threading.Lock) -> None:
        try:
            error = ctypes.py_object(self.error)
            ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread_id), error)
            if thread_id in _threads_woken_by_signal:
                signal.pthread_kill(thread_id, signal.SIGURG)
        finally:
            exception_set.release()

    def _try_reclaim_interrupt_token(self) -> bool:
        try:
            self._interrupt_token.pop()
        except IndexError:
            return False
        return True

    def _cancel_task(self) -> None:
        if self._task is not None:
            self._cancel_count += 1
            self._task.cancel()


def interrupt_system_calls() -> None:
    """Let an ``InterruptGuard`` stop a job that blocks the main thread, as in a sleep or a read.

    This covers timeouts, and also Celery's ``revoke(terminate=True)``. Call it on the main thread.
    A signal then wakes that thread, which raises the interruption's exception in the job.
    """
    signal.signal(signal.SIGURG, lambda *_: None)
    _threads_woken_by_signal.add(threading.get_ident())


def _schedule_on_loop(loop: asyncio.AbstractEventLoop, callback: Callable[[], None]) -> None:
    with suppress(RuntimeError):  # the loop is closed: its job function has ended
        loop.call_soon_threadsafe(callback)
