"""Loggers that are safe to use anywhere.

They never raise, they escape values so that no value can forge a log line, and they keep Sentry
from attaching our variables, which hold the arguments of jobs.
"""

import logging
import sys
import traceback
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from functools import cache, cached_property, lru_cache
from typing import Any, Final

from backwave_django.core.strings import escape_control_chars

#: The ``JobContext`` of the running job function, for code that must not import that class.
current_job_context: Final[ContextVar[Any]] = ContextVar("backwave_current_context", default=None)
#: The ``JobLog`` of the running attempt, likewise.
current_job_log: Final[ContextVar[Any]] = ContextVar("backwave_job_log", default=None)
#: Each of these gets the message of every ``warn_of_mistake``. A test ``Harness`` adds one.
mistake_listeners: Final[list[Callable[[str], object]]] = []
_logged_mistakes: Final[set[tuple[str, str]]] = set()
#: The attribute of a log record about a failed attempt. It is true if the job is not retried.
IS_FINAL_FAILURE: Final = "_backwave_is_final_failure"
#: The name of the handler that ``runpumps`` adds if the project has none for Backwave's log.
FALLBACK_HANDLER: Final = "backwave.stderr"


class SafeLogger(logging.LoggerAdapter[logging.Logger]):
    """A logger that catches the exceptions of the project's filters and handlers.

    Filters often expect a request, and their exception must not end a worker or halt a pump. The
    first exception is printed, to explain why lines are missing.
    """

    def __init__(self, name: str) -> None:
        self._name = name
        self.extra = None
        self._has_failed = False

    @cached_property
    def logger(self) -> logging.Logger:  # type: ignore[override]  # an attribute of the base class
        """The underlying logger.

        It is created lazily, because ``LOGGING`` can disable existing loggers.
        """
        return logging.getLogger(self._name)

    def log(self, level: int, msg: object, *args: object, **kwargs: Any) -> None:
        """Log a line as ``Logger.log`` does, but escape control characters in ``args``.

        If ``msg`` puts the last value on a line of its own, as for a stack, that value keeps its
        line breaks. A string passed as ``stack`` becomes the record's ``stack_info`` instead, which
        keeps it out of the subject of Django's error email. In an attempt, so does the masked
        traceback of a current exception that quotes a secret.
        """
        try:
            if sentry_scope := sys.modules.get("sentry_sdk.scope"):
                _register_with_sentry(getattr(sentry_scope, "add_global_event_processor", None))
            if args and self.logger.isEnabledFor(level):
                last_arg = _escape_value(args[-1], keep_line_breaks=str(msg).endswith("\n%s"))
                args = (*map(_escape_value, args[:-1]), last_arg)
            stack = kwargs.pop("stack", "")
            if kwargs.get("exc_info") is True and (job_log := current_job_log.get()):
                stack = find_masked_traceback(sys.exception(), job_log.secrets.mask_traceback)
            if not stack:
                self.logger.log(level, msg, *args, stacklevel=2, **kwargs)
            elif self.logger.isEnabledFor(level):
                file, line, function, _ = self.logger.findCaller(stacklevel=2)
                kwargs.pop("exc_info", None)
                kwargs["sinfo"] = _escape_value(stack, keep_line_breaks=True)
                record = self.logger.makeRecord(
                    self._name, level, file, line, msg, args, None, function, **kwargs
                )
                self.logger.handle(record)
        except Exception:
            if not self._has_failed:
                self._has_failed = True
                with suppress(Exception):  # the standard error stream may be closed
                    traceback.print_exc()


def find_masked_traceback(error: BaseException | None, mask: Callable[[str], str]) -> str | None:
    """Return the traceback of ``error`` as ``mask`` leaves it, or ``None`` if it has no secret."""
    text = "".join(traceback.format_exception(error)).rstrip() if error is not None else ""
    masked = mask(text)
    return None if masked == text else masked


@cache
def _register_with_sentry(add_event_processor: Callable[[Any], object] | None) -> None:
    if add_event_processor is not None:  # Another thread may still be importing the SDK.
        add_event_processor(_remove_variables_from_event)


def _remove_variables_from_event(event: dict[str, Any], hint: dict[str, Any]) -> dict[str, Any]:
    """Remove our variables from the event that Sentry makes of one of our log lines."""
    record = hint.get("log_record")
    if record is None or record.name.partition(".")[0] != "backwave":
        return event
    # The stack of the thread that logs is ours. Without this key, the SDK would add it later.
    event["threads"] = {"values": []}
    frames = [
        frame
        for exception in event.get("exception", {}).get("values", ())
        for frame in (exception.get("stacktrace") or {}).get("frames", ())
    ]
    # In the traceback of a failed job, our frames are already empty, and the job's own are wanted.
    # In any other traceback, the libraries that we have called hold the same values as we do.
    our_frames = (each for each in frames if str(each.get("module")).startswith("backwave_django"))
    if any(frame.get("vars") for frame in our_frames):
        for frame in frames:
            frame.pop("vars", None)
    return event


@lru_cache(maxsize=1_000)
def warn_once(text: str, *values: object, logger: str = "backwave.job") -> None:
    """Log a warning, unless this process has already logged it with the same values."""
    SafeLogger(logger).warning(text, *values)


def warn_of_mistake(text: str, subject: str, *values: object) -> None:
    """Warn that the project's code probably does not do what its author means.

    ``text % (subject, *values)`` says what happened, and what to write instead. ``subject`` names
    the job type, or else the function that was called. Each pair of a text and a subject is logged
    once per process, and once in the log of each attempt that causes it. It also fails a strict
    ``Harness``, so there must be a way to write the code that avoids the warning.
    """
    message = escape_control_chars(text % (subject, *values))
    for listener in mistake_listeners:
        listener(message)
    if (job_log := current_job_log.get()) is not None:
        job_log.add_mistake((text, subject), message)
    if (text, subject) not in _logged_mistakes:
        _logged_mistakes.add((text, subject))
        SafeLogger("backwave.job").warning(text, subject, *values)


def warn_in_job(text: str, *values: object) -> None:
    """Log the warning ``text % values``, prefixed with the running job's ID and name."""
    ctx = current_job_context.get()
    job = (ctx.job_id, ctx.wire_name) if ctx else ("?", "?")
    SafeLogger("backwave.job").warning(f"job %s (%s): {text}", *job, *values)


def _escape_value(value: object, *, keep_line_breaks: bool = False) -> object:
    """Return a log argument with control characters escaped, or unchanged if it has none."""
    try:
        text = str(value)
    except Exception:  # the handlers report it
        return value
    if keep_line_breaks:
        escaped = "\n".join(map(escape_control_chars, text.split("\n")))
    else:
        escaped = escape_control_chars(text)
    return value if escaped == text else escaped
