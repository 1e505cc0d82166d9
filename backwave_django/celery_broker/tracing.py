"""One attempt of a task: Celery's tracer runs it, and ``endings`` decides the job's outcome."""

import os
import threading
import time
from collections.abc import Callable
from datetime import datetime
from functools import partial, wraps
from typing import Any, Final

from celery import signals, states
from celery.app import trace
from celery.exceptions import TaskPredicate
from celery.worker.request import Request

from backwave_django.celery_broker.apps import primary_celery_app
from backwave_django.celery_broker.connections import call_with_reconnect, is_test_harness_active
from backwave_django.celery_broker.endings import finish_attempt
from backwave_django.celery_broker.interrupts import (
    run_interruptible_by_revoke,
    run_with_soft_time_limit,
)
from backwave_django.celery_broker.messages import (
    ANY_REVOCATION_KEY,
    HOSTNAME,
    Message,
    revocation_key,
)
from backwave_django.celery_broker.replacements import defer_replacement
from backwave_django.celery_broker.results import patch_result_backend
from backwave_django.celery_broker.retries import build_request
from backwave_django.celery_broker.task_attempts import (
    TaskAttempt,
    current_task_attempt,
    task_ended_marker_key,
)
from backwave_django.celery_broker.time_limits import get_time_limits
from backwave_django.celery_broker.worker import FakeWorker
from backwave_django.core.errors import UsageError
from backwave_django.core.signals import Cancelled, RetryAfter, Snooze
from backwave_django.jobs.runtime.context import JobContext
from backwave_django.logs import warn_once
from backwave_django.pumps.attempts.subprocesses import release_if_subprocess_was_stopped
from backwave_django.pumps.forks import exit_if_forked
from backwave_django.pumps.joblog import current_log
from backwave_django.store import celery_results as tables

_build_lock: Final = threading.Lock()


class CeleryTaskRunner:
    """Runs the jobs of one Celery task through Celery's tracer.

    Worker threads share it.
    """

    def __init__(self, task: Any) -> None:
        self._task = task
        self._traced_function: object = None
        self._trace: Any = None
        #: When the database last had no revoked task IDs.
        self._no_revocations_at: datetime | None = None

    def run(self, message: Message, ctx: JobContext) -> str | None:
        """Run a message's task.

        Return ``None``, or a note such as "replaced by another task".
        """
        task = self._task
        request = build_request(task, message, ctx)
        # Mask the arguments that a custom ``argsrepr`` hides in the job's log. This happens here,
        # because only ``request`` has them decoded, whatever their serializer is.
        if hidden := message.list_hidden_arguments(request):
            log = current_log.get()
            assert log is not None, "each attempt has a log"
            log.secrets.add_values(hidden)
        markers = self._read_revoked_or_ended_keys(message, request.id, ctx)
        if task_ended_marker_key(ctx.job_id) in markers:
            return "an earlier attempt has finished the task"
        if markers:
            raise Cancelled("revoked")
        patch_result_backend(task.backend)
        attempt = TaskAttempt(ctx, request)
        token = current_task_attempt.set(attempt)
        try:
            info = attempt.trace_then_run_deferred_calls(partial(self._run_tracer, request))
            return finish_attempt(attempt, message, info)
        finally:
            current_task_attempt.reset(token)

    def _read_revoked_or_ended_keys(
        self, message: Message, task_id: str, ctx: JobContext
    ) -> set[str]:
        """Return the stored keys that mark this task as revoked or as already ended.

        ``revoke`` cancels the jobs that exist, and leaves a marker for those that arrive later. So
        most jobs of a backlog need no query.

        The query reads two more keys, which stop no task. ``ANY_REVOCATION_KEY`` exists if any ID
        has been revoked lately. The *past* key says that this ID was revoked earlier, and only
        causes a warning.
        """
        job = ctx.leased
        stamps = message.revocation_keys_for_stamps()
        is_older = self._no_revocations_at is not None and job.created_at < self._no_revocations_at
        # If the job already existed when we last saw no revocations, a later ``revoke`` of its ID
        # has found the job itself. On its first run, it cannot have ended either. That leaves a
        # revocation by a stamp.
        if is_older and job.run == 1 and not stamps:
            return set()
        now = job.expires_at - ctx.lease_left  # by the database's clock, or a little earlier
        past_revocation_key = revocation_key(task_id, is_past=True)
        names = [
            ANY_REVOCATION_KEY,
            past_revocation_key,
            task_ended_marker_key(ctx.job_id),
            revocation_key(task_id),
            *stamps,
        ]
        stored_keys = set(call_with_reconnect(partial(tables.read_stored_values, names)))
        self._no_revocations_at = None if ANY_REVOCATION_KEY in stored_keys else now
        markers = stored_keys - {ANY_REVOCATION_KEY, past_revocation_key}
        if past_revocation_key in stored_keys and not markers and job.run == 1:
            warn_once("%s runs with a revoked ID: a revocation stops only one job", job.wire_name)
        return markers

    def _run_tracer(self, request: Any) -> Any:
        """Run the task and its hooks.

        Return Celery's ``TraceInfo``, or ``None`` for a success.
        """
        if signals.task_received.receivers:
            signals.task_received.send(sender=FakeWorker(request.app), request=request)
        # Only a custom ``Request`` needs these calls. Celery's own just updates worker statistics.
        has_hooks = type(request) is not Request
        if has_hooks:
            request.on_accepted(os.getpid(), time.perf_counter())
        # The tracer is built on the first run, and again whenever a test has replaced the function.
        if self._task.run is not self._traced_function:
            self._instrument_task_and_build_tracer()
        value, info, runtime, text = self._trace(
            request.id, request.args, request.kwargs, request.request_dict
        )
        if has_hooks or (info is not None and info.state == states.REJECTED):
            # Despite its name, Celery calls ``on_success`` for failures too, with 1 as the first
            # item. Even its own ``Request`` needs the call to act on a task that raised ``Reject``.
            request.on_success((0, text, runtime) if info is None else (1, value, runtime))
        return info

    def _instrument_task_and_build_tracer(self) -> None:
        """Wrap the task's current function, and build a tracer that calls it.

        ``on_replace`` and a custom ``__call__`` are wrapped only the first time, because they keep
        their wrappers when a test replaces ``run``.
        """
        task = self._task
        with _build_lock:
            if task.run is not self._traced_function:
                trace.setup_worker_optimizations(primary_celery_app(), HOSTNAME)
                task.run = _wrap_task_function(task, task.run)
                if self._trace is None:
                    task.on_replace = partial(defer_replacement, task, task.on_replace)
                    if trace.task_has_custom(task, "__call__"):  # The tracer then calls that.
                        type(task).__call__ = _wrap_task_function(task, type(task).__call__)
                self._trace = trace.build_tracer(task.name, task, hostname=HOSTNAME, app=task.app)
                # This is read last, because monitoring libraries wrap it while the tracer is built.
                self._traced_function = task.run


