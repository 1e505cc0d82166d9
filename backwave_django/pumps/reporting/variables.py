"""Keeps the arguments of jobs out of reports that show the variables of a traceback's frames.

Django's error mail and error trackers do that. ``@sensitive_variables`` is not enough: it covers
the decorated function and what that calls, but its callers hold the same arguments.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from functools import lru_cache
from types import CodeType, FrameType, FunctionType, TracebackType
from typing import Any, Final

from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.jobs.payload.extended_types import SECRET_TAG
from backwave_django.jobs.runtime import function

#: Exceptions may override their attributes, so these are read and set through the base class.
_BASE: Final[Any] = vars(BaseException)


@contextmanager
def hidden(error: BaseException, job: LeasedJob) -> Iterator[None]:
    """Keep the job's arguments out of error reports that show ``error`` during the block.

    This hides the local variables of Backwave's frames and of the job function's callers. If the
    job has secret arguments, it hides those of all frames. Files, names and lines stay visible.
    """
    slot = _BASE["__traceback__"]
    real = [(each, slot.__get__(each)) for each in _related(error)]
    try:
        for each, first in real:
            slot.__set__(each, _blanked(first, is_secret=SECRET_TAG in job.payload))
        yield
    finally:
        for each, first in real:
            slot.__set__(each, first)


def _related(error: BaseException) -> list[BaseException]:
    """Return ``error``, its chained exceptions and the members of its groups, each once."""
    found: dict[int, BaseException] = {}
    pending: list[BaseException | None] = [error]
    while pending:
        each = pending.pop()
        if each is not None and id(each) not in found:
            found[id(each)] = each
            pending += (_BASE[name].__get__(each) for name in ("__cause__", "__context__"))
            if issubclass(type(each), BaseExceptionGroup):
                pending += vars(BaseExceptionGroup)["exceptions"].__get__(each)
    return list(found.values())


def _blanked(first: TracebackType | None, *, is_secret: bool) -> TracebackType | None:
    steps = []
    while first is not None:
        steps.append(first)
        first = first.tb_next
    hides = is_secret
    for step in reversed(steps):
        frame, line = step.tb_frame, step.tb_lineno or 0
        module = str(frame.f_globals.get("__name__"))
        hides = hides or module == function.__name__
        if hides or module.startswith("backwave_django."):
            first = TracebackType(first, _empty_frame(frame.f_code, module, line), 0, line)
        else:
            first = TracebackType(first, frame, step.tb_lasti, line)
    return first


def _empty_frame(code: CodeType, module: str, line: int) -> FrameType:
    stub = _stub(code.co_filename, code.co_name, max(line, 0))
    frame: FrameType = FunctionType(stub, {"__name__": module})().gi_frame
    return frame


@lru_cache(maxsize=1024)
def _stub(file: str, name: str, line: int) -> CodeType:
    """Return an empty generator's code at this file and line, to make a frame without variables."""
    code = (lambda: (yield)).__code__
    return code.replace(co_filename=file, co_name=name, co_firstlineno=line)
