"""The error events that Backwave sends to Sentry for failed jobs.

A failure is *final* if the job will not be retried. Only those are sent, unless ``REPORT_RETRIES``
is set. Celery's tasks are left to Sentry's own integration.
"""

import re
from functools import cache
from typing import Final

import sentry_sdk
lazy from sentry_sdk.types import Event, Hint

from backwave_django import telemetry
from backwave_django.conf import get_config
from backwave_django.core.lifecycle.interruptions import INTERRUPTION_ERROR_CLASS
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.observers import EndedJob
from backwave_django.core.lifecycle.outcomes import DEADLINE_FAILURE, Failure
from backwave_django.core.lifecycle.states import Cause
from backwave_django.jobs.masking.text import mask_text, mask_traceback
from backwave_django.logs import IS_FINAL_FAILURE
from backwave_django.telemetry.sentry import continue_trace, is_celery_task, log_and_suppress_errors

#: One frame of a traceback: its file, line number, function and, if present, source line.
_FRAME_PATTERN: Final = re.compile(r'(?m)^  File "(.*)", line (\d+), in (.*)\n(?:    (.*))?')
#: The source lines under a frame, with the markers below them.
_SOURCE_LINES_PATTERN: Final = re.compile(r'(?m)^(  File ".*\n)(?:    .*\n)+')
#: The indented lines of one stack. A heading stands between two stacks.
_STACK_PATTERN: Final = re.compile(r'(?m)^  File ".*\n(?:  .*\n)*')
#: What to report for the causes that may have no exception.
_FAILURE_BY_CAUSE: Final = {
    Cause.INTERRUPTED: Failure(
        INTERRUPTION_ERROR_CLASS, "the job was interrupted, and must not start twice"
    ),
    Cause.EXPIRED: DEADLINE_FAILURE,
}


def tag_scope(job: LeasedJob | EndedJob) -> None:
    """Put the job's ID, name, queue and attempt on all events of the current isolation scope.

    A shared call has no ID, because that of its leader would blame a job that may have succeeded.
    """
    tags = {"job_type": job.wire_name, "queue": job.queue, "attempt": job.attempt}
    if not (isinstance(job, LeasedJob) and job.followers):
        tags["job_id"] = job.job_id
    for key, value in tags.items():
        sentry_sdk.set_tag(key, str(value))


def should_report_failure(wire_name: str, *, is_final: bool) -> bool:
    """Return whether Backwave sends an event for a failed attempt of this job type."""
    return not is_celery_task(wire_name) and (is_final or get_config().sentry.report_retries)


def capture_exception(error: BaseException, *, is_final: bool) -> None:
    """Send the exception of an attempt: as an error, or as a warning if the job is retried."""

    def set_level_and_mechanism(event: Event, _hint: Hint) -> Event:
        # Sentry lists a chain of exceptions from the first cause to the one that was caught.
        outermost = event["exception"]["values"][-1]
        outermost["mechanism"] = (outermost.get("mechanism") or {}) | _exception_mechanism(
            is_final=is_final
        )
        event["level"] = "error" if is_final else "warning"
        return event

    with sentry_sdk.new_scope() as scope:
        scope.add_event_processor(set_level_and_mechanism)
        sentry_sdk.capture_exception(error)


def _exception_mechanism(*, is_final: bool) -> dict[str, object]:
    """Return Sentry's record of who caught an exception. A failure that is retried is "handled"."""
    return {"type": "backwave", "handled": not is_final}


def capture_failure(failure: Failure, *, wire_name: str, is_final: bool) -> None:
    """Send a failure that has no exception object, such as a timeout or a crash."""
    module, _dot, name = failure.error_class.rpartition(".")
    exception: dict[str, object] = {
        "module": module or None,
        "type": name,
        "value": mask_text(failure.message),
        "mechanism": _exception_mechanism(is_final=is_final),
    }
    traceback = _apply_source_context_option(failure.traceback)
    if frames := _parse_first_stack(traceback):
        exception["stacktrace"] = {"frames": frames}
    event: Event = {
        "level": "error" if is_final else "warning",
        "exception": {"values": [exception]},
        "transaction": wire_name,
        # By default, Sentry groups events into issues by their stacks. Here the stack only shows
        # where the job happened to be, if there is one, so one problem would become many issues.
        "fingerprint": ["backwave", wire_name, failure.error_class],
        "extra": {"traceback": mask_traceback(traceback)} if traceback else {},
    }
    sentry_sdk.capture_event(event)


