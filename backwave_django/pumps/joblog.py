"""Keeps the log lines of a job function with its attempt.

While a job function runs, every record made in its context is kept with the attempt, up to a limit.
To have the job's fields on records, name ``JobFilter`` in a handler's filters::

    "filters": {"job": {"()": "backwave_django.pumps.joblog.JobFilter", "default": "-"}}

Nothing here adds handlers, changes levels or touches records. Where a project has set no level,
its ``INFO`` lines are made for the attempt alone, and no handler sees them.
"""

from __future__ import annotations

import logging
import sys
import threading
from bisect import bisect_right
from collections.abc import Iterable, Mapping
from contextvars import ContextVar
from datetime import UTC, datetime
from functools import lru_cache
from io import TextIOBase
from itertools import accumulate
from typing import TYPE_CHECKING, Any, Final
from uuid import UUID

from backwave_django.conf import get_config
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.leases import PumpInfo
from backwave_django.core.strings import make_storable
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.masking.quotes import JobSecrets, get_attempt_secrets
from backwave_django.jobs.runtime.libraries import get_top_level_package, is_library_file
from backwave_django.logs import current_job_log
from backwave_django.pumps.reporting.attempt_log import JOB_LOG_FIELDS, job_log_fields
from backwave_django.pumps.reporting.output import LineStream
from backwave_django.pumps.reporting.tracebacks import describe_exception, truncate_middle

if TYPE_CHECKING:
    from backwave_django.pumps.reporting.progress import ProgressBuffer

#: A log is read next to the outcome. Longer logs belong in a logging system.
MAX_LOG_CHARS: Final = 16_000
_MAX_LINE_CHARS: Final = 1_000
#: Beyond this, lines in the middle are only counted, so that a verbose job cannot grow the process.
_MAX_LINES: Final = 500
_GAP_NOTE_CHARS: Final = 40
#: Lines that people see while the attempt is running.
_LIVE_TAIL_LINES: Final = 10
_stream_creation_lock: Final = threading.Lock()


