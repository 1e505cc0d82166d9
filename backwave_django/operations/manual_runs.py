"""Enqueues a job on an operator's behalf, and records that in the audit log."""

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any

from backwave_django.core.actions import OWNER_CLOSED, Actor
from backwave_django.core.errors import UsageError
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.enqueue.signatures import Signature
from backwave_django.jobs.handles import JobHandle
from backwave_django.operations.arguments import (
    create_audit_log_entry,
    run_in_write_transaction,
    to_actor,
    to_time,
)
from backwave_django.store.pooled import releases_pooled_connection
lazy from backwave_django.jobs.project_errors import reporting_project_errors
lazy from backwave_django.operations.closed_owners import find_jobs_of_closed_owners


@releases_pooled_connection
def run_job_type(
    wire_name: str,
    args: Sequence[Any],
    kwargs: Mapping[str, Any],
    *,
    actor: Actor | str,
    reason: str = "",
    now: datetime | None = None,
) -> JobHandle:
    """Enqueue one job of a type that users may run, and return its handle.

    The audit log names the job, but not its arguments. Raises ``UnknownJobType`` if the job type
    does not exist or is not ``schedulable``, ``UsageError`` if the job's owner is closed, and what
    ``enqueue`` raises.
    """
    actor = to_actor(actor, reason)
    now = to_time(now)
    call = registry.get_schedulable(wire_name).s(*args, **kwargs)
    return enqueue_as_operator(call, actor=actor, now=now)


def enqueue_as_operator(
    call: Signature[Any], *, actor: Actor, now: datetime | None = None
) -> JobHandle:
    """Enqueue one job, and name it in the audit log."""
    at = to_time(now)

    def enqueue_and_log() -> JobHandle:
        with reporting_project_errors(call.wire_name):
            handle = call.enqueue()
        if find_jobs_of_closed_owners([handle.id]):  # Raising rolls the enqueue back.
            raise UsageError(f"the job was not enqueued, because {OWNER_CLOSED}")
        after = {"job": str(handle.id), **({} if handle.created else {"duplicate": True})}
        create_audit_log_entry("run", "job_type", actor, at=at, target=call.wire_name, after=after)
        return handle

    return run_in_write_transaction(enqueue_and_log)
