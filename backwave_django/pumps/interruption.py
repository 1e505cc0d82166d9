"""Ending a job function from outside, and nothing around it.

An async job function is cancelled where it waits, whatever the reason. A plain one has
``JobTimedOut`` raised in it after its timeout, if it is declared with ``timeout_mode="raise"``.

CPython raises an exception in another thread by noting it there; the thread comes across it some
instructions later, wherever it is by then. So there are three ways to miss: the body ends before
the note is written, or before it is read, or it never began. What is missed would hit the scope's
clean-up, the worker, or the next attempt on that thread.

There is one token per attempt, and taking it out of a list is one step for the interpreter. The
body's thread puts it down when the body begins, and takes it back when it ends. Who wants to
interrupt takes it first:

- the pump gets it: it writes the note, once, and rings. The body's thread, when it finds the token
  gone at the end, waits for the ring, and then runs over a few instructions at which the
  interpreter looks for notes. So a note that is still unread is read there, inside of ``run``;
- the body's thread gets it: no note will ever be written;
- the pump finds none, because the body has not begun: ``timed_out`` was set before the pump
  looked, and is looked at after the token was put down, so one of the two sees the other.

No lock is held by a body's thread meanwhile: an exception may come at any instruction, also at the
one after a lock was taken. Since a note is written once at most, ``run`` may be left at any
instruction by that exception, and then nothing is to come any more.
"""

from __future__ import annotations

import asyncio
import ctypes
import threading
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final, NoReturn, TypeVar

from backwave_django.core.commands import CancelReason
from backwave_django.core.errors import JobTimedOut
from backwave_django.core.signals import Cancelled
from backwave_django.pumps.exception_groups import signal_of

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from backwave_django.jobs.signals import Signals

T = TypeVar("T")

#: Notes are looked for at each backward jump. One would do.
_JUMPS: Final = 20


class Interruption:
    """The guard around one body. The pump's thread strikes it."""

    def __init__(self, signals: Signals) -> None:
        self._signals = signals
        self._token: list[Callable[[], None]] = []
        self._task: asyncio.Task[object] | None = None
        self._cancels = 0

    def run(self, call: Callable[[], T]) -> T:
        """Return what ``call`` returns. Raises ``JobTimedOut`` in it when its time is over."""
        bell = threading.Lock()
        bell.acquire()
        self._signals.interrupt = self._strike
        self._token.append(partial(_raise_in, threading.get_ident(), bell))
        try:
            if self._signals.timed_out:
                raise JobTimedOut
            return call()
        finally:
            if not self._taken_back():
                bell.acquire()
                for _ in range(_JUMPS):
                    continue

    async def arun(self, call: Callable[[], Awaitable[T]]) -> T:
        """Return what awaiting the answer of ``call`` gives. Its task is cancelled to stop it.

        The loop's own thread does that, so the task stands still meanwhile: it is in the body as
        long as ``_task`` is there.
        """
        task = self._task = asyncio.current_task()
        assert task is not None, "a coroutine runs in a task"
        loop = asyncio.get_running_loop()
        self._signals.interrupt = lambda _reason: _call_in(loop, self._cancel)
        try:
            if self._signals.cancel_reason is not None or self._signals.timed_out:
                self._stop()
            try:
                return await call()
            except BaseException:
                await self._signals.finish_shielded()
                raise
        except asyncio.CancelledError as error:
            if self._cancels:
                self._stop(error)
            raise
        except BaseExceptionGroup as group:
            signal = signal_of(group)
            if signal is None:
                raise
            raise signal from signal.__cause__
        finally:
            self._task = None
            for _ in range(self._cancels):
                task.uncancel()

    def _stop(self, error: BaseException | None = None) -> NoReturn:
        if self._signals.timed_out:
            raise JobTimedOut from error
        raise Cancelled(f"stop requested: {self._signals.cancel_reason}") from error

    def _strike(self, reason: CancelReason) -> None:
        """Called by the pump's thread. Only a timeout ends a plain body."""
        if reason is CancelReason.TIMEOUT:
            with suppress(IndexError):
                self._token.pop()()

    def _taken_back(self) -> bool:
        try:
            self._token.pop()
        except IndexError:
            return False
        return True

    def _cancel(self) -> None:
        if self._task is not None:
            self._cancels += 1
            self._task.cancel()


def _raise_in(thread: int, bell: threading.Lock) -> None:
    try:
        ctypes.pythonapi.PyThreadState_SetAsyncExc(
            ctypes.c_ulong(thread), ctypes.py_object(JobTimedOut)
        )
    finally:
        bell.release()


def _call_in(loop: asyncio.AbstractEventLoop, callback: Callable[[], None]) -> None:
    with suppress(RuntimeError):  # the loop is closed: its body has ended
        loop.call_soon_threadsafe(callback)
