"""Keeps the log lines of a job function with its attempt.

While a job function runs, every record that is logged in its context is kept with the attempt, up
to a limit. In a job's own process, so are the records of its other threads. A record must pass the
filters of its logger, and then those of the logger ``backwave.stored_logs``.

To have the job's fields on records, name ``JobFilter`` in a handler's filters::

    "filters": {"job": {"()": "backwave_django.pumps.joblog.JobFilter", "default": "-"}}

The capture patches ``Logger``. It adds no handlers, and changes no levels. Where a project has set
no level, logging would drop ``INFO`` lines. Inside a job, such a line is stored with the attempt
anyway, but no handler sees it. It still passes its logger's filters, so that it can be redacted. It
therefore counts against a filter that limits the rate of lines.

The capture changes only the records in which Django or Celery quotes the job's error. Those reach
the handlers with the job's secrets masked.

A job's own process also writes its lines to its journal, which the pump can read even after a
crash. A *mistake* is a warning from ``warn_of_mistake``, which says that the project's code
probably does not do what its author means.
"""

import logging
import os
import sys
import threading
from bisect import bisect_right
from collections.abc import Iterable, Mapping
from contextvars import ContextVar
from copy import copy
from datetime import UTC, datetime
from functools import lru_cache
from io import TextIOBase
from itertools import accumulate
from typing import ClassVar, Final
from uuid import UUID
from weakref import ref

from backwave_django.conf import get_config
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.leases import PumpInfo
from backwave_django.core.strings import make_storable
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.masking.quotes import JobSecrets, get_attempt_secrets
from backwave_django.jobs.masking.records import is_error_of_framework, mask_error_record
from backwave_django.jobs.runtime.libraries import get_top_level_package, is_library_file
from backwave_django.logs import current_job_log
from backwave_django.pumps.reporting.attempt_log import JOB_LOG_FIELDS, job_log_fields
from backwave_django.pumps.reporting.journal import MAX_LINES, JournalWriter
from backwave_django.pumps.reporting.output import LineStream
from backwave_django.pumps.reporting.tracebacks import describe_exception, truncate_middle
lazy from backwave_django.pumps.reporting.progress import ProgressBuffer

#: A log is read next to the outcome. Longer logs belong in a logging system.
MAX_LOG_CHARS: Final = 16_000
_MAX_LINE_CHARS: Final = 1_000
#: The room for the note that says how many lines are missing from the middle of a log.
_GAP_NOTE_CHARS: Final = 40
#: Lines that people see while the attempt is running.
LIVE_TAIL_LINES: Final = 10
#: The filters of this logger apply to every stored line. Nothing is ever logged to it.
_STORED_LOGS: Final = logging.getLogger("backwave.stored_logs")
#: Exceptions that are raised in a job from outside, and that must reach the job even if they land
#: in this module. ``celery_broker.interrupts`` adds that of Celery's soft time limit, because it is
#: an ordinary ``Exception``, which we would otherwise swallow.
interruption_errors: Final[set[type[Exception]]] = set()
#: The logger and the level of a line for which ``isEnabledFor`` has returned true only because the
#: attempt's log wants it. ``handle`` then knows to keep that line from the handlers.
_line_for_attempt: Final[ContextVar[tuple[logging.Logger, int] | None]] = ContextVar(
    "backwave_line_for_attempt", default=None
)


class ProcessLog:
    """In a job's own process, the log for threads that are outside the attempt's context."""

    #: A ``JobLog`` with a journal sets this when it is created.
    current: ClassVar[JobLog | None] = None
    #: The threads that earlier jobs have left running. Their lines are not the current job's.
    leftover_threads: ClassVar[list[threading.Thread]] = []

    @classmethod
    def exclude_running_threads(cls) -> None:
        """Keep the lines of all other running threads out of the next job's log."""
        cls.leftover_threads = threading.enumerate()
        cls.leftover_threads.remove(threading.current_thread())


