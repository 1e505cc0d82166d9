"""Prints the errors that Celery logs, if no handler would get them.

Celery catches some exceptions and only logs them, such as that of a signal's receiver. Its loggers
have a ``NullHandler``, which turns off Python's own handler of last resort.
"""

import logging
import sys
from typing import Final, TextIO

_FORMAT: Final = "%(asctime)s %(levelname)s %(message)s"


class _FallbackHandler(logging.StreamHandler[TextIO]):
    """Writes an error to standard error, unless the project's handlers or our own lines have it."""

    def emit(self, record: logging.LogRecord) -> None:
        if not (_is_about_end_of_task(record) or _is_taken_care_of(logging.getLogger(record.name))):
            super().emit(record)


def add_fallback_handler() -> None:
    """Give Celery's loggers a handler of last resort, unless they have it."""
    logger = logging.getLogger("celery")
    if not any(isinstance(handler, _FallbackHandler) for handler in logger.handlers):
        handler = _FallbackHandler(sys.__stderr__)
        handler.setLevel(logging.ERROR)
        handler.setFormatter(logging.Formatter(_FORMAT, "%H:%M:%S"))
        logger.addHandler(handler)


def has_handler(logger: logging.Logger) -> bool:
    """Return whether a logger has a handler of its own, other than a placeholder."""
    placeholders = (logging.NullHandler, _FallbackHandler)
    return not all(isinstance(handler, placeholders) for handler in logger.handlers)


def _is_taken_care_of(logger: logging.Logger) -> bool:
    """Return whether a logger's records reach a handler or a task's stored log, or are silenced."""
    if has_handler(logger) or logger.name == "celery.task" or not logger.propagate:
        return True
    return logger.parent is not None and _is_taken_care_of(logger.parent)


def _is_about_end_of_task(record: logging.LogRecord) -> bool:
    """Return whether a record says that a task has failed, which the pump logs as well."""
    is_of_tracer = record.name == "celery.app.trace" and hasattr(record, "data")
    return is_of_tracer or record.name == "celery.worker.request"
