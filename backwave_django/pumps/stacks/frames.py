"""Reads where other threads and their asyncio tasks are.

Tasks that a library has started, such as those of an anyio task group, are not found.
"""

import asyncio
import gc
import sys
import threading
from types import AsyncGeneratorType, CoroutineType, FrameType, GeneratorType
from typing import Any, Final

from asgiref.sync import AsyncToSync

#: The file, line and function of each frame, outermost first.
type Stack = tuple[tuple[str, int, str], ...]

#: The attributes with the frame of an awaitable, and with what it awaits.
_ATTRIBUTES_BY_TYPE: Final[dict[type, tuple[str, str]]] = {
    CoroutineType: ("cr_frame", "cr_await"),
    GeneratorType: ("gi_frame", "gi_yieldfrom"),
    AsyncGeneratorType: ("ag_frame", "ag_await"),
}
#: Tasks can await each other in a circle.
_MAX_AWAITS: Final = 1_000


def can_read_frames() -> bool:
    """Return whether it is safe to read other threads' frames. Without the GIL, that can crash."""
    return sys._is_gil_enabled()  # noqa: SLF001 - documented


def read_thread(thread_id: int | None) -> Stack:
    """Return the stack of a thread, which is empty if there is no such thread."""
    return _locate(_list_frames(thread_id))


def find_event_loop(thread_id: int | None) -> asyncio.AbstractEventLoop | None:
    """Return the event loop of the ``asyncio.run()`` or ``async_to_sync()`` that a thread is in."""
    for frame in _list_frames(thread_id):
        if frame.f_code is asyncio.BaseEventLoop.run_forever.__code__:
            return frame.f_locals.get("self")
        if frame.f_code.co_qualname == "CurrentThreadExecutor.run_until_future":
            for loop, executor in AsyncToSync.loop_thread_executors.copy().items():
                if executor is frame.f_locals.get("self"):
                    return loop
    return None


def read_task(task: asyncio.Task[Any]) -> Stack:
    """Return the stack of a task: what it awaits, or what it calls if it is running."""
    frames: list[FrameType] = []
    awaited: Any = task.get_coro()
    for _ in range(_MAX_AWAITS):
        if awaited is None:
            break
        if (attributes := _ATTRIBUTES_BY_TYPE.get(type(awaited))) is None:
            awaited = _unwrap(awaited)
        elif getattr(awaited, "cr_running", False):
            frames += _list_frames_from(awaited.cr_frame)
            break
        else:
            frame_attribute, awaited_attribute = attributes
            if frame := getattr(awaited, frame_attribute):
                frames.append(frame)
            awaited = getattr(awaited, awaited_attribute)
    return _locate(frames)


def _unwrap(awaited: object) -> object:
    """Return the coroutine or generator behind an iterator, which has no attribute for it."""
    for inner in gc.get_referents(awaited):
        if type(inner) is asyncio.Task:
            return inner.get_coro()
        if type(inner) in _ATTRIBUTES_BY_TYPE:
            return inner
    return None


def _list_frames_from(outermost: FrameType | None) -> list[FrameType]:
    """Return a running frame with those that it has called, on whichever thread."""
    for thread in threading.enumerate():
        if outermost in (frames := _list_frames(thread.ident)):
            return frames[frames.index(outermost) :]
    return []


def _list_frames(thread_id: int | None) -> list[FrameType]:
    if thread_id is None or thread_id == threading.get_ident():
        return []
    frames = []
    frame = sys._current_frames().get(thread_id)  # noqa: SLF001 - documented
    while frame is not None:
        frames.append(frame)
        frame = frame.f_back
    return frames[::-1]


def _locate(frames: list[FrameType]) -> Stack:
    return tuple(
        (each.f_code.co_filename, each.f_lineno or 0, each.f_code.co_name) for each in frames
    )