def _apply_source_context_option(traceback: str) -> str:
    """Return ``traceback``, without its source lines if the project sends Sentry no source."""
    options = sentry_sdk.get_client().options
    # Versions 2 and 3 of Sentry's SDK have different options for this.
    is_off_in_version_2 = not options.get("include_source_context", True)
    is_off_in_version_3 = (options.get("data_collection") or {}).get("frame_context_lines") == 0
    if is_off_in_version_2 or is_off_in_version_3:
        return _SOURCE_LINES_PATTERN.sub(r"\1", traceback)
    return traceback


def _parse_first_stack(traceback: str) -> list[dict[str, object]]:
    """Return the frames of the job function, in Sentry's format.

    They are the first stack in ``traceback``. Further stacks show the job's other tasks or threads.
    """
    stack = _STACK_PATTERN.search(traceback)
    if stack is None:
        return []
    return [
        {
            "abs_path": file,
            "filename": file,
            "lineno": int(line),
            "function": function,
            "context_line": source,
        }
        for file, line, function, source in _FRAME_PATTERN.findall(stack[0])
    ]


@log_and_suppress_errors()
def add_traceback_to_scope(traceback: str) -> None:
    """Put a stored traceback on the events that others send from the current isolation scope.

    When a Celery task has failed outside its own code, Celery's log line causes the event. This
    adds the task's last stack to that event.
    """
    sentry_sdk.set_extra("traceback", mask_traceback(_apply_source_context_option(traceback)))


@log_and_suppress_errors()
def report_failure_outside_attempt(job: EndedJob) -> None:
    """Report a job that the store has dead-lettered or quarantined on its own.

    No running attempt reports such an end, for example when a deadline passes. Raises nothing.
    """
    if not should_report_failure(job.wire_name, is_final=True):
        return
    failure = Failure(job.error_class or job.cause, job.message or "")
    # Some causes have a fixed description. A job that was interrupted too often is described by its
    # last error instead, and needs a fixed description only if that error has no message.
    if not job.is_interrupted_too_often:
        failure = _FAILURE_BY_CAUSE.get(job.cause, failure)
    elif not job.message:
        failure = Failure(INTERRUPTION_ERROR_CLASS, "the job was interrupted too often")
    with sentry_sdk.isolation_scope() as scope:
        scope.clear_breadcrumbs()  # They tell what this thread has done, not what the job did.
        continue_trace(job.trace)
        tag_scope(job)
        capture_failure(failure, wire_name=job.wire_name, is_final=True)


@cache
def drop_duplicate_log_events() -> None:
    """Keep Sentry's logging integration from reporting a failure for a second time.

    Backwave also logs each failed attempt, and Sentry can turn such a log line into an event. Every
    attempt calls this function, and ``@cache`` makes it install the filter only once.
    """
    sentry_sdk.get_global_scope().add_event_processor(_drop_duplicate_event)


def _drop_duplicate_event(event: Event, hint: Hint) -> Event | None:
    """Return ``None`` for the log line of a failure that gets its own event, or else ``event``."""
    record = hint.get("log_record")
    # Only Backwave's log lines about failed attempts have this attribute.
    is_final = getattr(record, IS_FINAL_FAILURE, None)
    if is_final is None or not telemetry.reports_to_sentry():
        return event
    wire_name = vars(record)["job_type"]
    # Either Sentry's integration for Celery sends the failure's own event, or this module does.
    if is_celery_task(wire_name) or should_report_failure(wire_name, is_final=is_final):
        return None
    return event
