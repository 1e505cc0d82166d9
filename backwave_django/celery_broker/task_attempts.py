"""Commits a task's result together with the messages that it publishes last, exactly once.

Celery's tracer publishes the next steps, stores the result and counts the chord, one after the
other. A kill in between would lose a step, and another attempt would double one. So these messages
are held back, and one transaction writes them with the result and a marker that the task has ended.
An attempt or observer that finds the marker has nothing left to do.

The messages of ``retry`` and ``replace`` are held too. Celery publishes them and then raises, so a
task's own ``transaction.atomic()`` would roll them back.

One hook may begin a transaction that another ends, so writes of results can be postponed until
then.

The ``django-db`` result backend counts each end of a chord's member, so it would count a requeued
member twice. ``_count_chord_member_once`` replaces that counting.
"""

import sys
from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from typing import Any, Final, NamedTuple
from uuid import UUID

from celery import maybe_signature, states
from celery.exceptions import Retry
from celery.utils.imports import symbol_by_name
from django.apps import apps
from django.db import router
from django.db.transaction import TransactionManagementError, atomic

from backwave_django import telemetry
from backwave_django.celery_broker.connections import (
    call_with_reconnect,
    is_autocommit_off,
    jobs_connection,
)
from backwave_django.celery_broker.messages import Message
from backwave_django.core.lifecycle.job import NewJob
from backwave_django.core.strings import shorten_with_hash
from backwave_django.jobs import ports
from backwave_django.jobs.runtime.carried import switch_to_public_schema
from backwave_django.jobs.runtime.context import JobContext
from backwave_django.jobs.tags import RERUN_OF_TAG
from backwave_django.store import celery_results as tables

_FOLLOW_UP_KEYS: Final = ("chain", "chord", "callbacks")
_DJANGO_RESULTS_APP: Final = "django_celery_results"
_UNCOMMITTED_TASKS_MESSAGE: Final = (
    "the task has sent tasks with autocommit off, and has not committed them: "
    "call transaction.commit() before it returns"
)


def insert_jobs(jobs: list[NewJob]) -> None:
    """Insert the jobs of Celery messages, on the calling thread's database connection."""
    telemetry.insert_in_producer_span(jobs, ports.get_ports().enqueue_store.enqueue)


def job_exists(job_id: UUID | None) -> bool:
    """Return whether the job ``job_id`` exists, as seen from this thread's connection."""
    with switch_to_public_schema():  # The jobs of Celery's messages carry no tenant.
        return job_id is not None and ports.get_ports().monitor.read_record(job_id) is not None


def task_ended_marker_key(job_id: UUID) -> str:
    """Return the key that marks a job's task as ended, with its next steps enqueued."""
    return f"ended:{job_id}"


def has_follow_up_tasks(request: Any) -> bool:
    """Return whether a chain, a chord or a callback follows this Celery request."""
    return any(request.request_dict.get(key) for key in _FOLLOW_UP_KEYS)


class HeldMessage(NamedTuple):
    """A message that is held back until its sender's attempt ends, with the job that it becomes."""

    job: NewJob
    message: Message


