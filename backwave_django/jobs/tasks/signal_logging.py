"""Makes the errors that Django logs while it sends a task's signals safe for the attempt.

Django logs a failed task with its exception, and likewise a receiver that raises. By default, both
records are mailed to ``ADMINS``, which causes two problems:

- The exception may quote a secret of the task.
- With ``MAILERS``, the handler raises if the mail server is down. ``send_robust()`` then logs that,
  raises again, and skips the remaining receivers.

So while ``send_task_signal`` runs, a logging filter masks each error record, and catches the
exceptions of its handlers.
"""

import logging
from contextvars import ContextVar
from functools import cache
from typing import Final

from django.dispatch import Signal

from backwave_django.jobs.masking.quotes import get_attempt_secrets
from backwave_django.jobs.masking.records import mask_error_record
from backwave_django.jobs.runtime.context import JobContext
from backwave_django.logs import IS_FINAL_FAILURE, SafeLogger

logger = SafeLogger("backwave.job")

_TASK_LOGGERS: Final = ("django.tasks", "django_tasks")
#: The attempt whose signal is being sent.
_sender: Final[ContextVar[JobContext | None]] = ContextVar("backwave_signal_sender", default=None)


def send_task_signal(signal: Signal, ctx: JobContext) -> None:
    """Send ``signal`` with the attempt's result to all receivers. Their errors are only logged."""
    _install_filter()
    result = ctx.task_result
    assert result is not None, "it is set when the attempt starts"
    token = _sender.set(ctx)
    try:
        signal.send_robust(type(result.task.get_backend()), task_result=result)
    finally:
        _sender.reset(token)


@cache
def _install_filter() -> None:
    for name in (*_TASK_LOGGERS, "django.dispatch"):
        source = logging.getLogger(name)
        source.addFilter(_SafeHandling(source))


class _SafeHandling:
    """A logging filter that masks an error record, and keeps its handlers from raising.

    A filter normally runs before the handlers, so it cannot catch their exceptions. This one calls
    the remaining filters and the handlers itself, and then returns false to drop the record.
    """

    def __init__(self, source: logging.Logger) -> None:
        self._source = source

    def __call__(self, record: logging.LogRecord) -> bool:
        ctx = _sender.get()
        if ctx is None or record.levelno < logging.ERROR:
            return True
        try:
            _mask(record, ctx)
            self._filter_further_and_handle(record)
        except Exception as error:
            # Without a traceback, which would include the task's own exception.
            logger.warning("job %s: a handler of %s failed: %r", ctx.job_id, record.name, error)
        return False

    def _filter_further_and_handle(self, record: logging.LogRecord) -> None:
        filters, later = self._source.filters, logging.Filterer()
        later.filters = filters[filters.index(self) + 1 :]
        result: object = later.filter(record)  # This can be another record.
        if result:
            self._source.callHandlers(result if isinstance(result, logging.LogRecord) else record)


def _mask(record: logging.LogRecord, ctx: JobContext) -> None:
    has_lost_exception = mask_error_record(record, get_attempt_secrets(ctx.leased))
    if has_lost_exception and record.name in _TASK_LOGGERS:
        # Masking has replaced the exception, by which Sentry would recognize a failure that it
        # already has. These fields identify the failure instead.
        vars(record).update({IS_FINAL_FAILURE: True, "job_type": ctx.wire_name})