def _wrap_task_function(task: Any, run: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a Celery task's function to apply time limits to it alone, and record its return.

    If a ``__call__`` and the ``run`` inside it are both wrapped, only the outer wrapper acts.
    """

    @wraps(run)
    def guarded(*args: Any, **kwargs: Any) -> Any:
        attempt = current_task_attempt.get()
        if attempt is None or attempt.has_begun or attempt.request.task is not task:
            return run(*args, **kwargs)
        attempt.has_begun = True
        call = partial(_call_and_exit_if_forked, partial(run, *args, **kwargs))
        seconds = get_time_limits(task, attempt.request.time_limits).soft
        if seconds and not is_test_harness_active():
            announce = partial(attempt.request.on_timeout, True, seconds)  # noqa: FBT003 - Celery's
            call = partial(run_with_soft_time_limit, call, seconds, announce)
        try:
            value = attempt.call_and_close_open_transaction(
                partial(run_interruptible_by_revoke, call, attempt.ctx)
            )
        except (RetryAfter, Snooze) as error:  # Celery would fail the task, and we would run it.
            raise UsageError(f"a Celery task cannot raise {error!r}: use self.retry()") from error
        except Exception as error:
            # This comes before Celery stores a failure and calls errbacks. A retry is no failure.
            # A task that must not start twice cannot be released, so it fails as in Celery.
            if not (isinstance(error, TaskPredicate) or attempt.ctx.leased.at_most_once):
                release_if_subprocess_was_stopped(error, attempt.ctx.signals)
            raise
        if attempt.ctx.signals.timed_out or attempt.ctx.signals.cancel_reason == "lease_lost":
            raise Cancelled("the attempt has already ended")
        attempt.has_returned = True
        return value

    return guarded


def _call_and_exit_if_forked(call: Callable[[], Any]) -> Any:
    """Call a task's function.

    A child that it forks exits on return, so it stores no result.
    """
    process = os.getpid()
    try:
        return call()
    finally:
        exit_if_forked(process)