class TaskAttempt:
    """One attempt of a Celery task.

    It holds back some outgoing messages until the attempt ends.
    """

    def __init__(self, ctx: JobContext, request: Any) -> None:
        if RERUN_OF_TAG in ctx.tags:  # The original job has already sent these tasks.
            request.request_dict.update(dict.fromkeys(_FOLLOW_UP_KEYS))
        self.ctx: Final = ctx
        self.request: Final = request
        self.has_next_steps: Final = has_follow_up_tasks(request)
        #: Whether the task's function has been called, and whether it has returned.
        self.has_begun = False
        self.has_returned = False
        #: Whether Celery has stored the task's failure and called its errbacks.
        self.has_reported_failure = False
        #: Whether the last state that was stored for the task is ``FAILURE``, and its result.
        self.has_stored_failure = False
        self.stored_result: object = None
        self.held_messages: list[HeldMessage] = []
        #: Stands for the ``Retry`` of a held retry, in case the task catches it or never raises it.
        self.sent_retry: Retry | None = None
        #: The calls that publish the task's replacement.
        self.replacements: list[Callable[[], object]] = []
        #: Whether ``commit_result_and_messages`` is running.
        self.is_ending = False
        #: Whether the task is marked as ended, so that a retry from a hook needs a job of its own.
        self._has_ended = False
        #: The job of the last message that was written on the task's own connection.
        self.last_sent_job_id: UUID | None = None
        #: The calls of the result backend that wait for the hooks. ``None`` outside the tracer.
        self.postponed_backend_calls: list[Callable[[], object]] | None = None
        #: ``last_sent_job_id``, if the task has succeeded and left its commit to a hook.
        self._uncommitted_job_id: UUID | None = None
        #: Whether the function has ended in a transaction that a hook began, and may roll back.
        self.is_in_hook_transaction = False
        self._initial_atomic_depth = len(jobs_connection().atomic_blocks)
        if self.has_next_steps:
            _patch_chord_counting(request.task.backend)

    def call_and_close_open_transaction(self, call: Callable[[], object]) -> object:
        """Call the task. If it leaves autocommit off, close its connection, as Celery does.

        Otherwise, nothing would commit the result and the next steps. Raises
        ``TransactionManagementError`` if closing rolls back a task that this task has sent.
        """
        if is_autocommit_off() or len(jobs_connection().atomic_blocks) > self._initial_atomic_depth:
            # A hook has begun a transaction, so it is left for a later hook to end.
            # ``trace_then_run_deferred_calls`` then checks that the sent tasks were committed.
            try:
                value = call()
            finally:
                self.is_in_hook_transaction = True
            if is_autocommit_off() and job_exists(self.last_sent_job_id):
                self._uncommitted_job_id = self.last_sent_job_id
            return value
        # Only the task knows whether it has committed. So look for the job of its last message
        # before and after closing the connection: if the job vanishes, it was rolled back.
        sent_job_id = None
        try:
            value = call()
            if is_autocommit_off() and job_exists(self.last_sent_job_id):
                sent_job_id = self.last_sent_job_id
        finally:
            if is_autocommit_off():
                jobs_connection().close()
        if sent_job_id is not None and not job_exists(sent_job_id):
            raise TransactionManagementError(_UNCOMMITTED_TASKS_MESSAGE)
        return value

    def trace_then_run_deferred_calls[T](self, trace: Callable[[], T]) -> T:
        """Run a task with Celery's tracer, then make the result backend calls that were delayed.

        A hook may begin a transaction that a later hook rolls back. That must not undo the task's
        result, its errbacks, its next steps or what later hooks send.
        """
        calls = self.postponed_backend_calls = []
        try:
            traced = trace()
        finally:
            self.postponed_backend_calls = None
            if is_autocommit_off():
                jobs_connection().close()
        # Nothing else would commit the postponed calls, so they need autocommit. Closing was not
        # enough for that, because the project may turn it off for each new connection.
        if calls and not jobs_connection().in_atomic_block:
            call_with_reconnect(lambda: jobs_connection().set_autocommit(True))
        if self._uncommitted_job_id is not None and not job_exists(self._uncommitted_job_id):
            raise TransactionManagementError(_UNCOMMITTED_TASKS_MESSAGE)
        for call in calls:
            call()
        return traced

    def try_defer_message(self, job: NewJob, message: Message) -> bool:
        """Delay a retry or follow-up message until the task ends.

        Return whether it was delayed. No message is delayed while the result is being committed, or
        after the task has been marked as ended.
        """
        # A retry or a replacement has the task's own ID. Only a retry has a higher ``retries``.
        is_own = message.headers["id"] == self.request.id
        is_follow_up = self.has_returned and self.has_next_steps
        if self.is_ending or self._has_ended or not (is_own or is_follow_up):
            return False
        self.held_messages.append(HeldMessage(job, message))
        if is_own and (message.headers.get("retries") or 0) > self.request.request_dict["retries"]:
            self.sent_retry = Retry(exc=sys.exception())
        return True

    def commit_result_and_messages(
        self, store_result: Callable[[], object] = bool, *, is_final: bool = True
    ) -> None:
        """Commit a task's result with its delayed messages, unless another attempt has done so.

        ``is_final`` is false for a failure, because an operator may requeue the job. The default of
        ``store_result`` does nothing.
        """
        calls = [store_result, *self.replacements]
        jobs = [job for job, _message in self.held_messages]

        def commit() -> None:
            with tables.transaction():
                if is_final and not tables.try_create_marker(
                    task_ended_marker_key(self.ctx.job_id)
                ):
                    return
                for call in calls:
                    call()
                if jobs:
                    insert_jobs(jobs)
                if jobs_connection().needs_rollback:  # Django would roll back without a word.
                    raise TransactionManagementError("a query failed while the task was ending")

        self.held_messages = []
        self.replacements = []
        self.has_returned = False
        self.is_ending = True
        try:
            call_with_reconnect(commit)
            if is_final:
                self._has_ended = True
        finally:
            self.is_ending = False