class JobLog:
    """The lines that one attempt has logged so far. Any of its threads may add to them.

    In the attempt's own process, the lines also go to ``journal``, from which the pump reads them.
    A process that the job forks leaves the log alone.
    """

    def __init__(
        self,
        job: LeasedJob,
        *,
        pump: PumpInfo | None,
        progress_buffer: ProgressBuffer,
        journal: JournalWriter | None = None,
    ) -> None:
        self._job = job
        self._pump = pump
        self._lines: list[str] = []
        self._pid = os.getpid()
        #: This is weak, so that it doesn't keep the record's exception and its frames alive.
        self._last_record: ref[logging.LogRecord] | None = None
        #: The output of ``ctx.stdout`` that has been flushed, but has no final line break yet.
        self._unfinished_lines: list[str] = []
        self._dropped_count = 0
        self._progress_text = ""
        self._progress_buffer = progress_buffer
        self._journal = journal
        self._secrets: JobSecrets | None = None
        #: The message template and the subject of each mistake that this log already has.
        self._mistakes: tuple[tuple[str, str], ...] = ()
        #: Only the first stream is used. Threads that race to create it may append more.
        self._streams: list[LineStream] = []
        #: Whether the attempt is over. Lines can still arrive after that, as when the garbage
        #: collector flushes the stream. They are kept out of heartbeats, which carry the lines of
        #: only so many attempts.
        self.has_ended = False
        if journal is not None:
            ProcessLog.current = self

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
        if not self._streams:
            stream = LineStream(
                add_line=lambda line: self.add(_make_output_record(line)),
                show_lines=self._show_unfinished_output,
                secrets=self.secrets.masked_when_cut,
                pid=self._pid,
            )
            self._streams.append(stream)
        return self._streams[0]

    def _show_unfinished_output(self, lines: list[str]) -> None:
        """Show flushed output that has no line break yet as part of the running job's log."""
        self._unfinished_lines = self._format_output(lines[-LIVE_TAIL_LINES:], is_masked=True)
        if self._journal is None:
            self._show_last_lines()
        elif not self.has_ended:
            self._journal.write_unfinished(self._unfinished_lines)

    def _show_last_lines(self) -> None:
        """Queue the end of the log for the next heartbeat, so that people can follow the job."""
        if not self.has_ended:
            lines = self._lines[-LIVE_TAIL_LINES:] + self._unfinished_lines
            self._progress_buffer.set_log_lines(self._job.lease_id, lines[-LIVE_TAIL_LINES:])

    def add_mistake(self, key: tuple[str, str], message: str) -> None:
        """Add the warning ``message`` about a mistake, unless this log already has it.

        ``key`` identifies the mistake by its message template and its subject, such as a job type.
        """
        if key not in self._mistakes:
            self.add(logging.LogRecord("backwave.job", logging.WARNING, "", 0, message, None, None))
            self._mistakes += (key,)

    def add_progress_text(self, text: str) -> None:
        """Add a progress message that no job may show, unless it repeats the last one."""
        if text and text != self._progress_text:
            self._progress_text = text
            self.add(_make_output_record(f"progress: {text}"))

    def add(self, record: logging.LogRecord) -> None:
        """Add ``record`` to the attempt's log, if ``HISTORY`` keeps details.

        This raises no error of its own.
        """
        # ``warn_of_mistake`` calls ``add_mistake``, and may then log the same template, which
        # arrives here as a second record.
        is_known_mistake = any(record.msg is text for text, _subject in self._mistakes)
        if is_known_mistake or os.getpid() != self._pid:
            return
        if self._last_record is not None and self._last_record() is record:
            return  # A handler has forwarded the record to another logger.
        self._last_record = ref(record)
        line = self._format(record)
        if line is None:
            return
        self._lines.append(line)
        if len(self._lines) > MAX_LINES:  # A verbose job must not grow the process.
            del self._lines[MAX_LINES // 2]
            self._dropped_count += 1
        if self._journal is None:
            self._show_last_lines()
        elif not self.has_ended:
            # Later lines, such as ``AttemptLogger``'s about the outcome, are not the job's.
            self._journal.write_line(line)

    def _format_output(self, lines: list[str], *, is_masked: bool = False) -> list[str]:
        formatted = (self._format(_make_output_record(line), is_masked=is_masked) for line in lines)
        return [line for line in formatted if line is not None]

    def _format(self, record: logging.LogRecord, *, is_masked: bool = False) -> str | None:
        """Return the line to store, or ``None`` if ``HISTORY`` or a filter rules it out."""
        if get_config().history != "detail":
            return None
        if _STORED_LOGS.filters:
            # Filters may change a record, and the project's handlers are still to get this one.
            if (filtered := _apply_filters(_STORED_LOGS, copy(record))) is None:
                return None
            record = filtered
        timestamp = datetime.fromtimestamp(record.created, UTC).time().isoformat("milliseconds")
        prefix = f"{timestamp} {record.levelname} {record.name}: "
        try:
            message = record.getMessage()
            if exception := _describe_logged_exception(record):
                message += f"\n{exception}"
            if not is_masked:
                room = _MAX_LINE_CHARS - len(prefix)
                # Masking searches the whole line for secrets, although only its start and end are
                # stored. That can take seconds for a megabyte of escaped text. It is as slow if a
                # line without spaces is flushed thousands of times, and a secret is as long as a
                # private key. A job avoids that by logging an excerpt.
                message = self.secrets.mask_for_storage(message, max_chars=room)
        except Exception as error:  # the handlers report it
            if type(error) in interruption_errors:
                raise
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
        package = get_top_level_package(logger.name)
        job_type = registry.declared(self._job.wire_name)
        is_job_package = job_type is not None and get_top_level_package(job_type.module) == package
        return is_job_package or not _is_library_package(package)

    def fields(self) -> Mapping[str, object]:
        """Return the job's ID, type and other fields that structured logging adds to each line."""
        return job_log_fields(self._job, pump=self._pump)

    def text(self, *, is_complete: bool = False) -> str | None:
        """Return the log so far, or ``None`` if it is empty. Safe from any thread.

        Unless the output ``is_complete``, it may have broken off in the middle of a secret.
        """
        lines = self._lines.copy()
        if self._streams:
            lines += self._format_output(
                self._streams[0].list_unfinished_lines(is_complete=is_complete)
            )
        return join_start_and_end(lines, dropped=self._dropped_count) if lines else None


def _describe_logged_exception(record: logging.LogRecord) -> str | None:
    """Return the exception that a record carries, as the filters for stored logs leave it."""
    text = record.exc_text  # No formatter has seen the record yet, so only a filter has set this.
    if not text and isinstance(record.exc_info, tuple) and record.exc_info[1] is not None:
        text = describe_exception(record.exc_info[1])
    if not (text and _STORED_LOGS.filters):
        return text
    # Most filters look only at a record's message, so they get this text as a message too.
    as_message = logging.LogRecord(record.name, record.levelno, "", 0, text, None, None)
    filtered = _apply_filters(_STORED_LOGS, as_message)
    return None if filtered is None else filtered.getMessage()


def _apply_filters(logger: logging.Logger, record: logging.LogRecord) -> logging.LogRecord | None:
    """Return ``record`` as the filters of ``logger`` leave it, or ``None`` if they drop it.

    A filter that raises must neither fail the job, nor let through what it was meant to hide.
    """
    try:
        result: object = logger.filter(record)
    except Exception as error:
        if type(error) in interruption_errors:
            raise
        note = f"<withheld, because a filter raised {type(error).__name__}>"
        return logging.LogRecord(record.name, record.levelno, "", 0, note, None, None)
    if isinstance(result, logging.LogRecord):  # A filter may return a new one.
        return result
    return record if result else None


def _make_output_record(line: str) -> logging.LogRecord:
    return logging.LogRecord("stdout", logging.INFO, "", 0, line, None, None)


def join_start_and_end(lines: list[str], *, dropped: int) -> str:
    """Join as many of the first and last lines as fit. ``dropped`` are missing from the middle."""
    text = "\n".join(lines)
    if not dropped and len(text) <= MAX_LOG_CHARS and len(lines) <= MAX_LINES:
        return text
    first, last = _count_lines_in_half(lines), _count_lines_in_half(reversed(lines))
    note = f"... {dropped + len(lines) - first - last:,} more lines ..."
    return "\n".join([*lines[:first], note, *lines[-last:]])


def _count_lines_in_half(lines: Iterable[str]) -> int:
    """Return how many of the first ``lines`` fit into half of a log, by size and by number."""
    sizes = list(accumulate(len(line) + 1 for line in lines))
    return min(bisect_right(sizes, (MAX_LOG_CHARS - _GAP_NOTE_CHARS) // 2), MAX_LINES // 2)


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
        log = _find_log()
        for name, value in (self._no_job_fields if log is None else log.fields()).items():
            if not hasattr(record, name):
                setattr(record, name, value)
        return True


@lru_cache(maxsize=1)
def install_job_log_capture() -> None:
    """Patch ``Logger`` once, so that each attempt stores the lines that it logs.

    Inside a job, ``isEnabledFor`` then also lets through the ``INFO`` lines that the attempt's log
    wants. ``handle`` stores such a line and stops there. ``callHandlers`` stores all other lines.

    A subclass of ``Logger`` may make several records after one ``isEnabledFor``, as by calling
    ``_log`` for each line. All but the first then reach the handlers, because they look like
    records that the job itself passes to ``handle``. A level of ``WARNING`` on that logger or on
    the handlers stops them.
    """
    is_enabled = logging.Logger.isEnabledFor
    handle = logging.Logger.handle
    call_handlers = logging.Logger.callHandlers

    def is_enabled_or_captured(self: logging.Logger, level: int) -> bool:
        if is_enabled(self, level):
            return True
        log = _find_log() if logging.INFO <= level < logging.WARNING else None
        if log is None or not log.should_capture_info_from(self):
            return False
        _line_for_attempt.set((self, level))
        return True

    def handle_or_only_store(self: logging.Logger, record: logging.LogRecord) -> None:
        is_requested = _line_for_attempt.get() == (self, record.levelno)
        if is_requested and not is_enabled(self, record.levelno):
            _store_line_for_attempt(self, record)
        else:  # The record would exist without us, as when a project passes on those of a queue.
            handle(self, record)

    def store_and_call_handlers(self: logging.Logger, record: logging.LogRecord) -> None:
        # ``handle`` calls this once the record has passed the logger's filters.
        if log := _find_log():
            log.add(record)
            _mask_if_error_of_framework(record, log)
        call_handlers(self, record)

    logging.Logger.isEnabledFor = is_enabled_or_captured  # type: ignore[method-assign]
    logging.Logger.handle = handle_or_only_store  # type: ignore[method-assign]
    logging.Logger.callHandlers = store_and_call_handlers  # type: ignore[method-assign]


def _mask_if_error_of_framework(record: logging.LogRecord, log: JobLog) -> None:
    try:
        if is_error_of_framework(record):
            mask_error_record(record, log.secrets)
    except Exception as error:  # The message has no text form, which the handlers report.
        if type(error) in interruption_errors:
            raise


def _find_log() -> JobLog | None:
    """Return the log that gets the caller's lines, if any."""
    if log := current_log.get():
        return log
    if ProcessLog.current is None:
        return None
    return None if threading.current_thread() in ProcessLog.leftover_threads else ProcessLog.current


def _store_line_for_attempt(logger: logging.Logger, record: logging.LogRecord) -> None:
    _line_for_attempt.set(None)
    log = _find_log()
    if log and (filtered := _apply_filters(logger, record)):
        log.add(filtered)
