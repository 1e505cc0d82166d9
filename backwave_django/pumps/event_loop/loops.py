"""The event loop of a process, on its own thread, and the handling of jobs that block it."""

import asyncio
import logging
import selectors
import threading
import time
from collections.abc import Callable, Coroutine, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, Final

from msgspec import Struct

from backwave_django.jobs.runtime.libraries import is_library_file
from backwave_django.logs import SafeLogger
from backwave_django.pumps.event_loop.task_groups import (
    AttemptTasks,
    get_thread_call_block,
    make_task,
    track_thread_call,
)
from backwave_django.pumps.sessions.connections import close_connections
from backwave_django.pumps.stacks.frames import Stack, can_read_frames, read_thread

type _AttemptCoroutines = Sequence[tuple[AttemptTasks, Callable[[], Coroutine[Any, Any, None]]]]

logger = SafeLogger("backwave.pump")

#: How often the loop records that it is running, and when it counts as blocked.
_HEARTBEAT_INTERVAL_SECONDS: Final = 0.25
_BLOCKED_AFTER_SECONDS: Final = 1.0
#: For ``asyncio.to_thread`` and name lookups. Python's default is 4 more than there are cores.
_DEFAULT_EXECUTOR_THREADS: Final = 32
_CLOSE_TIMEOUT_SECONDS: Final = 2.0
#: The code that runs while no job is active.
_ASYNCIO_PATHS: Final = (str(Path(asyncio.__file__).parent), selectors.__file__)


class _LoopState(Struct):
    """What the thread of an event loop shares with other threads."""

    #: The loop's thread writes these two.
    attempts: set[AttemptTasks]
    heartbeat_at: float
    #: The thread that closes the loop writes this.
    is_closing: bool = False


class _LoopThread:
    """What the thread of an event loop does. No other thread calls its methods."""

    def __init__(self, loop: asyncio.AbstractEventLoop, state: _LoopState) -> None:
        self._loop = loop
        self._state = state

    def run_until_closed(self) -> None:
        self._loop.call_soon(self._record_loop_heartbeat)
        while not self._state.is_closing:
            try:
                self._loop.run_forever()
            except BaseException:  # SystemExit of a task that a job function has started
                logger.exception(
                    "a task of a job tried to stop the event loop, which keeps running"
                )
        tasks = asyncio.all_tasks(self._loop)
        for task in tasks:
            task.cancel()
        if tasks:
            self._loop.run_until_complete(asyncio.wait(tasks, timeout=_CLOSE_TIMEOUT_SECONDS / 2))
        self._loop.run_until_complete(self._loop.shutdown_asyncgens())
        self._loop.close()

    def create_attempt_tasks(
        self, attempts: _AttemptCoroutines, failed: Callable[[BaseException], object]
    ) -> None:
        try:
            for tasks_of_attempt, run in attempts:
                name = f"job {tasks_of_attempt.job.job_id} ({tasks_of_attempt.job.wire_name})"
                context = tasks_of_attempt.context()
                task = self._loop.create_task(run(), name=name, context=context)
                self._state.attempts.add(tasks_of_attempt)
                task.add_done_callback(
                    partial(self._on_attempt_task_done, tasks_of_attempt, failed)
                )
        except Exception as error:
            failed(error)

    def _on_attempt_task_done(
        self,
        tasks_of_attempt: AttemptTasks,
        failed: Callable[[BaseException], object],
        task: asyncio.Task[None],
    ) -> None:
        self._state.attempts.discard(tasks_of_attempt)
        error = asyncio.CancelledError() if task.cancelled() else task.exception()
        if error is not None and not self._state.is_closing:
            failed(error)

    def _record_loop_heartbeat(self) -> None:
        self._state.heartbeat_at = time.perf_counter()
        self._loop.call_later(_HEARTBEAT_INTERVAL_SECONDS, self._record_loop_heartbeat)