current_task_attempt: Final[ContextVar[TaskAttempt | None]] = ContextVar(
    "backwave_celery_step", default=None
)


def get_running_attempt(task_id: object) -> TaskAttempt | None:
    """Return the Celery attempt that is running here if it has this task ID, or ``None``."""
    attempt = current_task_attempt.get()
    return attempt if attempt is not None and attempt.request.id == task_id else None


def _patch_chord_counting(backend: Any) -> None:
    """Install ``_count_chord_member_once`` on a ``django-db`` backend that does not have it yet."""
    model = getattr(backend, "TaskModel", None)
    is_django_db = model is not None and model.__module__.startswith(f"{_DJANGO_RESULTS_APP}.")
    if is_django_db and "on_chord_part_return" not in vars(backend):
        backend.on_chord_part_return = partial(
            _count_chord_member_once, backend, backend.on_chord_part_return
        )


def _count_chord_member_once(
    backend: Any,
    original: Callable[..., object],
    request: Any,
    state: str,
    *args: Any,
    **kwargs: Any,
) -> None:
    """Count a finished chord member for the ``django-db`` backend, once even after a requeue.

    For each chord, the backend keeps a counter, a row with the list of the members and the number
    of those that have not ended. It deletes that row at zero, but a failed member may still be
    requeued and succeed after that. So the first member that does not succeed saves a copy of the
    header: the counter's primary key and the list. From then on, this function does the counting,
    with a marker for each counted member.
    """
    name = shorten_with_hash(f"header:{request.group}")
    saved_header = tables.read_stored_values([name]).get(name)
    if saved_header is None and state == states.SUCCESS:
        # No member has failed yet, so none can be counted twice.
        original(request, state, *args, **kwargs)
        return
    model = apps.get_model(_DJANGO_RESULTS_APP, "ChordCounter")
    using = router.db_for_write(model)
    with tables.transaction(), atomic(using):
        counters = model.objects.using(using).select_for_update()
        counter = counters.filter(group_id=request.group).first()
        # A chord that is sent again has the same IDs, but a new counter.
        header = saved_header if counter is None else f"{counter.pk} {counter.sub_tasks}".encode()
        if header is None:
            return
        # Save a header that is new. Without a counter to lock, the write also makes the members
        # wait for each other.
        if counter is None or header != saved_header:
            tables.write_value(name, header, is_final=False, keep_for=tables.MARKER_RETENTION)
        counter_pk, _space, members = header.decode().partition(" ")
        chord = f"{request.group}:{counter_pk}"
        is_new = tables.try_create_marker(shorten_with_hash(f"counted:{chord}:{request.id}"))
        if counter is not None:
            if is_new:
                counter.count -= 1
            if counter.count:
                counter.save(update_fields=["count"])
                return
            counter.delete()
        # Each member has ended at least once, but a requeued one may be running again.
        results = model(group_id=request.group, sub_tasks=members).group_result(backend.app)
        is_ready = results.ready()
        outcome = "succeeded" if is_ready and results.successful() else "failed"
        # The marker lets the chord's body be triggered only once for each outcome.
        is_due = is_ready and tables.try_create_marker(shorten_with_hash(f"{outcome}:{chord}"))
    if is_due:
        trigger = symbol_by_name(f"{_DJANGO_RESULTS_APP}.backends.database:trigger_callback")
        trigger(backend.app, maybe_signature(request.chord, app=backend.app), results)
