"""Tells whether an attempt's asyncio tasks are working, or only waiting for each other.

asyncio has no public way to tell, so this reads the private attributes in
``private_apis.TASK_STATE``. Without them, a waiting task looks like a working one, so callers
require them first. Only ``next_timeout`` has a fallback.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Collection, Iterator, Set
from types import FrameType
from typing import Any, Final, TypeAlias

from django.apps import apps

from backwave_django.jobs.runtime.libraries import is_library_file, package_of

Task: TypeAlias = "asyncio.Task[Any]"

#: The modules of asyncio whose coroutines wait for other tasks, except for ``sleep``.
_BETWEEN_TASKS: Final = frozenset(
    {"asyncio.tasks", "asyncio.taskgroups", "asyncio.locks", "asyncio.queues"}
)


def blocker_of(task: Task) -> asyncio.Future[Any] | None:
    """Return the future that a task is suspended on, or ``None`` if the task is ready to run."""
    future: asyncio.Future[Any] | None = task._fut_waiter  # type: ignore[attr-defined]  # noqa: SLF001 - no public API
    return None if future is None or future.done() else future


def waits_for_tasks(task: Task, tasks: Set[Task]) -> bool:
    """Return whether ``task`` is waiting only for other ``tasks``, and not for I/O or time."""
    if (blocker := blocker_of(task)) is None:
        return False
    awaited = (
        [blocker] if isinstance(blocker, asyncio.Task) else getattr(blocker, "_children", None)
    )
    if awaited is None:
        frames = _frames_of(task)
        inner = frames[-1] if frames else None
        if inner is None or _module(inner) not in _BETWEEN_TASKS or inner.f_code.co_name == "sleep":
            return False
        # Libraries use events and queues to wait for their sockets.
        callers = [frame for frame in frames if not _is_standard_library(frame)]
        if callers and _is_library(callers[-1]):
            return False
        awaited = inner.f_locals.get("fs", ())
    return all(each in tasks or each.done() for each in awaited)


def is_on_thread(task: Task) -> bool:
    """Return whether a task awaits ``sync_to_async``, whose call cannot be cancelled."""
    return any(_module(frame) == "asgiref.sync" for frame in _frames_of(task)[-1:])


def is_awaited(task: Task) -> bool:
    """Return whether anything awaits ``task``, other than a callback that drops it from a set."""
    callbacks = task._callbacks or ()  # noqa: SLF001 - no public API
    return any(getattr(callback, "__name__", "") != "discard" for callback, _context in callbacks)


def next_timeout(tasks: Collection[Task]) -> float | None:
    """Return the seconds until the next asyncio timeout around any of ``tasks``, or ``None``.

    The result is also ``None`` if the event loop does not show its timers, as with uvloop.
    """
    try:
        return min(_timeouts(tasks), default=None)
    except AttributeError:
        return None


def _timeouts(tasks: Collection[Task]) -> Iterator[float]:
    loop, blockers = asyncio.get_running_loop(), {blocker_of(task) for task in tasks}
    for timer in loop._scheduled:  # type: ignore[attr-defined]  # noqa: SLF001 - no public API
        callback, arguments = timer._callback, timer._args  # noqa: SLF001 - asyncio has no API
        owner = getattr(callback, "__self__", None)
        if isinstance(owner, asyncio.Timeout):
            is_ours = getattr(owner, "_task", None) in tasks
        else:
            is_timeout = getattr(callback, "__name__", "") == "_release_waiter"
            is_ours = is_timeout and arguments[0] in blockers
        if is_ours:
            yield timer.when() - loop.time()


def _frames_of(task: Task) -> list[FrameType]:
    frames: list[FrameType] = []
    coroutine: Any = task.get_coro()
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        frames.append(frame)
        coroutine = coroutine.cr_await
    return frames


def _module(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))


def _is_standard_library(frame: FrameType) -> bool:
    return package_of(_module(frame)) in sys.stdlib_module_names


def _is_library(frame: FrameType) -> bool:
    own = (package_of(app.name) for app in apps.get_app_configs())
    return is_library_file(frame.f_code.co_filename) and package_of(_module(frame)) not in own
