"""Masks the log records in which Django and Celery report an error of a job's code."""

import logging
import sys
from typing import Final

from backwave_django.jobs.masking.quotes import JobSecrets

#: These call a job's code, such as a task, a receiver or a commit callback, and log what it raises.
_FRAMEWORKS: Final = frozenset({"django", "celery"})


def is_error_of_framework(record: logging.LogRecord) -> bool:
    """Return whether Django or Celery logs ``record`` with an exception, or while handling one."""
    return bool(record.exc_info or sys.exception()) and record.name.partition(".")[0] in _FRAMEWORKS


def mask_error_record(record: logging.LogRecord, secrets: JobSecrets) -> bool:
    """Mask ``record``, and return whether it has lost its exception, because that has a secret."""
    if (message := secrets.mask(record.getMessage())) != record.getMessage():
        record.msg, record.args = message, ()
    error = record.exc_info[1] if record.exc_info else None
    masked = secrets.mask_error(error)
    if isinstance(fields := vars(record).get("data"), dict):
        # The record of an error that the task expects has a traceback only in its fields.
        described = secrets.mask_error(sys.exception()) if error is None else masked
        vars(record)["data"] = _mask_celery_fields(fields, described, secrets)
    if masked is None:
        return False
    record.exc_info = (type(masked), masked, None)
    record.exc_text = None
    return True


def _mask_celery_fields(
    fields: dict[str, object], masked_error: BaseException | None, secrets: JobSecrets
) -> dict[str, object]:
    """Mask the fields in which Celery describes an error, which structured logs print."""
    masked_fields = {
        name: secrets.mask_traceback(value) if isinstance(value, str) else value
        for name, value in fields.items()
    }
    if "traceback" in fields and masked_error is not None:
        masked_fields["traceback"] = str(masked_error)
    return masked_fields
