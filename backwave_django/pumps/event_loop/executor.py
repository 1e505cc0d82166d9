"""Synchronous calls of async job functions, such as the ORM's, on threads that they share.

A call borrows a thread, with a database session, for as long as it takes. While a job function
awaits anything else, it has neither. So a thousand of them need a few threads and sessions.
"""

import asyncio
import os
import threading
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import Executor, Future
from functools import partial
from queue import SimpleQueue
from typing import Any, Final, Protocol

from asgiref.sync import SyncToAsync, ThreadSensitiveContext

from backwave_django.logs import SafeLogger
from backwave_django.pumps.event_loop.task_groups import is_in_job_task
from backwave_django.pumps.forks import exit_if_forked
from backwave_django.store.sql.connecting import warn_once_of_library_api_change

logger = SafeLogger("backwave.pump")

#: How long a thread without a call waits for the next one.
_IDLE_THREAD_TIMEOUT_SECONDS: Final = 1.0
#: Calls that wait longer than this cause a warning. Warnings have a minimum interval.
_SLOW_WAIT_SECONDS: Final = 1.0
_WARNING_INTERVAL_SECONDS: Final = 60.0


class _ThreadProvider(Protocol):
    """The methods of ``SyncCallThreads`` that tests replace, to stay on the test's thread."""

    def request_thread(self, sync_calls: SyncCallExecutor) -> None: ...
    def replace_stuck_thread(self, sync_calls: SyncCallExecutor) -> None: ...


class _MovableConnections(Protocol):
    """The methods of ``AsyncAttemptConnections`` that tests replace, to keep their connection."""

    def attach_to_thread(self) -> None: ...
    def note_error(self, error: BaseException) -> None: ...
    def try_detach_from_thread(self) -> bool: ...
    def end(self) -> None: ...


class SyncCallThreads:
    """The threads that a pump's async attempts share, started on demand up to ``maximum``.

    Safe to use from any thread.
    """

    def __init__(self, *, name: str, maximum: int) -> None:
        self._name = name
        self._max_threads = maximum
        self._condition = threading.Condition()
        self._waiting: deque[tuple[float, SyncCallExecutor]] = deque()
        self._threads = 0
        self._idle_count = 0
        self._started_count = 0
        self._warned_at = -_WARNING_INTERVAL_SECONDS

    def request_thread(self, sync_calls: SyncCallExecutor) -> None:
        """Queue an async attempt, so that a thread runs its next synchronous call."""
        with self._condition:
            self._waiting.append((time.perf_counter(), sync_calls))
            self._wake_or_start_thread()
            self._warn_if_waited_long(self._waiting[0][0])

    def replace_stuck_thread(self, sync_calls: SyncCallExecutor) -> None:
        """Replace the thread on which a call of ``sync_calls`` is stuck."""
        with self._condition:
            if sync_calls.has_thread and not sync_calls.is_replaced:
                sync_calls.is_replaced = True
                self._threads -= 1
                self._wake_or_start_thread()

    def _wake_or_start_thread(self) -> None:
        """Wake an idle thread for a waiting call, or start one if the limit allows."""
        if self._idle_count >= len(self._waiting):
            self._condition.notify()
        elif self._threads < self._max_threads:
            self._threads += 1
            self._started_count += 1
            name = f"{self._name}-async-{self._started_count}"
            try:
                threading.Thread(target=self._run_thread_loop, name=name, daemon=True).start()
            except RuntimeError:  # the next call tries again
                self._threads -= 1
                logger.warning("%s: could not start a thread", self._name, exc_info=True)

    def _run_thread_loop(self) -> None:
        """Serve waiting attempts in turn. One that has further calls goes to the back."""
        while (sync_calls := self._wait_for_next_executor()) is not None:
            sync_calls.run()
            with self._condition:
                sync_calls.has_thread = False
                if sync_calls.has_queued_calls():
                    self._waiting.append((time.perf_counter(), sync_calls))
                if sync_calls.is_replaced:
                    # This thread was stuck, and no longer counts towards the maximum, so it ends.
                    sync_calls.is_replaced = False
                    self._wake_or_start_thread()
                    return
            # An idle thread must not keep the attempt's objects alive.
            del sync_calls

    def _wait_for_next_executor(self) -> SyncCallExecutor | None:
        """Wait for an attempt with a call to run. Return ``None`` after an idle second."""
        with self._condition:
            self._idle_count += 1
            self._condition.wait_for(lambda: self._waiting, timeout=_IDLE_THREAD_TIMEOUT_SECONDS)
            self._idle_count -= 1
            if not self._waiting:
                self._threads -= 1
                return None
            queued_at, sync_calls = self._waiting.popleft()
            sync_calls.has_thread = True
            self._warn_if_waited_long(queued_at)
            return sync_calls

    def _warn_if_waited_long(self, queued_at: float) -> None:
        now = time.perf_counter()
        if (
            now - queued_at > _SLOW_WAIT_SECONDS
            and now - self._warned_at > _WARNING_INTERVAL_SECONDS
        ):
            self._warned_at = now
            logger.warning(
                "%s: a synchronous call of an async job has waited %.1f s for one of %d threads; "
                "raise ASYNC_THREADS, or use sync functions for jobs that rarely await",
                self._name,
                now - queued_at,
                self._max_threads,
            )


