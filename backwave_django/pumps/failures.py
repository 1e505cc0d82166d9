"""Failure detail: what is kept of an exception for the person who looks for its cause.

Whatever the exception is made of, something readable comes out: nothing in here raises.
"""

from __future__ import annotations

import traceback
from functools import lru_cache
from hashlib import blake2b
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from backwave_django.core.bounds import (
    MAX_ERROR_CLASS_CHARS,
    MAX_MESSAGE_CHARS,
    MAX_TRACEBACK_CHARS,
)
from backwave_django.core.outcomes import Failure
from backwave_django.core.texts import cleaned, is_storable

if TYPE_CHECKING:
    from types import TracebackType

#: Frames of ours say how a body came to be called, which is never why it failed.
_OWN: Final = f"{Path(__file__).resolve().parent.parent}/"
#: What a fingerprint looks at: enough to tell call paths apart, few enough to group well.
_FINGERPRINT_FRAMES: Final = 5
_LONGEST_CHAIN: Final = 20
#: Nobody reads the middle of a deep recursion, and formatting it takes a while.
_MOST_FRAMES: Final = 200
_MOST_STACKS: Final = 256
#: Nobody raises it.
_CRASHED: Final = "backwave_django.JobCrashed"
_UNREADABLE: Final = Failure(
    "unknown", "<an exception that cannot be shown>", "the traceback cannot be shown\n", "unknown"
)


def describe(error: BaseException) -> Failure:
    """Return the detail of ``error``, cut to its bounds and clean enough for any database."""
    try:
        name = class_name(type(error))
        return Failure(
            error_class=cleaned(name)[:MAX_ERROR_CLASS_CHARS],
            message=_fitting(_text(error), most=MAX_MESSAGE_CHARS),
            traceback=_fitting(_traceback(error), most=MAX_TRACEBACK_CHARS),
            fingerprint=_fingerprint(name, _app_frames(error)),
        )
    except BaseException:  # the class itself raises when it is asked for its name
        return _UNREADABLE


def crash(how: str, where: str) -> Failure:
    """Return the detail of an attempt that killed its process; ``where`` is what it left behind."""
    traceback = _fitting(where, most=MAX_TRACEBACK_CHARS)
    return Failure(_CRASHED, how, traceback, _fingerprint(_CRASHED, [how]))


def is_printable(error: BaseException) -> bool:
    """Tell whether what ``error`` and its causes say can be written to any UTF-8 stream."""
    current: BaseException | None = error
    try:
        for _ in range(_LONGEST_CHAIN):
            if current is None:
                break
            text = _text(current)
            if not is_storable(text):
                return False
            bool(current)  # logging asks for it, and an exception may have its own answer
            isinstance(current, BaseExceptionGroup)  # the same for its ``__class__``
            cause = current.__cause__
            current = current.__context__ if cause is None else cause
    except BaseException:  # its attributes are the author's code
        return False
    return True


def class_name(kind: type[BaseException]) -> str:
    """Return where an exception's class lives, the way an ``import`` would spell it."""
    module = getattr(kind, "__module__", None)
    name = str(getattr(kind, "__qualname__", kind.__name__))
    return name if module in {None, "builtins"} else f"{module}.{name}"


def cut(text: str, *, most: int) -> str:
    """Return ``text`` within ``most`` characters, both of its ends kept."""
    return text if len(text) <= most else _joined(text, text, missing=len(text) - most, most=most)


def _joined(begin: str, end: str, *, missing: int, most: int) -> str:
    """Return as much of both ends as fits beside a line that says how much is ``missing``."""
    notice = f"\n... {missing:,} characters cut ...\n"
    head = (most - len(notice)) * 2 // 3
    tail = most - len(notice) - head
    return f"{begin[:head]}{notice}{end[-tail:]}"


def _fitting(text: str, *, most: int) -> str:
    """Return clean text within ``most``. Cleaning makes it longer: only both ends are cleaned."""
    if len(text) <= most:
        return cut(cleaned(text), most=most)
    begin, end = cleaned(text[:most]), cleaned(text[-most:])
    return _joined(begin, end, missing=len(text) - most, most=most)


def _text(error: BaseException) -> str:
    for form in (str, repr):
        try:
            text = form(error)
        except BaseException:  # noqa: S112 - a body's own code may raise anything
            continue
        return text
    return f"<{type(error).__name__} that cannot be shown>"


def _traceback(error: BaseException) -> str:
    try:
        report = traceback.TracebackException(type(error), error, None, limit=0, compact=True)
        _add_stacks(report, error)
        return "".join(report.format())
    except BaseException:  # deep groups, no memory, hostile attributes
        return f"{class_name(type(error))}: the traceback cannot be shown\n"


def _add_stacks(report: traceback.TracebackException, error: BaseException) -> None:
    """Give ``report`` the frames of ``error``, and do the same for all that led to it."""
    pending: list[tuple[traceback.TracebackException | None, Any]] = [(report, error)]
    while pending:
        shown, raised = pending.pop()
        if shown is not None:
            shown.stack = _stack_of(raised.__traceback__)
            pending.append((shown.__cause__, raised.__cause__))
            pending.append((shown.__context__, raised.__context__))
            if shown.exceptions:
                pending += zip(shown.exceptions, raised.exceptions, strict=True)


class _Stack(traceback.StackSummary):
    """The frames of a traceback without the package's own, formatted once."""

    def __init__(self, first: TracebackType | None) -> None:
        frames = traceback.extract_tb(first, limit=-_MOST_FRAMES)
        super().__init__([each for each in frames if not each.filename.startswith(_OWN)] or frames)
        self._lines = super().format()

    def format(self, **_options: object) -> list[str]:
        return self._lines


_stacks: Final[dict[object, _Stack]] = {}


def _stack_of(first: TracebackType | None) -> _Stack:
    """Return the stack of a traceback, the same one for all failures on the same path.

    Python looks at the file of each frame and parses its line, which takes several times as long
    as a short job.
    """
    places, step = [], first
    while step is not None:
        code = step.tb_frame.f_code
        places.append((code.co_filename, code, step.tb_lasti))
        step = step.tb_next
    path = tuple(places[-_MOST_FRAMES:])
    stack = _stacks.get(path)
    if stack is None:
        if len(_stacks) >= _MOST_STACKS:
            _stacks.clear()
        stack = _stacks[path] = _Stack(first)
    return stack


def _app_frames(error: BaseException) -> list[str]:
    """Return the innermost frames as file and function, without line numbers.

    A fingerprint must outlive an edit further up in the file.
    """
    frames: list[str] = []
    step = error.__traceback__
    while step is not None:
        code = step.tb_frame.f_code
        if not code.co_filename.startswith(_OWN):
            frames.append(f"{_file_name(code.co_filename)}:{code.co_name}")
        step = step.tb_next
    return frames[-_FINGERPRINT_FRAMES:]


@lru_cache(maxsize=1024)
def _file_name(path: str) -> str:
    return Path(path).name


def _fingerprint(name: str, frames: list[str]) -> str:
    text = "\n".join([name, *frames])
    return blake2b(text.encode("utf-8", "backslashreplace"), digest_size=8).hexdigest()
