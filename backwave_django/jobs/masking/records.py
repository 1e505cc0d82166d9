"""Masks the log records in which Django and Celery report an error of a job's code."""

import logging
import sys
from typing import Final

from backwave_django.jobs.masking.quotes import JobSecrets
from backwave_django.logs import mask_error

#: These call a job's code, such as a task, a receiver or a commit callback, and log what it raises.
_FRAMEWORKS: Final = frozenset({"django", "celery"})


def is_error_of_framework(record: logging.LogRecord) -> bool:
    """Return whether Django or Celery logs ``record`` with an exception, or while handling one."""
    return bool(record.exc_info or sys.exception()) and record.name.partition(".")[0] in _FRAMEWORKS


def mask_error_record(record: logging.LogRecord, secrets: JobSecrets) -> bool:
    """Mask ``record``, and return whether it has lost its exception, because that has a secret."""
    if (message := secrets.mask(record.getMessage())) != record.getMessage():
        record.msg, record.args = message, ()
    # Celery adds the error and its traceback as fields, which structured logs print.
    if isinstance(fields := vars(record).get("data"), dict):
        vars(record)["data"] = {
            name: secrets.mask_traceback(value) if isinstance(value, str) else value
            for name, value in fields.items()
        }
    error = record.exc_info[1] if record.exc_info else None
    if (masked := mask_error(error, secrets.mask_traceback)) is None:
        return False
    record.exc_info = (type(masked), masked, None)
    record.exc_text = None
    return True
