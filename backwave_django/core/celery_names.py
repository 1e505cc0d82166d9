"""The job names of Celery's tasks, as they are stored and as they are shown."""

import re
from collections.abc import Container
from typing import Final

CELERY_JOB_PREFIX: Final = "celery:"


def escape_task_name(task_name: str) -> str:
    """Return the stored name of a Celery task's jobs, which may still be too long.

    A task's name may contain any character, but a job's may not. So the task ``mail:send`` is
    stored as ``celery:mail:3a:send``, and shown as ``celery:mail:send``.
    """
    escaped = re.sub(r"[^A-Za-z0-9_.-]", lambda match: f":{ord(match[0]):x}:", task_name)
    return CELERY_JOB_PREFIX + escaped


def readable_job_name(wire_name: str) -> str:
    """Return a stored job name as it is shown. Names with control characters stay escaped."""
    task_name = _unescape_task_name(wire_name)
    return CELERY_JOB_PREFIX + task_name if task_name and task_name.isprintable() else wire_name


def stored_job_name(text: str, known: Container[str]) -> str:
    """Return the stored form of a job name, or of a prefix with ``*``, in either spelling.

    A name such as ``celery:v:1:send`` could be both, so the ``known`` names decide first.
    """
    if not text.startswith(CELERY_JOB_PREFIX) or text in known:
        return text
    # The text stays as it is if it is a valid stored name, unless its escaped form is known.
    # Otherwise, it is escaped, and keeps any ``*`` at its end.
    name = text.removesuffix("*")
    escaped = escape_task_name(name.removeprefix(CELERY_JOB_PREFIX))
    if escaped not in known and _unescape_task_name(name):
        return text
    wildcard = text.removeprefix(name)
    return escaped + wildcard


def _unescape_task_name(wire_name: str) -> str | None:
    if not wire_name.startswith(CELERY_JOB_PREFIX):
        return None
    escaped = wire_name.removeprefix(CELERY_JOB_PREFIX)
    task_name = re.sub(r":([0-9a-f]{1,5}):", lambda match: chr(int(match[1], 16)), escaped)
    # A name that ``escape_task_name`` could not have produced is not an escaped name.
    return task_name if escape_task_name(task_name) == wire_name else None
