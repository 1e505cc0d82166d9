"""The tasks of an attempt: the one that runs it, and those that its job function starts.

Many attempts share one event loop, and a task that a job leaves behind must end with its attempt. A
context variable says which attempt is running, and the loop's task factory, ``make_task``, adds
each new task to that attempt.

A *thread call* is a call in the loop's default executor, such as ``asyncio.to_thread``. Cancelling
its task does not stop it, so an attempt tracks these calls too, and can wait for them.
"""

import asyncio
import logging
import sys
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import AbstractContextManager, nullcontext
from contextvars import Context, ContextVar, copy_context
from typing import Any, Final

from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.leases import PumpInfo
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.runtime.libraries import get_top_level_package, is_library_file
from backwave_django.logs import SafeLogger
from backwave_django.pumps.reporting.attempt_log import job_log_fields

logger = SafeLogger("backwave.job")

#: How long to wait for the tasks that a job function has left behind.
_LEFTOVER_TASKS_WAIT_SECONDS: Final = 2.0


class AttemptTasks:
    """Tracks the unfinished asyncio tasks of one attempt.

    It belongs to the event loop, but any thread may call ``all`` and ``log``.
    """

    __slots__ = ("_pump", "_tasks", "around_call", "job", "thread_calls")

    def __init__(
        self,
        job: LeasedJob,
        *,
        pump: PumpInfo | None,
        around_call: Callable[[], AbstractContextManager[None]] = nullcontext,
    ) -> None:
        self.job = job
        #: Returns the context manager around a thread call, which lets the pump cancel its SQL.
        self.around_call = around_call
        self._pump = pump
        # The event loop itself refers to tasks only weakly.
        self._tasks: set[asyncio.Task[Any]] = set()
        #: The job's unfinished calls in the loop's default executor.
        self.thread_calls: set[Future[Any]] = set()

    def context(self) -> Context:
        """Return an empty ``Context`` whose new asyncio tasks belong to this attempt."""
        context = Context()
        context.run(_attempt_tasks.set, self)
        return context

    def add(self, task: asyncio.Task[Any]) -> None:
        """Track a task until it is done."""
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def all(self) -> set[asyncio.Task[Any]]:
        """Return the attempt's tasks. Some may just have ended."""
        return set(self._tasks)

    def log(self, level: int, message: str, *values: object) -> None:
        """Log a line about the job that begins with its ID and job name."""
        job = self.job
        fields = job_log_fields(self.job, pump=self._pump)
        template = f"job %s (%s) {message}"
        logger.log(level, template, job.job_id, job.wire_name, *values, extra=fields)

    async def end(self) -> None:
        """Cancel the attempt's asyncio tasks, except the caller.

        This waits up to 2 s for them to end.
        """
        leftovers = self._tasks - {asyncio.current_task()}
        if not leftovers:
            return
        for task in leftovers:
            task.cancel()
        _, still_running = await asyncio.wait(leftovers, timeout=_LEFTOVER_TASKS_WAIT_SECONDS)
        for task in still_running:
            self.log(
                logging.WARNING,
                "has finished, but a task that it started is still running: %r",
                task,
            )


_attempt_tasks: Final[ContextVar[AttemptTasks | None]] = ContextVar(
    "backwave_attempt_tasks", default=None
)


async def cancel_leftover_tasks() -> None:
    """Cancel the tasks that the running attempt's job function has left behind."""
    tasks_of_attempt = _attempt_tasks.get()
    if tasks_of_attempt is not None:
        await tasks_of_attempt.end()


def get_thread_call_block() -> AbstractContextManager[None]:
    """Return the context manager in which the running attempt's next thread call must run."""
    attempt = _attempt_tasks.get()
    return attempt.around_call() if attempt else nullcontext()


def track_thread_call(call: Future[Any]) -> None:
    """Track a call such as ``asyncio.to_thread``, which runs on if its task is cancelled."""
    attempt = _attempt_tasks.get()
    if attempt is not None:
        attempt.thread_calls.add(call)
        call.add_done_callback(attempt.thread_calls.discard)


async def wait_for_thread_calls() -> None:
    """Wait until the running attempt's tracked calls have ended."""
    attempt = _attempt_tasks.get()
    calls = tuple(attempt.thread_calls) if attempt else ()
    await asyncio.gather(*map(asyncio.wrap_future, calls), return_exceptions=True)


def get_attempt_tasks() -> set[asyncio.Task[Any]]:
    """Return the tasks of the running attempt: all tasks, if it has an event loop to itself."""
    tasks_of_attempt = _attempt_tasks.get()
    return asyncio.all_tasks() if tasks_of_attempt is None else tasks_of_attempt.all()


def is_in_job_task() -> bool:
    """Return whether the running task belongs to an attempt, and not to a library."""
    return _attempt_tasks.get() is not None


def make_task(
    loop: asyncio.AbstractEventLoop,
    coroutine: Any,
    /,
    *,
    context: Context | None = None,
    **options: Any,
) -> asyncio.Task[Any]:
    """Make a task that belongs to the attempt which starts it. For ``loop.set_task_factory``.

    A task with an empty context of its own belongs to no attempt, and may outlive the attempt. So
    may a task that a library starts, such as a pool's or a cache's, because other jobs may need it.
    """
    tasks_of_attempt = _attempt_tasks.get() if context is None else context.get(_attempt_tasks)
    if tasks_of_attempt is not None and _is_started_by_library(tasks_of_attempt.job):
        tasks_of_attempt = None
        if context is None:
            # The task would inherit our context, and so its own tasks would join the attempt.
            context = copy_context()
            context.run(_attempt_tasks.set, None)
    task = asyncio.Task(coroutine, loop=loop, context=context, **options)
    if tasks_of_attempt is not None:
        tasks_of_attempt.add(task)
    return task


def _is_started_by_library(job: LeasedJob) -> bool:
    """Return whether an installed library, not the job's package, is creating an asyncio task.

    asyncio does not tell a task factory who wants the task, so this looks at the call stack. That
    keeps the end of one attempt from cancelling a task that other jobs need, such as a pool's.
    """
    # Skip this function and ``make_task``, and then asyncio's own functions, such as ``gather``.
    frame = sys._getframe(2)  # noqa: SLF001 - documented
    package = get_top_level_package(frame.f_globals.get("__name__"))
    while package == "asyncio" and frame.f_back is not None:
        frame = frame.f_back
        package = get_top_level_package(frame.f_globals.get("__name__"))
    if not is_library_file(frame.f_code.co_filename):
        return False
    # Backwave is installed like any other library, and the job's own package may be too.
    own_package = get_top_level_package(__name__)
    job_type = registry.declared(job.wire_name)
    job_package = get_top_level_package(job_type.module) if job_type else None
    return package not in {own_package, job_package}