class SyncCallExecutor(Executor):
    """Runs the ``sync_to_async`` calls of one async attempt in order, on borrowed threads.

    The attempt keeps its thread while a transaction or a cursor is open.

    This is the queue between two sides. The event loop calls ``submit`` and ``end``, and the
    borrowed thread calls ``run`` and ``has_queued_calls``. The pump may replace that thread.
    """

    def __init__(self, threads: _ThreadProvider, connections: _MovableConnections) -> None:
        self._threads = threads
        self.connections = connections
        self._calls: SimpleQueue[tuple[Future[Any], Callable[[], Any]]] = SimpleQueue()
        self._pid = os.getpid()
        self._lock = threading.Lock()
        self._is_thread_requested = False
        self._has_attempt_ended = False
        #: Whether a thread is running this attempt's calls, and whether that thread is stuck and
        #: has been replaced. Only ``SyncCallThreads`` uses these two.
        self.has_thread = False
        self.is_replaced = False

    async def bind_to_current_task(self) -> None:
        """Route ``sync_to_async`` calls of the running task and its children to this executor.

        asgiref looks executors up by a context object, to which it keeps only a weak reference. The
        context variable keeps that object alive.
        """
        context = ThreadSensitiveContext()
        try:
            SyncToAsync.context_to_thread_executor[context] = self
            SyncToAsync.thread_sensitive_context.set(context)
        except AttributeError:
            # Only recent releases of asgiref have the ``executor`` argument. The context is never
            # exited, because it ends with the task.
            warn_once_of_library_api_change(
                "asgiref's SyncToAsync", "async jobs use ThreadSensitiveContext(executor)"
            )
            await ThreadSensitiveContext(executor=self).__aenter__()  # type: ignore[no-untyped-call]  # asgiref's

    def submit[**P, T](
        self, call: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs
    ) -> Future[T]:
        """Queue a call. Raises ``RuntimeError`` if a task of the job calls after the job has ended.

        A task that a library started may outlive the job, and may still make calls.
        """
        future: Future[T] = Future()
        with self._lock:
            if self._has_attempt_ended and is_in_job_task():
                raise RuntimeError("the job has finished and cannot make more calls")
            self._calls.put((future, partial(call, *args, **kwargs)))
            was_requested, self._is_thread_requested = self._is_thread_requested, True
        if not was_requested:
            self._threads.request_thread(self)
        return future

    def replace_stuck_thread(self) -> None:
        """Replace the thread on which this attempt's call is stuck."""
        self._threads.replace_stuck_thread(self)

    def run(self) -> None:
        """Run the next queued call here, and more while a transaction or cursor is open."""
        self.connections.attach_to_thread()
        while True:
            self._run_call_into_future(*self._calls.get())
            if self.connections.try_detach_from_thread():
                return

    def has_queued_calls(self) -> bool:
        """Return whether a call is queued.

        If none is, the next ``submit`` requests a thread.
        """
        with self._lock:
            self._is_thread_requested = not self._calls.empty()
            return self._is_thread_requested

    async def end(self) -> None:
        """Wait for the running call, and release the attempt's connections."""
        cleanup: Future[None] = Future()
        with self._lock:
            self._has_attempt_ended = True
            was_requested = self._is_thread_requested
            if was_requested:
                self._calls.put((cleanup, self.connections.end))
        if not was_requested:
            self.connections.end()
            return
        cleanup_done = asyncio.wrap_future(cleanup)
        while not cleanup_done.done():
            try:
                await asyncio.wait({cleanup_done})
            except asyncio.CancelledError:
                continue  # the outcome must not be reported before the call has ended

    def _run_call_into_future(self, future: Future[Any], call: Callable[[], Any]) -> None:
        if not future.set_running_or_notify_cancel():
            return
        try:
            try:
                result = call()
            finally:
                exit_if_forked(self._pid)
        except BaseException as error:  # every exception goes to the caller
            self.connections.note_error(error)
            future.set_exception(error)
            del future  # the exception refers to the future through this frame
        else:
            future.set_result(result)
