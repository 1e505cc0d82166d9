"""Turns the message of a Celery task into a job, and enqueues it.

The transport calls ``publish`` for each ``delay()`` or ``apply_async()``. If the sender is itself a
running task, its ``TaskAttempt`` may hold the message back, to enqueue it when the attempt ends.
"""

from functools import partial
from typing import Any

from kombu.exceptions import OperationalError
from msgspec.structs import replace

from backwave_django.celery_broker.apps import (
    BrokerOptions,
    backwave_queue_name,
    guess_priority_order,
    primary_celery_app,
)
from backwave_django.celery_broker.clocks import shift_to_virtual_clock
from backwave_django.celery_broker.connections import (
    call_outside_event_loop,
    call_outside_transaction,
    jobs_connection,
)
from backwave_django.celery_broker.job_type import CeleryTaskJobType, get_task_job_type
from backwave_django.celery_broker.messages import Message, task_wire_name
from backwave_django.celery_broker.results import patch_result_backend, record_uncommitted_task
from backwave_django.celery_broker.task_attempts import (
    current_task_attempt,
    insert_jobs,
    job_exists,
)
from backwave_django.core.bounds import MAX_PRIORITY
from backwave_django.core.errors import StoreUnavailable
from backwave_django.core.lifecycle.job import NewJob
from backwave_django.core.lifecycle.workflows import CELERY_BEAT_JOB_TYPE
from backwave_django.core.strings import shorten_with_hash
from backwave_django.jobs.declare.job_type import Declaration, JobType
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.enqueue.enqueue import BoundOptions, warn_if_in_other_database_transaction
from backwave_django.jobs.runtime.context import current, note_enqueue
from backwave_django.logs import warn_in_job, warn_once


class _PreEncodedJobType:
    """A proxy for a job type, which makes ``new_job`` store a message that is already encoded.

    ``new_job`` works out the job's options, limit keys and owner. It would also encode the
    arguments, but Celery has already serialized those.
    """

    def __init__(self, job_type: JobType[..., Any], payload: str) -> None:
        self._job_type = job_type
        self._payload = payload

    def __getattr__(self, name: str) -> Any:
        return getattr(self._job_type, name)

    def encode(self, *_call: object) -> str:
        return self._payload


def publish(message: Message, queue: str, options: BrokerOptions) -> None:
    """Enqueue a job for a Celery message.

    The job joins the caller's transaction, unless the ``outside_transaction`` option matches it.
    """
    name = message.headers["task"]
    job_type = get_task_job_type(name)
    if job_type is None:
        registry.load()  # Without its module, the job would not count against its rate limit.
        job_type = get_task_job_type(name)
    app = primary_celery_app() if job_type is None else job_type.task.app
    attempt = current_task_attempt.get()
    task_id = message.headers["id"]
    # A task that sends itself again, as for a retry, keeps its arguments hidden.
    if attempt is not None and (attempt.request.id, attempt.request.type) == (task_id, name):
        message = message.with_custom_reprs_from(attempt.request.request_dict)
    job = _build_job_from_message(
        job_type or _make_placeholder_job_type(name),
        message,
        backwave_queue_name(app, queue),
        app,
        options,
    )
    if attempt is not None and attempt.try_defer_message(job, message):
        return
    note_enqueue([job])
    patch_result_backend(app.backend)
    try:
        # What a task sends as it ends must be committed with its result, whatever the option says.
        if options.publishes_outside_transaction(name) and not (attempt and attempt.is_ending):
            call_outside_transaction(partial(insert_jobs, [job]))
        else:
            warn_if_in_other_database_transaction(job.wire_name)
            call_outside_event_loop(partial(_insert_with_reconnect, job))
            if attempt is not None:
                attempt.last_sent_job_id = job.id
                # One of the task's hooks has begun this transaction, and may still roll it back.
                if attempt.is_in_hook_transaction and attempt.postponed_backend_calls is not None:
                    attempt.postponed_backend_calls.append(partial(_reinsert_if_rolled_back, job))
            record_uncommitted_task(task_id)
    except StoreUnavailable as error:  # Callers of Celery catch this class.
        raise OperationalError(str(error)) from error


