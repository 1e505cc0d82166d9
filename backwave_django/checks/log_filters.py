"""Checks that a project which redacts its logs also redacts the logs that are stored with jobs.

A handler's filters and formatter do not apply to the stored logs, so a value that the project hides
elsewhere could reach the database. Any unknown filter may redact. A formatter is tested with sample
values.
"""

import logging
import re
from collections.abc import Iterator
from functools import cache
from importlib.util import find_spec
from typing import Final

from django.core import checks

from backwave_django import conf
from backwave_django.checks.settings import CheckMessages, register_config_check
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.runtime.libraries import get_top_level_package, is_library_file

#: The classes of filters that are known to redact nothing. Their subclasses might.
_HARMLESS_FILTERS: Final = {
    "logging.Filter",
    "django.utils.log.RequireDebugFalse",
    "django.utils.log.RequireDebugTrue",
    "backwave_django.pumps.joblog.JobFilter",
}
#: Invented values of the kinds that projects redact.
_SAMPLE_VALUES: Final = (
    "4111111111111111",
    "4111 1111 1111 1111",
    "4111-1111-1111-1111",
    "DE89370400440532013000",
    "123-45-6789",
    "+14155550123",
    "415-555-0123",
    "jane.doe@example.com",
    "203.0.113.7",
    "password=hunter2secret",
    "token=9f86d081884c7d659a2feaa0c55ad015",
    "api_key=9f86d081884c7d659a2feaa0c55ad015",
    "Authorization: Bearer 9f86d081884c7d659a2feaa0c55ad015",
)
_ANSI_COLOUR_PATTERN: Final = re.compile(r"\x1b\[[\d;]*m")


@register_config_check
def check_stored_logs_filtered(config: conf.Config) -> CheckMessages:
    """Report the handlers that may redact what jobs log, unless the stored logs have a filter."""
    loggers = logging.root.manager.loggerDict.copy()
    if config.history != "detail" or getattr(loggers.get("backwave.stored_logs"), "filters", None):
        return
    may_redact = cache(_may_redact)  # Hundreds of loggers can share one handler.
    names = {
        repr(handler.name or type(handler).__name__)
        for logger in (logging.root, *loggers.values())
        if isinstance(logger, logging.Logger)
        for handler in _iter_handlers(logger)
        if may_redact(handler) and _is_logger_of_project(logger)
    }
    if names:
        yield checks.Error(
            "The filters and formatters of these log handlers do not apply to the stored logs of "
            f"jobs: {', '.join(sorted(names))}.",
            hint='If one of them redacts anything, give the "backwave.stored_logs" logger in '
            "LOGGING a filter that does the same. If none does, silence this check.",
            id="backwave.E102",
        )


def _iter_handlers(logger: logging.Logger) -> Iterator[logging.Handler]:
    """Yield the handlers that a logger's lines reach, also behind a queue or a buffer."""
    pending = list(logger.handlers)
    while pending:
        handler = pending.pop()
        yield handler
        pending += getattr(getattr(handler, "listener", None), "handlers", ())
        if isinstance(target := getattr(handler, "target", None), logging.Handler):
            pending.append(target)
    if logger.propagate and logger.parent is not None:
        yield from _iter_handlers(logger.parent)


def _may_redact(handler: logging.Handler) -> bool:
    classes = {f"{type(each).__module__}.{type(each).__name__}" for each in handler.filters}
    if not classes <= _HARMLESS_FILTERS:
        return True
    if handler.formatter is None or type(handler.formatter) is logging.Formatter:
        return False
    return any(_is_removed_by_formatter(handler, value) for value in _SAMPLE_VALUES)


def _is_removed_by_formatter(handler: logging.Handler, value: str) -> bool:
    """Return whether a handler's formatter prints a line, but without this value in it."""
    record = logging.getLogRecordFactory()(
        "sample", logging.INFO, __file__, 1, "received %s today", (value,), None
    )
    try:
        handler.filter(record)  # A filter may add fields that the formatter needs.
        line = _ANSI_COLOUR_PATTERN.sub("", handler.format(record)).lower()
    except Exception:
        return False
    return "received" in line and value.lower() not in line


def _is_logger_of_project(logger: logging.Logger) -> bool:
    """Return false for a library's logger, such as ``django.server``, which jobs do not use."""
    package = get_top_level_package(logger.name)
    if any(get_top_level_package(job_type.module) == package for job_type in registry.all()):
        return True
    try:
        spec = find_spec(package)
    except ImportError, ValueError:  # A logger can have any name.
        return True
    return spec is None or not is_library_file(spec.origin or "")