class JobLog:
    """The lines that one attempt has logged so far."""

    __slots__ = (
        "_dropped_count",
        "_job",
        "_lines",
        "_mistakes",
        "_progress_buffer",
        "_pump",
        "_secrets",
        "_stream",
    )

    def __init__(
        self, job: LeasedJob, *, pump: PumpInfo | None, progress_buffer: ProgressBuffer
    ) -> None:
        self._job = job
        self._pump = pump
        self._lines: list[str] = []
        self._dropped_count = 0
        self._progress_buffer = progress_buffer
        self._secrets: JobSecrets | None = None
        self._mistakes: tuple[tuple[str, str], ...] = ()
        self._stream: LineStream | None = None

    @property
    def lease_id(self) -> UUID:
        """The lease of the attempt."""
        return self._job.lease_id

    @property
    def secrets(self) -> JobSecrets:
        """The secrets of the attempt."""
        if self._secrets is None:
            self._secrets = get_attempt_secrets(self._job)
        return self._secrets

    @property
    def stream(self) -> TextIOBase:
        """The stream behind ``ctx.stdout``."""
        with _stream_creation_lock:
            self._stream = self._stream or LineStream(
                add_line=lambda line: self.add(_make_output_record(line)),
                show_line=self._show_output,
                mask=lambda text: self.secrets.mask_for_storage(text, max_chars=0),
            )
        return self._stream

    def _show_output(self, line: str) -> None:
        if get_config().history == "detail":
            tail = [*self._lines[1 - _LIVE_TAIL_LINES :], self._format(_make_output_record(line))]
            self._progress_buffer.set_log_lines(self._job.lease_id, tail)

    def add_mistake(self, key: tuple[str, str], message: str) -> None:
        """Add a warning of ``warn_of_mistake``, once for each text and subject in ``key``."""
        if key not in self._mistakes:
            self.add(logging.LogRecord("backwave.job", logging.WARNING, "", 0, message, None, None))
            self._mistakes += (key,)

    def add(self, record: logging.LogRecord) -> None:
        """Add ``record`` to the attempt's log, if ``HISTORY`` keeps details.

        This never raises.
        """
        is_known_mistake = any(record.msg is text for text, _subject in self._mistakes)
        if is_known_mistake or get_config().history != "detail":
            return
        self._lines.append(self._format(record))
        if len(self._lines) > _MAX_LINES:
            del self._lines[_MAX_LINES // 2]
            self._dropped_count += 1
        self._progress_buffer.set_log_lines(self._job.lease_id, self._lines[-_LIVE_TAIL_LINES:])

    def _format(self, record: logging.LogRecord) -> str:
        timestamp = datetime.fromtimestamp(record.created, UTC).time().isoformat("milliseconds")
        prefix = f"{timestamp} {record.levelname} {record.name}: "
        try:
            message = record.getMessage()
            if isinstance(record.exc_info, tuple) and record.exc_info[1] is not None:
                message += f"\n{describe_exception(record.exc_info[1])}"
            message = self.secrets.mask_for_storage(
                message, max_chars=_MAX_LINE_CHARS - len(prefix)
            )
        except Exception:  # the handlers report it
            message = "<a message that has no text form>"
        return truncate_middle(make_storable(prefix + message), maximum=_MAX_LINE_CHARS)

    def should_capture_info_from(self, logger: logging.Logger) -> bool:
        """Return whether to keep the ``INFO`` lines of a logger that would drop them by default.

        Libraries are left out, because their lines may have secrets, such as the URL of a request.
        """
        if (
            logger.disabled
            or logger.manager.disable >= logging.INFO
            or _has_configured_level(logger)
        ):
            return False
        package, job_type = (
            get_top_level_package(logger.name),
            registry.declared(self._job.wire_name),
        )
        is_job_package = job_type is not None and get_top_level_package(job_type.module) == package
        return is_job_package or not _is_library_package(package)

    def fields(self) -> Mapping[str, object]:
        """Return the job's ID, type and other fields that structured logging adds to each line."""
        return job_log_fields(self._job, pump=self._pump)

    def text(self) -> str | None:
        """Return the log so far, or ``None`` if it is empty. Safe from any thread."""
        lines = self._lines.copy()
        if self._stream is not None and get_config().history == "detail":
            unfinished = self._stream.list_unfinished_lines()
            lines += [self._format(_make_output_record(line)) for line in unfinished]
        return _join_start_and_end(lines, dropped=self._dropped_count) if lines else None


def _make_output_record(line: str) -> logging.LogRecord:
    return logging.LogRecord("stdout", logging.INFO, "", 0, line, None, None)


def _join_start_and_end(lines: list[str], *, dropped: int) -> str:
    """Join as many of the first and last lines as fit. ``dropped`` are missing from the middle."""
    text = "\n".join(lines)
    if not dropped and len(text) <= MAX_LOG_CHARS and len(lines) <= _MAX_LINES:
        return text
    first, last = _count_lines_in_half(lines), _count_lines_in_half(reversed(lines))
    note = f"... {dropped + len(lines) - first - last:,} more lines ..."
    return "\n".join([*lines[:first], note, *lines[-last:]])


def _count_lines_in_half(lines: Iterable[str]) -> int:
    sizes = list(accumulate(len(line) + 1 for line in lines))
    return min(bisect_right(sizes, (MAX_LOG_CHARS - _GAP_NOTE_CHARS) // 2), _MAX_LINES // 2)


def _has_configured_level(logger: logging.Logger) -> bool:
    """Return whether the project has configured a level for a logger.

    ``WARNING`` on the root logger does not count, because it is the default.
    """
    if logger.parent is None:
        return logger.level != logging.WARNING
    return logger.level != logging.NOTSET or _has_configured_level(logger.parent)


@lru_cache(maxsize=1_000)
def _is_library_package(package: str) -> bool:
    file = getattr(sys.modules.get(package), "__file__", None)
    paths = [file] if file else getattr(sys.modules.get(package), "__path__", ())
    is_installed = any(map(is_library_file, paths))
    return is_installed or package in sys.stdlib_module_names or package == "backwave"


current_log: Final[ContextVar[JobLog | None]] = current_job_log


class JobFilter(logging.Filter):
    """A logging filter that adds the running job's fields to records.

    Outside jobs, the fields have the value ``default``.

    >>> import logging
    >>> from backwave_django.pumps.joblog import JobFilter
    >>> handler = logging.StreamHandler()
    >>> handler.addFilter(JobFilter(default="-"))
    >>> handler.setFormatter(logging.Formatter("%(job_id)s %(message)s"))
    """

    def __init__(self, name: str = "", *, default: object = None) -> None:
        super().__init__(name)
        self._no_job_fields = dict.fromkeys(JOB_LOG_FIELDS, default)

    def filter(self, record: logging.LogRecord) -> bool:
        """Let every record pass."""
        log = current_log.get()
        for name, value in (self._no_job_fields if log is None else log.fields()).items():
            if not hasattr(record, name):
                setattr(record, name, value)
        return True


class _CapturingRecordFactory:
    """A log record factory that adds each record to its attempt's log.

    It wraps the factory that was installed before it.
    """

    def __init__(self, wrapped_factory: Any) -> None:
        self._wrapped_factory = wrapped_factory

    def __call__(self, *args: Any, **kwargs: Any) -> logging.LogRecord:
        record: logging.LogRecord = self._wrapped_factory(*args, **kwargs)
        log = current_log.get()
        # Without a name it comes from makeLogRecord(), which fills in its fields only later.
        if log is not None and record.name is not None:
            log.add(record)
        return record


def install_job_log_capture() -> None:
    """Set up logging in this process so that each attempt stores the lines that it logs."""
    factory = logging.getLogRecordFactory()
    if not isinstance(factory, _CapturingRecordFactory):
        logging.setLogRecordFactory(_CapturingRecordFactory(factory))
    _enable_info_in_jobs()


@lru_cache(maxsize=1)
def _enable_info_in_jobs() -> None:
    """Patch ``Logger`` once, so that jobs can log ``INFO`` lines while other code cannot."""
    is_enabled, handle = logging.Logger.isEnabledFor, logging.Logger.handle

    def is_captured(logger: logging.Logger, level: int) -> bool:
        log = current_log.get() if logging.INFO <= level < logging.WARNING else None
        return log is not None and log.should_capture_info_from(logger)

    def is_enabled_or_captured(self: logging.Logger, level: int) -> bool:
        return is_enabled(self, level) or (level >= logging.INFO and is_captured(self, level))

    def handle_unless_capture_only(self: logging.Logger, record: logging.LogRecord) -> None:
        if not (record.levelno and is_captured(self, record.levelno)):
            handle(self, record)

    logging.Logger.isEnabledFor = is_enabled_or_captured  # type: ignore[method-assign]
    logging.Logger.handle = handle_unless_capture_only  # type: ignore[method-assign]