def _reinsert_if_rolled_back(job: NewJob) -> None:
    """Insert a job again if the hook's transaction that inserted it was rolled back."""
    if not job_exists(job.id):
        _insert_with_reconnect(job)


def _insert_with_reconnect(job: NewJob) -> None:
    """Insert a job.

    Like Celery, connect again if the connection was lost while it was idle.
    """
    connection = jobs_connection()
    was_open = connection.connection is not None
    try:
        insert_jobs([job])
    except StoreUnavailable:
        # Outside a job, the store has already closed a connection that is lost.
        is_closed = connection.connection is None
        is_lost = was_open if is_closed else not connection.is_usable()
        # Without autocommit, the caller's transaction was lost too, so the caller must know.
        if not (is_lost and connection.autocommit):
            raise
        connection.close()
        if current() is not None:
            warn_in_job(
                "its connection was lost before it sent a task, so it continues on a new database "
                "session, without any settings or locks that it had in the old one"
            )
        if not job_exists(job.id):  # Maybe only the response was lost.
            insert_jobs([job])


def _make_placeholder_job_type(task_name: str) -> JobType[..., Any]:
    """Return a placeholder job type for a Celery task whose code only other processes have."""
    return JobType(_placeholder_function, Declaration(wire_name=task_wire_name(task_name)))


def _placeholder_function(*_args: object, **_kwargs: object) -> None:
    """Do nothing.

    This stands in for a task that this process lacks, and is never called.
    """


def _build_job_from_message(
    job_type: JobType[..., Any], message: Message, queue: str, app: Any, options: BrokerOptions
) -> NewJob:
    """Return the job for a message, with Celery's options translated into Backwave's."""
    # Options that only repeat the task's own are not set, so that JOB_OPTIONS can override them.
    limit = message.hard_time_limit
    own_limit = job_type.task.time_limit if isinstance(job_type, CeleryTaskJobType) else None
    overrides_timeout = limit and limit != own_limit
    target: Any = _PreEncodedJobType(job_type, message.to_payload(job_type.parameters.ordered))
    bound: BoundOptions[..., Any] = BoundOptions(target).options(
        queue=None if queue == job_type.code_declaration.queue else queue,
        priority=_convert_priority(message, app, options),
        timeout=limit if overrides_timeout else None,
        about=shorten_with_hash(message.headers["id"]),
    )
    args = ()
    kwargs = {}
    # The arguments are decoded only if a limit key or the owner depends on them.
    if callable(job_type.owner) or any(limit.by for limit in job_type.limits):
        args, kwargs, _embed = message.to_kombu_message([str(message.content_type)]).payload
    job = bound.new_job(args, kwargs)
    ctx = current()
    # A job that runs an entry of Celery's beat only sends the task, which inherits its schedule.
    if ctx is not None and ctx.leased.wire_name == CELERY_BEAT_JOB_TYPE:
        job = replace(job, schedule=ctx.leased.schedule)
    times = [message.get_datetime_header(header, app) for header in ("eta", "expires")]
    if not any(times):
        return job
    due_at, deadline = shift_to_virtual_clock(times)
    # These are set directly, because ``options()`` refuses a deadline before the due time. Celery
    # accepts such a task, and revokes it later.
    return replace(job, due_at=due_at, deadline=deadline)


def _convert_priority(message: Message, app: Any, options: BrokerOptions) -> int | None:
    """Return the job's priority, or ``None`` if the message has none or 0.

    In Backwave, a higher number starts first. In Celery that depends on the broker, so the number
    is negated for a project that expects low numbers first.
    """
    number = min(max(int(message.properties.get("priority") or 0), 0), MAX_PRIORITY)
    if not number:
        return None
    order = options.priorities or guess_priority_order(app)
    if not options.priorities:
        text = 'a task has a priority, assuming "%s": set "priorities" in broker_transport_options'
        warn_once(text, order)
    return number if order == "high_first" else -number
