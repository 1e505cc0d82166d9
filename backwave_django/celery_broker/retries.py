"""Makes every retry of a Celery task the next attempt of the same job.

The message that ``retry`` publishes is held back, and becomes the job's payload in the transaction
that records the failure. The job keeps its queue, priority, deadline and timeout unless the retry
changes them, so that what an operator has done to them holds.

Celery counts the retries in the header ``retries``. A stored message has that number minus the
attempts that its job has used, and ``count_retries`` adds those back. For example, after two
retries the stored header is usually still 0, and the task sees 0 + 2. A requeue resets the
attempts, and so gives the task fresh retries.
"""

from datetime import timedelta
from typing import Any

from msgspec.structs import replace

from backwave_django.celery_broker.clocks import time_until
from backwave_django.celery_broker.messages import Message
from backwave_django.celery_broker.task_attempts import HeldMessage, TaskAttempt
from backwave_django.core.durations import MAX_DURATION
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.outcomes import NextCall
from backwave_django.core.signals import RetryWithCall
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.masking.quotes import JobSecrets
from backwave_django.jobs.runtime.context import JobContext


def count_retries(message: Message, *, attempts: int) -> int:
    """Return ``request.retries`` after a job has used so many ``attempts`` for retries."""
    # The stored header can be negative, and so can the sum once a requeue has reset the attempts.
    return max(int(message.headers.get("retries") or 0) + attempts, 0)


def build_request(task: Any, message: Message, ctx: JobContext) -> Any:
    """Return Celery's ``Request`` for the attempt that ``ctx`` belongs to."""
    job = ctx.leased
    # Each earlier attempt of this job was a retry of the task, unless it crashed.
    attempts = max(job.spent - job.crashed, 0)
    headers: dict[str, object] = {"retries": count_retries(message, attempts=attempts)}
    # A retry has an ``eta``, and a parent. The stored message may lack both, because a job that
    # version 1.8.1 has retried still has its first message.
    if attempts:
        headers["eta"] = ctx.due_at.isoformat()
        headers["parent_id"] = message.headers.get("parent_id") or message.headers.get("id")
    request = message.to_celery_request(task, ctx.job_id, **headers)
    # The message counts as redelivered if an earlier run has already had it. Each run before this
    # message was stored either ended in a retry, or used no attempt, as after a shutdown.
    runs_before_message = attempts + message.unused_runs
    earlier_runs = job.run - 1
    request.delivery_info["redelivered"] |= earlier_runs > runs_before_message
    return request


def take_retry(attempt: TaskAttempt) -> HeldMessage | None:
    """Remove and return the held message that can be the job's next attempt, if there is one."""
    job = attempt.ctx.leased
    retries = [
        held
        for held in attempt.held_messages
        if held.message.headers["id"] == attempt.request.id and held.job.wire_name == job.wire_name
    ]
    if not retries or job.attempt >= attempt.ctx.max_attempts:
        return None
    # An exchange may route the message to several queues. The others get new jobs.
    retry = next((held for held in retries if held.job.queue == job.queue), retries[0])
    attempt.held_messages.remove(retry)
    return retry


def prepare_next_attempt(
    attempt: TaskAttempt, message: Message, retry: HeldMessage, error: BaseException
) -> RetryWithCall:
    """Return the signal that fails an attempt with ``error``, and has ``retry`` run next."""
    job = attempt.ctx.leased
    app = attempt.request.app
    delay = timedelta(0) if retry.job.due_at is None else time_until(retry.job.due_at)
    call = _build_next_call(job, message, retry, app)
    return RetryWithCall(min(max(delay, timedelta(0)), MAX_DURATION), error, call)


def _build_next_call(job: LeasedJob, message: Message, retry: HeldMessage, app: Any) -> NextCall:
    """Return the payload and options with which ``job`` runs next, to carry out ``retry``.

    ``message`` is the current attempt's. Where the retry's message agrees with it, the job keeps
    its own value, which an operator may have changed.
    """
    job_type = registry.declared(job.wire_name)
    assert job_type is not None, "one of its jobs is running"
    new = retry.message
    headers = new.headers | {"retries": (new.headers.get("retries") or 0) - job.attempt}
    stored = replace(new, headers=headers, unused_runs=job.run - job.attempt)
    payload = stored.to_payload(job_type.parameters.ordered)
    if message.delivery_info:
        keeps_queue = _get_route(new) == _get_route(message)
    else:  # Celery has not published this job, so it has now routed the task for the first time.
        keeps_queue = retry.job.queue == job_type.queue
    keeps_priority = _get_priority(new) == _get_priority(message)
    keeps_timeout = new.hard_time_limit == message.hard_time_limit
    expires = new.get_datetime_header("expires", app)
    keeps_deadline = expires == message.get_datetime_header("expires", app)
    secrets = JobSecrets(job.wire_name, job.payload).forms
    # A secret that leaves the payload could no longer be recognized in the job's earlier errors and
    # logs, so the store must mask it there now.
    drops_secrets = bool(secrets and secrets - JobSecrets(job.wire_name, payload).forms)
    return NextCall(
        payload=payload,
        queue=job.queue if keeps_queue else retry.job.queue,
        # A leased job has the stored priority, which is negated, but a new job has the user's.
        priority=job.priority if keeps_priority else -retry.job.priority,
        deadline=job.deadline if keeps_deadline else retry.job.deadline,
        own_timeout_seconds=(job if keeps_timeout else retry.job).own_timeout_seconds,
        limit_key=retry.job.limit_key,
        drops_secrets=drops_secrets,
    )


def _get_route(message: Message) -> tuple[object, object]:
    return message.delivery_info.get("exchange"), message.delivery_info.get("routing_key")


def _get_priority(message: Message) -> object:
    return message.properties.get("priority") or 0
