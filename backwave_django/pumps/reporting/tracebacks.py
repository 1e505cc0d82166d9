"""Failure details: the parts of an exception that are stored for debugging.

Every exception gives a readable result. No function here raises.
"""

import traceback
from functools import lru_cache
from hashlib import blake2b
from pathlib import Path
from types import TracebackType
from typing import Any, Final

import backwave_django
from backwave_django.core.bounds import (
    MAX_ERROR_CLASS_CHARS,
    MAX_MESSAGE_CHARS,
    MAX_TRACEBACK_CHARS,
)
from backwave_django.core.lifecycle.outcomes import Failure
from backwave_django.core.texts import is_storable, make_storable

#: Backwave's own frames show how a job function was called, never why it failed.
_OWN: Final = f"{Path(backwave_django.__file__).resolve().parent}/"
#: The frames in a fingerprint: enough to tell call paths apart, few enough to group well.
_FINGERPRINT_FRAMES: Final = 5
_LONGEST_CHAIN: Final = 20
#: The middle of a deep recursion is not useful, and formatting it is slow.
_MAX_FRAMES: Final = 200
_MAX_STACKS: Final = 256
#: The error class stored for a crash. It is never raised.
_CRASHED: Final = "backwave_django.JobCrashed"
_UNREADABLE: Final = Failure(
    "unknown", "<an exception that cannot be shown>", "the traceback cannot be shown\n", "unknown"
)


def describe(error: BaseException) -> Failure:
    """Return ``error`` as a ``Failure``, with texts that are short and valid for any database."""
    try:
        name = class_name(type(error))
        return Failure(
            error_class=make_storable(name)[:MAX_ERROR_CLASS_CHARS],
            message=_fit(_text(error), maximum=MAX_MESSAGE_CHARS),
            traceback=_fit(_traceback(error), maximum=MAX_TRACEBACK_CHARS),
            fingerprint=_fingerprint(name, _app_frames(error)),
        )
    except BaseException:  # the class itself raises when it is asked for its name
        return _UNREADABLE


def crash(how: str, where: str) -> Failure:
    """Return the failure of a job whose process died: message ``how``, traceback ``where``."""
    traceback = _fit(where, maximum=MAX_TRACEBACK_CHARS)
    return Failure(_CRASHED, how, traceback, _fingerprint(_CRASHED, [how]))


def is_printable(error: BaseException) -> bool:
    """Return whether the messages of ``error`` and its causes fit any UTF-8 stream."""
    current: BaseException | None = error
    try:
        for _ in range(_LONGEST_CHAIN):
            if current is None:
                break
            text = _text(current)
            if not is_storable(text):
                return False
            bool(current)  # logging tests its truth, and an exception may override that
            isinstance(current, BaseExceptionGroup)  # the same for its ``__class__``
            cause = current.__cause__
            current = current.__context__ if cause is None else cause
    except BaseException:  # its attributes are the author's code
        return False
    return True


def class_name(kind: type[BaseException]) -> str:
    """Return the dotted import path of an exception's class."""
    module = getattr(kind, "__module__", None)
    name = str(getattr(kind, "__qualname__", kind.__name__))
    return name if module in {None, "builtins"} else f"{module}.{name}"


def cut(text: str, *, maximum: int) -> str:
    """Return ``text`` shortened to ``maximum`` characters by cutting out its middle."""
    return (
        text
        if len(text) <= maximum
        else _join_ends(text, text, missing=len(text) - maximum, maximum=maximum)
    )


def _join_ends(begin: str, end: str, *, missing: int, maximum: int) -> str:
    """Join the start of ``begin`` and the end of ``end``, noting how many characters were cut."""
    notice = f"\n... {missing:,} characters cut ...\n"
    head = (maximum - len(notice)) * 2 // 3
    tail = maximum - len(notice) - head
    return f"{begin[:head]}{notice}{end[-tail:]}"


def _fit(text: str, *, maximum: int) -> str:
    """Cut ``text`` to ``maximum`` characters, and escape those that a database would refuse."""
    if len(text) <= maximum:
        return cut(make_storable(text), maximum=maximum)
    begin, end = make_storable(text[:maximum]), make_storable(text[-maximum:])
    return _join_ends(begin, end, missing=len(text) - maximum, maximum=maximum)


def _text(error: BaseException) -> str:
    for form in (str, repr):
        try:
            text = form(error)
        except BaseException:  # noqa: S112 - job code may raise anything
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
    """Give ``report`` the frames of ``error``, and likewise for its causes and group members."""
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
        frames = traceback.extract_tb(first, limit=-_MAX_FRAMES)
        super().__init__([each for each in frames if not each.filename.startswith(_OWN)] or frames)
        self._lines = super().format()

    def format(self, **_options: object) -> list[str]:
        return self._lines


_stacks: Final[dict[object, _Stack]] = {}


def _stack_of(first: TracebackType | None) -> _Stack:
    """Return the formatted frames of a traceback, cached for failures with the same call path.

    Without the cache, Python would read and parse the source line of each frame. That takes several
    times as long as a short job.
    """
    places, step = [], first
    while step is not None:
        code = step.tb_frame.f_code
        places.append((code.co_filename, code, step.tb_lasti))
        step = step.tb_next
    path = tuple(places[-_MAX_FRAMES:])
    stack = _stacks.get(path)
    if stack is None:
        if len(_stacks) >= _MAX_STACKS:
            _stacks.clear()
        stack = _stacks[path] = _Stack(first)
    return stack


def _app_frames(error: BaseException) -> list[str]:
    """Return ``file:function`` for the innermost frames of ``error`` outside Backwave.

    Line numbers are left out, so that an edit further up in the file keeps the fingerprint.
    """
    codes = (frame.f_code for frame, _line in traceback.walk_tb(error.__traceback__))
    of_app = [code for code in codes if not code.co_filename.startswith(_OWN)]
    return [f"{_file_name(c.co_filename)}:{c.co_name}" for c in of_app[-_FINGERPRINT_FRAMES:]]


@lru_cache(maxsize=1024)
def _file_name(path: str) -> str:
    return Path(path).name


def _fingerprint(name: str, frames: list[str]) -> str:
    text = "\n".join([name, *frames])
    return blake2b(text.encode("utf-8", "backslashreplace"), digest_size=8).hexdigest()
