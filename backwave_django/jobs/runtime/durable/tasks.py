"""Tells whether an attempt's asyncio tasks are working, or only waiting for each other.

The ``StepScheduler`` needs to know that. When an async job reaches a wait such as ``ctx.asnooze``,
its attempt should end only once no other task is working.

asyncio has no public way to tell, so this reads the private attributes in
``private_apis.TASK_STATE``. Without them, a waiting task looks like a working one, so callers
require them first. Only ``seconds_until_next_timeout`` has a fallback.
"""

import asyncio
import sys
from collections.abc import Collection, Iterator, Set
from types import FrameType
from typing import Any, Final

from django.apps import apps

from backwave_django.jobs.runtime.libraries import get_top_level_package, is_library_file

type Task = asyncio.Task[Any]

#: The modules of asyncio whose coroutines wait for other tasks, except for ``sleep``.
_TASK_COORDINATION_MODULES: Final = frozenset(
    {"asyncio.tasks", "asyncio.taskgroups", "asyncio.locks", "asyncio.queues"}
)


def get_awaited_future(task: Task) -> asyncio.Future[Any] | None:
    """Return the future that a task is suspended on.

    Returns ``None`` if the task is ready to run.
    """
    future: asyncio.Future[Any] | None = task._fut_waiter  # type: ignore[attr-defined]  # noqa: SLF001 - no public API
    return None if future is None or future.done() else future


def is_waiting_for_tasks(task: Task, tasks: Set[Task]) -> bool:
    """Return whether ``task`` is waiting only for other ``tasks``.

    The result is false if it is waiting for I/O or a timer. If the task awaits another task or
    ``asyncio.gather``, its future says which tasks those are. Any other future is a plain one, so
    the innermost coroutine decides: ``asyncio.wait``, a task group, a lock or a queue count as
    waiting for tasks, unless a third-party library has called them.
    """
    if (blocker := get_awaited_future(task)) is None:
        return False
    # The future of ``asyncio.gather`` has its tasks in ``_children``.
    awaited = (
        [blocker] if isinstance(blocker, asyncio.Task) else getattr(blocker, "_children", None)
    )
    if awaited is None:
        frames = _get_coroutine_frames(task)
        innermost = frames[-1] if frames else None
        if (
            innermost is None
            or _get_module_name(innermost) not in _TASK_COORDINATION_MODULES
            or innermost.f_code.co_name == "sleep"
        ):
            return False
        # Libraries use events and queues to wait for their sockets.
        callers = [frame for frame in frames if not _is_stdlib_frame(frame)]
        if callers and _is_third_party_frame(callers[-1]):
            return False
        # ``fs`` has the futures of ``asyncio.wait``. Locks and queues have none, and count as
        # waiting.
        awaited = innermost.f_locals.get("fs", ())
    return all(future in tasks or future.done() for future in awaited)


def is_awaiting_sync_call(task: Task) -> bool:
    """Return whether a task awaits ``sync_to_async``, whose call cannot be cancelled."""
    frames = _get_coroutine_frames(task)
    return bool(frames) and _get_module_name(frames[-1]) == "asgiref.sync"


def is_awaited(task: Task) -> bool:
    """Return whether anything awaits ``task``.

    Whatever awaits a task adds a callback to it. But ``add_done_callback(tasks.discard)`` is the
    usual idiom for a background task that nothing awaits, so that callback does not count.
    """
    callbacks = task._callbacks or ()  # noqa: SLF001 - no public API
    return any(getattr(callback, "__name__", "") != "discard" for callback, _context in callbacks)


def seconds_until_next_timeout(tasks: Collection[Task]) -> float | None:
    """Return the seconds until the next asyncio timeout around any of ``tasks``, or ``None``.

    The result is also ``None`` if the event loop does not show its timers, as with uvloop.
    """
    try:
        return min(_iter_timeout_seconds(tasks), default=None)
    except AttributeError:
        return None


def _iter_timeout_seconds(tasks: Collection[Task]) -> Iterator[float]:
    """Yield the seconds left for each ``asyncio.timeout`` or ``asyncio.wait`` of ``tasks``."""
    loop = asyncio.get_running_loop()
    blockers = {get_awaited_future(task) for task in tasks}
    for timer in loop._scheduled:  # type: ignore[attr-defined]  # noqa: SLF001 - no public API
        callback = timer._callback  # noqa: SLF001 - asyncio has no API
        arguments = timer._args  # noqa: SLF001 - asyncio has no API
        owner = getattr(callback, "__self__", None)
        if isinstance(owner, asyncio.Timeout):
            applies_to_tasks = getattr(owner, "_task", None) in tasks
        else:
            # ``asyncio.wait`` sets a timer with this callback.
            is_timeout = getattr(callback, "__name__", "") == "_release_waiter"
            applies_to_tasks = is_timeout and arguments[0] in blockers
        if applies_to_tasks:
            yield timer.when() - loop.time()


def _get_coroutine_frames(task: Task) -> list[FrameType]:
    """Return the frames of the coroutines that a task is suspended in, the innermost last."""
    frames: list[FrameType] = []
    coroutine: Any = task.get_coro()
    while (frame := getattr(coroutine, "cr_frame", None)) is not None:
        frames.append(frame)
        coroutine = coroutine.cr_await
    return frames


def _get_module_name(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__"))


def _is_stdlib_frame(frame: FrameType) -> bool:
    return get_top_level_package(_get_module_name(frame)) in sys.stdlib_module_names


def _is_third_party_frame(frame: FrameType) -> bool:
    """Return whether a frame is in an installed package that has none of the Django apps."""
    app_packages = (get_top_level_package(app.name) for app in apps.get_app_configs())
    return (
        is_library_file(frame.f_code.co_filename)
        and get_top_level_package(_get_module_name(frame)) not in app_packages
    )
