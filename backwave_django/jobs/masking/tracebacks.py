"""Masks the messages of an exception before its traceback is formatted.

The formatted text does not tell a message from a source line, because a message may contain
anything, such as the traceback of another process. An exception group also puts a margin before
each line, which breaks up a document that spans several lines.
"""

import linecache
import re
from collections.abc import Callable, Iterator
from functools import lru_cache
from pathlib import Path
from traceback import TracebackException
from typing import Final

from backwave_django.jobs.masking.text import FRAME_PATTERN, mask_outside_frames

#: What Python adds to a frame's source lines: carets, and the count of the lines that it omits.
_ANNOTATION_PATTERN: Final = re.compile(r"[~^ ]*|\.\.\.<\d+ lines>\.\.\.")


def iter_related_reports(report: TracebackException) -> Iterator[TracebackException]:
    """Yield ``report``, and the reports of its chained exceptions and of its groups' members."""
    pending = [report]
    while pending:
        each = pending.pop()
        yield each
        pending += filter(None, (each.__cause__, each.__context__, *(each.exceptions or ())))


def format_with_masked_messages(report: TracebackException, mask: Callable[[str], str]) -> str:
    """Return the traceback with ``mask`` applied to its messages, but not to its frames.

    An exception's notes and the text of a ``SyntaxError`` count as part of its message. A frame
    inside a message, as a process pool quotes it, is left alone if it shows only source code.
    ``report`` stays masked afterwards.
    """
    for each in iter_related_reports(report):
        message = "".join(each.format_exception_only())
        frames = filter(_shows_only_source_code, FRAME_PATTERN.finditer(message))
        _replace_message(each, mask_outside_frames(message, frames, mask))
    return "".join(report.format())


def _shows_only_source_code(frame: re.Match[str]) -> bool:
    """Return whether a quoted frame names a Python file that has all of its source lines.

    The frames of another machine usually fail this test, and are masked like any other text.
    """
    source = _read_source_lines(frame["path"])
    if not (source and frame["function"].strip("<>").isidentifier()):
        return False
    shown = (line.removeprefix(frame["margin"]).strip() for line in frame["source"].splitlines())
    return all(line in source or _ANNOTATION_PATTERN.fullmatch(line) for line in shown)


@lru_cache(maxsize=32)
def _read_source_lines(path: str) -> frozenset[str]:
    # The path is from a message, so other files, such as devices, are never read.
    if not (path.endswith(".py") and Path(path).is_file()):
        return frozenset()
    return frozenset(line.strip() for line in linecache.getlines(path))


def _replace_message(report: TracebackException, message: str) -> None:
    # A subclass would not do: the reports of causes and members always have the base class.
    vars(report)["format_exception_only"] = lambda **_options: [message]
