"""Keeps the arguments of jobs out of reports that show the variables of a traceback's frames.

Django's error mail and error trackers do that. ``@sensitive_variables`` is not enough: it covers
the decorated function and what that calls, but its callers hold the same arguments.

So while an error is being reported, its traceback is replaced by a copy. In that copy, each frame
to hide is an empty stand-in with the same file, function name and line.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import lru_cache
from types import CodeType, FrameType, FunctionType, TracebackType
from typing import Any, Final

from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.jobs.masking.quotes import get_attempt_secrets
from backwave_django.jobs.payload.extended_types import MASK
from backwave_django.jobs.runtime import function
from backwave_django.logs import MaskedError, SafeLogger
from backwave_django.pumps.reporting.tracebacks import failure_from_exception

logger = SafeLogger("backwave.job")

#: Exceptions may override their attributes, so these are read and set through the base class.
_BASE_EXCEPTION_DESCRIPTORS: Final[Any] = vars(BaseException)


def log_error_without_secrets(
    message: str,
    *values: object,
    error: BaseException,
    job: LeasedJob,
    extra: Mapping[str, object] | None = None,
) -> None:
    """Log ``error``, but only as a masked traceback if it quotes a secret."""
    secrets = get_attempt_secrets(job)
    traceback = secrets.mask_quotes(failure_from_exception(error, job).traceback)
    if MASK in traceback:
        logger.error(message, *values, exc_info=MaskedError(traceback), extra=extra)
        return
    with hide_frame_locals(error, job):
        logger.error(message, *values, exc_info=error, extra=extra)


@contextmanager
def hide_frame_locals(error: BaseException, job: LeasedJob) -> Iterator[None]:
    """Keep the job's arguments out of error reports that show ``error`` during the block.

    This hides the local variables of Backwave's frames and of the job function's callers. If the
    job has secret arguments or sends a mail, it hides those of all frames. Files, names and lines
    stay visible.
    """
    is_secret = get_attempt_secrets(job).hides_variables
    descriptor = _BASE_EXCEPTION_DESCRIPTORS["__traceback__"]
    originals = [
        (exception, descriptor.__get__(exception))
        for exception in _collect_related_exceptions(error)
    ]
    try:
        for exception, tb in originals:
            descriptor.__set__(exception, _copy_traceback_without_locals(tb, is_secret=is_secret))
        yield
    finally:
        for exception, tb in originals:
            descriptor.__set__(exception, tb)


def _collect_related_exceptions(error: BaseException) -> list[BaseException]:
    """Return ``error``, its chained exceptions and the members of its groups, each once."""
    by_id: dict[int, BaseException] = {}
    pending: list[BaseException | None] = [error]
    while pending:
        exception = pending.pop()
        if exception is not None and id(exception) not in by_id:
            by_id[id(exception)] = exception
            pending += (
                _BASE_EXCEPTION_DESCRIPTORS[name].__get__(exception)
                for name in ("__cause__", "__context__")
            )
            if issubclass(type(exception), BaseExceptionGroup):
                pending += vars(BaseExceptionGroup)["exceptions"].__get__(exception)
    return list(by_id.values())


def _copy_traceback_without_locals(
    tb: TracebackType | None, *, is_secret: bool
) -> TracebackType | None:
    entries = []
    while tb is not None:
        entries.append(tb)
        tb = tb.tb_next
    # The copy is built from the innermost frame outwards. The module ``function`` calls the job
    # function, so from its frame on, all frames are callers that may hold the arguments.
    should_hide = is_secret
    for entry in reversed(entries):
        frame = entry.tb_frame
        line = entry.tb_lineno or 0
        module = str(frame.f_globals.get("__name__"))
        should_hide = should_hide or module == function.__name__
        if should_hide or module.startswith("backwave_django."):
            tb = TracebackType(tb, _make_frame_without_locals(frame.f_code, module, line), 0, line)
        else:
            tb = TracebackType(tb, frame, entry.tb_lasti, line)
    return tb


def _make_frame_without_locals(code: CodeType, module: str, line: int) -> FrameType:
    stub = _make_stub_code(code.co_filename, code.co_name, max(line, 0))
    frame: FrameType = FunctionType(stub, {"__name__": module})().gi_frame
    return frame


@lru_cache(maxsize=1024)
def _make_stub_code(file: str, name: str, line: int) -> CodeType:
    """Return the code of an empty generator at this file and line.

    Python cannot construct a frame, but a generator that has not started has one without variables.
    """
    code = (lambda: (yield)).__code__
    return code.replace(co_filename=file, co_name=name, co_firstlineno=line)
