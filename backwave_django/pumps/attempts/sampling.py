"""Samples the threads and tasks of an attempt that runs in this process."""

import asyncio
import threading
from collections.abc import Iterable, Iterator
from datetime import datetime, timedelta
from itertools import islice
from typing import Final

from backwave_django.core.lifecycle.stacks import StackSample
from backwave_django.jobs.masking.quotes import get_attempt_secrets
from backwave_django.logs import warn_once
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.stacks import frames
from backwave_django.pumps.stacks.formatting import format_stacks, parse_dump

_FIRST_SAMPLE_AFTER: Final = timedelta(seconds=10)
_SAMPLE_EVERY: Final = timedelta(seconds=5)
#: Thousands of tasks may be waiting for the one that hangs.
_MAX_TASKS: Final = 10_000
_IN_TASK: Final = "In a task of the job:"
_IN_THREAD: Final = "In a thread of the job:"


def sample_if_due(
    assignment: Assignment, *, now: datetime, owns_process: bool = False
) -> StackSample | None:
    """Renew the sample of an attempt that has been running for a while, and return any new one."""
    began_at, last = assignment.began_at, assignment.sample
    if began_at is None or now - began_at < _FIRST_SAMPLE_AFTER:
        return None
    if last is not None and abs(now - last.taken_at) < _SAMPLE_EVERY:
        return None
    if not (text := read_stacks(assignment, owns_process=owns_process)):
        return None
    assignment.sample = StackSample(text, now)
    return assignment.sample


def read_stacks(assignment: Assignment, *, owns_process: bool = False) -> str:
    """Return the frames at which an attempt is now, or ``""``.

    With ``owns_process``, all threads of this process belong to the attempt.
    """
    if assignment.is_in_other_process or not frames.can_read_frames():
        return ""
    text = _format_safely(assignment, _iter_stacks(assignment, owns_process=owns_process))
    return "" if assignment.has_ended else text  # Its thread may have gone on to the next job.


def read_dump(assignment: Assignment, dump: str) -> str:
    """Return the frames in what ``faulthandler`` wrote when an attempt's process was aborted."""
    return _format_safely(assignment, ((_IN_THREAD, stack) for stack in parse_dump(dump)))


def _format_safely(assignment: Assignment, stacks: Iterable[tuple[str, frames.Stack]]) -> str:
    try:
        text = format_stacks(stacks)
        secrets = assignment.log.secrets if assignment.log else get_attempt_secrets(assignment.job)
        return secrets.mask_for_storage(text, max_chars=len(text))
    except Exception as error:
        warn_once("could not read the stack of a job: %s", type(error).__name__)
        return ""


def _iter_stacks(
    assignment: Assignment, *, owns_process: bool
) -> Iterator[tuple[str, frames.Stack]]:
    """Yield the stack of the job function, then those of other threads and of its other tasks."""
    thread_id = assignment.thread.ident if assignment.thread else None
    if main_task := assignment.signals.task:
        yield _IN_TASK, frames.read_task(main_task)
    others = [each.ident for each in threading.enumerate()] if owns_process else []
    for each in filter(None, (thread_id, *assignment.list_calling_threads(), *others)):
        yield _IN_THREAD, frames.read_thread(each)
    if assignment.tasks is not None:
        tasks = assignment.tasks.all()
    else:  # Any event loop is the job's own.
        loop = main_task.get_loop() if main_task else frames.find_event_loop(thread_id)
        tasks = asyncio.all_tasks(loop) if loop else set()
    stacks = {frames.read_task(task) for task in islice(tasks, _MAX_TASKS) if task is not main_task}
    yield from ((_IN_TASK, stack) for stack in sorted(stacks))
