"""Formats an attempt's stacks like a traceback: without variables, and with a limited size."""

import linecache
import os
import re
import sysconfig
from collections.abc import Iterable
from functools import lru_cache
from itertools import dropwhile, pairwise
from typing import Final

import asgiref

from backwave_django.core.strings import make_storable
from backwave_django.jobs.runtime.libraries import is_library_file
from backwave_django.pumps.reporting.tracebacks import BACKWAVE_PATH_PREFIX
from backwave_django.pumps.stacks.frames import Stack

MAX_STACK_CHARS: Final = 12_000
_MAX_STACKS: Final = 6
_MAX_LINE_CHARS: Final = 300
#: The file in which an attempt begins. The frames further out have only started the worker.
_RUNNER_PATH: Final = BACKWAVE_PATH_PREFIX + os.sep.join(["pumps", "attempts", "runner.py"])  # noqa: PTH118 - spelled as in frames
#: The code that starts threads and tasks, and in which idle ones wait.
_PLUMBING_PATHS: Final = (
    asgiref.__path__[0] + os.sep,
    *(
        sysconfig.get_path("stdlib") + os.sep + name
        for name in ("asyncio", "concurrent", "queue.py", "selectors.py", "threading.py")
    ),
)
#: Sentry wraps every thread, and has idle ones of its own.
_SENTRY_DIRECTORY: Final = f"{os.sep}sentry_sdk{os.sep}"
_DUMPED_FRAME_PATTERN: Final = re.compile(r'File "(.*)", line (\d+) in (.*)')


def format_stacks(stacks: Iterable[tuple[str, Stack]]) -> str:
    """Return the frames of an attempt's threads and tasks, or ``""`` if none runs the job's code.

    Each stack but the first is shown under its heading, and equal ones only once.
    """
    headings: dict[Stack, str] = {}
    for heading, stack in stacks:
        own = _keep_frames_of_job(stack)
        # Skip a stack that only repeats the innermost frames of an earlier one.
        if own and not any(shown[-len(own) :] == own for shown in headings):
            headings[own] = f"{heading}\n" if headings else ""
    shown = list(headings)[:_MAX_STACKS]
    omitted = len(headings) - _MAX_STACKS
    text = "".join(
        headings[each] + _format_stack(each, MAX_STACK_CHARS // len(shown)) for each in shown
    )
    return f"{text}... {omitted:,} more stacks ...\n" if omitted > 0 else text


def parse_dump(dump: str) -> list[Stack]:
    """Return the stacks that ``faulthandler`` has written, that of the oldest thread first."""
    # The dump lists the newest thread and the innermost frame first, so both are reversed.
    return [
        tuple(
            (file, int(line), name)
            for file, line, name in _DUMPED_FRAME_PATTERN.findall(thread)[::-1]
        )
        for thread in dump.split("\n\n")[::-1]
    ]


@lru_cache(maxsize=256)
def _keep_frames_of_job(stack: Stack) -> Stack:
    """Return the frames from the job's own code inwards, without those of Backwave."""
    start = next((index for index, frame in enumerate(stack) if frame[0] == _RUNNER_PATH), 0)
    frames = (frame for frame in stack[start:] if not frame[0].startswith(BACKWAVE_PATH_PREFIX))
    return tuple(dropwhile(lambda frame: _is_plumbing(frame[0]), frames))


def _is_plumbing(file: str) -> bool:
    return file.startswith(_PLUMBING_PATHS) or _SENTRY_DIRECTORY in file


@lru_cache(maxsize=256)
def _format_stack(stack: Stack, max_chars: int) -> str:
    """Format the outermost frame, the project's last one, and as many innermost ones as fit."""
    inside_out = range(len(stack) - 1, 0, -1)
    last_of_project = next((each for each in inside_out if not is_library_file(stack[each][0])), 0)
    kept: dict[int, str] = {}
    # Take the frames in order of importance until the room is used up. ``fromkeys`` drops repeats.
    for index in dict.fromkeys((0, last_of_project, *inside_out)):
        frame = _format_frame(*stack[index])
        if (max_chars := max_chars - len(frame)) < 0:
            break
        kept[index] = frame
    text = ""
    # Print them in their real order, with a note for each gap.
    for previous, index in pairwise((-1, *sorted(kept))):
        if omitted := index - previous - 1:
            text += f"  ... {omitted:,} more frames ...\n"
        text += kept[index]
    return text


def _format_frame(file: str, line: int, function: str) -> str:
    location = f'  File "{file}", line {line}, in {function}\n'
    source = linecache.getline(file, line).strip()[:_MAX_LINE_CHARS]
    return make_storable(f"{location}    {source}\n" if source else location)
