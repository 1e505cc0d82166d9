"""Reads the stacks of an attempt's threads and tasks, so that operators can see where it hangs.

A slow attempt is sampled every 10 s, and again at its timeout. The attempt must be running in this
process. The text is stored, so the job's secrets are masked in it.
"""

import asyncio
import math
import threading
import time
from collections.abc import Callable
from datetime import datetime, timedelta
from itertools import islice
from typing import Any, Final

from backwave_django.core.lifecycle.stacks import StackSample
from backwave_django.jobs.masking.quotes import get_attempt_secrets
from backwave_django.logs import warn_once
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.stacks import frames
from backwave_django.pumps.stacks.formatting import format_stacks, parse_dump

_SAMPLE_INTERVAL: Final = timedelta(seconds=10)
#: Thousands of tasks may be waiting for the one that hangs.
_TASKS_PER_INTERVAL: Final = 10_000
_MIN_TASKS_PER_ATTEMPT: Final = 10
_IN_TASK: Final = "In a task of the job:"
_IN_THREAD: Final = "In a thread of the job:"


class _TaskBudget(threading.local):
    """Limits the tasks that each thread reads, so that many timeouts cannot delay a heartbeat."""

    _remaining = 0
    _renews_at = -math.inf

    def take(self, wanted: int) -> int:
        """Return how many of an attempt's tasks may be read now."""
        if (now := time.perf_counter()) >= self._renews_at:
            self._remaining = _TASKS_PER_INTERVAL
            self._renews_at = now + _SAMPLE_INTERVAL.total_seconds()
        granted = min(wanted, max(self._remaining, _MIN_TASKS_PER_ATTEMPT))
        self._remaining -= granted
        return granted


_task_budget: Final = _TaskBudget()


def sample_if_due(
    assignment: Assignment, *, now: datetime, owns_process: bool = False
) -> StackSample | None:
    """Renew the sample of an attempt that has been running for a while, and return any new one."""
    began_at = assignment.began_at
    last = assignment.sample
    if began_at is None or now - began_at < _SAMPLE_INTERVAL:
        return None
    # ``abs`` allows for a clock that has been set back.
    if last is not None and abs(now - last.taken_at) < _SAMPLE_INTERVAL:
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
    text = _read_safely(assignment, lambda: _format_attempt(assignment, owns_process=owns_process))
    return "" if assignment.has_ended else text  # Its thread may have gone on to the next job.


def read_dump(assignment: Assignment, dump: str) -> str:
    """Return the frames in what ``faulthandler`` wrote when an attempt's process was aborted."""
    return _read_safely(
        assignment, lambda: format_stacks((_IN_THREAD, stack) for stack in parse_dump(dump))
    )


def _read_safely(assignment: Assignment, read: Callable[[], str]) -> str:
    try:
        text = read()
        secrets = assignment.log.secrets if assignment.log else get_attempt_secrets(assignment.job)
        return secrets.mask_for_storage(text, max_chars=len(text))
    except Exception as error:
        warn_once("could not read the stack of a job: %s", type(error).__name__)
        return ""


def _format_attempt(assignment: Assignment, *, owns_process: bool) -> str:
    """Format the stack of the job function, then those of other threads and of its other tasks."""
    thread_id = assignment.thread.ident if assignment.thread else None
    main_task = assignment.signals.task
    stacks = [(_IN_TASK, frames.read_task(main_task))] if main_task else []
    others = [each.ident for each in threading.enumerate()] if owns_process else []
    thread_ids = filter(None, (thread_id, *assignment.list_calling_threads(), *others))
    stacks += [(_IN_THREAD, frames.read_thread(each)) for each in thread_ids]

    tasks = _find_tasks(assignment, thread_id) - {main_task}
    count = _task_budget.take(len(tasks))
    task_stacks = {frames.read_task(task) for task in islice(tasks, count)}
    stacks += [(_IN_TASK, stack) for stack in sorted(task_stacks)]
    text = format_stacks(stacks)
    unread = len(tasks) - count
    return f"{text}... {unread:,} more tasks, not sampled ...\n" if text and unread else text


def _find_tasks(assignment: Assignment, thread_id: int | None) -> set[asyncio.Task[Any]]:
    if tracked := assignment.tasks:
        return tracked.all()
    main_task = assignment.signals.task
    # The attempt is not on the shared event loop. So if it runs a loop, all tasks there are its
    # own.
    loop = main_task.get_loop() if main_task else frames.find_event_loop(thread_id)
    return asyncio.all_tasks(loop) if loop else set()