class EventLoop:
    """The handle that pumps and their node have on an event loop, which runs on a daemon thread."""

    def __init__(self, name: str) -> None:
        self._loop = asyncio.new_event_loop()
        self._loop.set_task_factory(make_task)
        self._loop.set_default_executor(
            _ConnectionClosingExecutor(_DEFAULT_EXECUTOR_THREADS, thread_name_prefix=f"{name}-call")
        )
        self._warned_at = time.perf_counter()
        self._state = _LoopState(attempts=set(), heartbeat_at=self._warned_at)
        self._loop_thread = _LoopThread(self._loop, self._state)
        self._thread = threading.Thread(
            target=self._loop_thread.run_until_closed, name=name, daemon=True
        )
        self._thread.start()

    def begin(
        self,
        attempts: _AttemptCoroutines,
        *,
        failed: Callable[[BaseException], object] | None = None,
    ) -> None:
        """Start each attempt as a task on the event loop. Safe to call from any thread.

        ``failed`` gets the error if a task cannot start, raises, or is cancelled before it starts.
        """
        self._loop.call_soon_threadsafe(
            self._loop_thread.create_attempt_tasks, attempts, failed or _raise
        )

    @property
    def blocked_for(self) -> float:
        """How many seconds the loop has been blocked, or 0 if it is running."""
        overdue_seconds = (
            time.perf_counter() - self._state.heartbeat_at - _HEARTBEAT_INTERVAL_SECONDS
        )
        return overdue_seconds if overdue_seconds > _BLOCKED_AFTER_SECONDS else 0.0

    def warn_if_blocked(self) -> None:
        """Log which job blocks the loop and at which line, once for each blockage."""
        seconds = self.blocked_for
        heartbeat_at = self._state.heartbeat_at
        # ``_warned_at`` is the loop's last heartbeat before the blockage that we have last logged.
        if not seconds or heartbeat_at == self._warned_at:
            return
        task = asyncio.current_task(self._loop)
        if can_read_frames():
            location = _describe_blocking_frame(read_thread(self._thread.ident))
        else:
            location = "its line is unknown without the GIL" if task else ""
        if not location:
            return  # the loop is idle: the whole process was suspended
        self._warned_at = heartbeat_at
        for tasks_of_attempt in tuple(self._state.attempts):
            if task in tasks_of_attempt.all():
                message = "has blocked the event loop for %.1f s: %s"
                tasks_of_attempt.log(logging.WARNING, message, seconds, location)
                return
        logger.warning("a callback has blocked the event loop for %.1f s: %s", seconds, location)

    def close(self) -> None:
        """Stop the loop and cancel its tasks. A blocked loop ends only with the process."""
        self._state.is_closing = True
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join(_CLOSE_TIMEOUT_SECONDS)


class EventLoops:
    """The event loop of this process, which starts with the first async job.

    There are two if a job blocks the first one permanently. Safe to use from any thread.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._loops: list[EventLoop] = []

    def current(self) -> EventLoop:
        """Return the loop for new attempts."""
        with self._lock:
            if not self._loops:
                self._loops.append(EventLoop("backwave-loop-1"))
            return self._loops[-1]

    def replace_blocked(self) -> None:
        """Start another loop for new attempts if the current one is blocked.

        Raises ``RuntimeError`` if an older one is blocked as well.
        """
        with self._lock:
            if not self._loops or not self._loops[-1].blocked_for:
                return
            if any(loop.blocked_for for loop in self._loops[:-1]):
                raise RuntimeError(
                    "jobs block two event loops, so no async job can run: see the warnings about "
                    "blocked event loops"
                )
            self._loops.append(EventLoop(f"backwave-loop-{len(self._loops) + 1}"))
        logger.error("the event loop is blocked; new async jobs run on another one")

    def warn_if_blocked(self) -> None:
        """Log which jobs block a loop.

        Call it every second, from a thread that runs no job.
        """
        for loop in tuple(self._loops):
            loop.warn_if_blocked()

    def close(self) -> None:
        """Close all event loops.

        Call it only when no running attempt's result is still needed.
        """
        for loop in self._loops:
            loop.close()


class _ConnectionClosingExecutor(ThreadPoolExecutor):
    """Threads for calls such as ``asyncio.to_thread``. They keep no database connections."""

    def submit[**P, T](
        self, call: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs
    ) -> Future[T]:
        """Run ``call`` on a thread, and then close that thread's database connections."""
        block = get_thread_call_block()

        def call_and_close() -> T:
            try:
                with block:
                    return call(*args, **kwargs)
            finally:
                close_connections()

        future = super().submit(call_and_close)
        track_thread_call(future)
        return future


def _raise(error: BaseException) -> None:
    """Raise ``error``, so that the event loop logs it."""
    raise error


def _describe_blocking_frame(stack: Stack) -> str:
    """Name the innermost frame of the project's code, or else of a library, or return ``""``."""
    # A frame is a tuple that begins with its file. The running task's frames come after the last
    # one of this file, which runs the loop.
    loop_index = max((i for i, frame in enumerate(stack) if frame[0] == __file__), default=-1)
    task_frames = [f for f in stack[loop_index + 1 :] if not f[0].startswith(_ASYNCIO_PATHS)]
    frames = [frame for frame in task_frames if not is_library_file(frame[0])] or task_frames
    return 'File "{}", line {}, in {}'.format(*frames[-1]) if frames else ""
