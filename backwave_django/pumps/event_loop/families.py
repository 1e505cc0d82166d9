"""The tasks of an attempt: the one that runs it, and those that its job function starts."""

from __future__ import annotations

import asyncio
import logging
import sys
import sysconfig
from contextvars import Context, ContextVar, copy_context
from typing import TYPE_CHECKING, Any, Final

from backwave_django.jobs.registry import registry
from backwave_django.logs import SafeLogger
from backwave_django.pumps.activity import fields_of

if TYPE_CHECKING:
    from collections.abc import Mapping

    from backwave_django.core.jobs import LeasedJob
    from backwave_django.core.leases import PumpInfo

logger = SafeLogger("backwave.job")

#: How long tasks may take to end that a job function has left behind.
_STRAY_SECONDS: Final = 2.0
#: Where code is that nobody wrote for a job.
LIBRARY_PATHS: Final = tuple(sysconfig.get_paths()[key] for key in ("stdlib", "purelib", "platlib"))


class Family:
    """All tasks of one attempt, until they are done."""

    __slots__ = ("_pump", "_tasks", "job")

    def __init__(self, job: LeasedJob, *, pump: PumpInfo | None) -> None:
        self.job = job
        self._pump = pump
        # The event loop itself refers to tasks only weakly.
        self._tasks: set[asyncio.Task[Any]] = set()

    def context(self) -> Context:
        """Return a new context, empty but for this: tasks that are made in it belong here."""
        context = Context()
        context.run(_family.set, self)
        return context

    def add(self, task: asyncio.Task[Any]) -> None:
        """Take in a task until it is done."""
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def __contains__(self, task: object) -> bool:
        return task in self._tasks

    def log(self, level: int, what: str, *values: object) -> None:
        """Log a line about the job that begins with its ID and wire name."""
        job = self.job
        text = f"job %s (%s) {what}"
        logger.log(level, text, job.job_id, job.wire_name, *values, extra=self.fields())

    def fields(self) -> Mapping[str, object]:
        """Return the fields for structured logging of a line about the job."""
        return fields_of(self.job, pump=self._pump)

    async def end(self) -> None:
        """Cancel all tasks but the calling one, and wait for them a moment."""
        strays = self._tasks - {asyncio.current_task()}
        if not strays:
            return
        for task in strays:
            task.cancel()
        _, left = await asyncio.wait(strays, timeout=_STRAY_SECONDS)
        for task in left:
            self.log(
                logging.WARNING, "has ended, but a task that it started is still running: %r", task
            )


_family: Final[ContextVar[Family | None]] = ContextVar("backwave_family", default=None)


async def end_strays() -> None:
    """End what the job function of the running attempt has started and left behind."""
    family = _family.get()
    if family is not None:
        await family.end()


def is_in_job_task() -> bool:
    """Tell whether the running task belongs to an attempt, and not to a library."""
    return _family.get() is not None


def make_task(
    loop: asyncio.AbstractEventLoop,
    coroutine: Any,
    /,
    *,
    context: Context | None = None,
    **options: Any,
) -> asyncio.Task[Any]:
    """Make a task that belongs to the attempt which starts it. For ``loop.set_task_factory``.

    A task with an empty context of its own belongs to nobody, and may outlive the attempt. So may a
    task that a library starts, such as a pool's or a cache's, because other jobs may need it.
    """
    family = _family.get() if context is None else context.get(_family)
    if family is not None and _is_started_by_library(family.job):
        family = None
        if context is None:
            context = copy_context()
            context.run(_family.set, None)
    task = asyncio.Task(coroutine, loop=loop, context=context, **options)
    if family is not None:
        family.add(task)
    return task


def _is_started_by_library(job: LeasedJob) -> bool:
    """Tell whether the code that called asyncio is installed, and not in the job's own package."""
    frame = sys._getframe(2)  # noqa: SLF001 - documented
    while frame.f_back is not None and _package_of(frame.f_globals.get("__name__")) == "asyncio":
        frame = frame.f_back
    if not frame.f_code.co_filename.startswith(LIBRARY_PATHS):
        return False
    job_type = registry.declared(job.wire_name)
    own = (_package_of(__name__), job_type and _package_of(job_type.module))
    return _package_of(frame.f_globals.get("__name__")) not in own


def _package_of(module: object) -> str:
    return str(module).partition(".")[0]
