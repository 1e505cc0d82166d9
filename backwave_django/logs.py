"""Loggers that are safe to use anywhere.

They never raise, they escape values so that no value can forge a log line, and they keep Sentry
from attaching our variables, which hold the arguments of jobs.
"""

import logging
import sys
import traceback
from collections.abc import Callable, Mapping
from contextlib import suppress
from contextvars import ContextVar
from functools import cache, cached_property, lru_cache
from typing import Any, Final

from django.utils.log import AdminEmailHandler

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
#: The format of the lines that go to standard error, for lack of a handler that works.
STDERR_FORMATTER: Final = logging.Formatter("%(asctime)s %(levelname)s %(message)s", "%H:%M:%S")


class MaskedError(Exception):
    """Stands in a log record for an exception whose own traceback must not be printed.

    Its message is the masked traceback. Unlike ``stack_info``, every logging library prints that.
    """

    def __init__(self, masked_traceback: str) -> None:
        super().__init__(_escape_value(masked_traceback.rstrip(), keep_line_breaks=True))


class SafeLogger(logging.LoggerAdapter[logging.Logger]):
    """A logger that catches the exceptions of the project's filters and handlers.

    Filters often expect a request, and a mail server may be down. Their exception must not end a
    worker or halt a pump. It keeps the line from the remaining handlers, so the line goes to
    standard error. The first exception is printed there too.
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
        keeps it out of the subject of Django's error email. In an attempt, a current exception that
        quotes a secret is replaced with a ``MaskedError``.
        """
        try:
            if not self.logger.isEnabledFor(level):
                return
            if sentry_scope := sys.modules.get("sentry_sdk.scope"):
                _register_with_sentry(getattr(sentry_scope, "add_global_event_processor", None))
            self._emit(level, msg, args, **kwargs)
        except Exception as error:
            with suppress(Exception):  # the standard error stream may be closed
                if not self._has_failed:
                    self._has_failed = True
                    traceback.print_exc()
                if record := _find_interrupted_record(error):
                    sys.stderr.write(f"{STDERR_FORMATTER.format(record)}\n")

    def _emit(
        self,
        level: int,
        msg: object,
        args: tuple[object, ...],
        *,
        exc_info: BaseException | bool | None = None,
        stack: str = "",
        extra: Mapping[str, object] | None = None,
    ) -> None:
        if args:
            last_arg = _escape_value(args[-1], keep_line_breaks=str(msg).endswith("\n%s"))
            args = (*map(_escape_value, args[:-1]), last_arg)
        if exc_info is True and (job_log := current_job_log.get()):
            exc_info = job_log.secrets.mask_error(sys.exception()) or True
        if not stack:
            # A project's own logger class may redact the line, or add fields to it.
            self.logger.log(level, msg, *args, exc_info=exc_info, extra=extra, stacklevel=3)
            return
        # ``Logger.log`` can attach only the current stack.
        file, line, function, _ = self.logger.findCaller(stacklevel=3)
        escaped_stack = str(_escape_value(stack, keep_line_breaks=True))
        record = self.logger.makeRecord(
            self._name, level, file, line, msg, args, None, function, extra, escaped_stack
        )
        self.logger.handle(record)


def _find_interrupted_record(error: Exception) -> logging.LogRecord | None:
    """Return the record whose handling has raised ``error``, with what its filters have changed."""
    for frame, _line in traceback.walk_tb(error.__traceback__):
        if isinstance(record := frame.f_locals.get("record"), logging.LogRecord):
            return record
    return None


def find_admin_email_handlers(logger_name: str) -> list[AdminEmailHandler]:
    """Return the handlers that email the admins about the errors of a logger."""
    logger = logging.getLogger(logger_name)
    current = logger if logger.isEnabledFor(logging.ERROR) else None
    handlers: list[logging.Handler] = []
    while current is not None:
        handlers += current.handlers
        current = current.parent if current.propagate else None
    return [
        handler
        for handler in handlers
        if isinstance(handler, AdminEmailHandler) and handler.level <= logging.ERROR
    ]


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
    job = (ctx.job_ids[0], ctx.wire_name) if ctx else ("?", "?")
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
