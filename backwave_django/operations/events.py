"""Operator actions on a job that waits: send it an event, or end its wait."""

from dataclasses import replace
from datetime import datetime
from typing import Final
from uuid import UUID

from backwave_django.core.actions import ActionAnswer, ActionResult, Actor
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES
from backwave_django.jobs.payload.values import encode_value
from backwave_django.jobs.validators import check_wait_name
from backwave_django.logs import SafeLogger
from backwave_django.operations.arguments import to_actor, to_time
from backwave_django.operations.bulk import reject_other_tenant_job
from backwave_django.store import default_store
from backwave_django.store.pooled import releases_pooled_connection
lazy from backwave_django.core.lifecycle.checkpoints import EVENT_TIMED_OUT, event_key
lazy from backwave_django.jobs.payload import equality

logger = SafeLogger("backwave.job")


_KEPT_FOR_REQUEUE: Final = "it is not waiting, and gets the event only if it is requeued"


@releases_pooled_connection
def end_wait(
    job_id: UUID,
    name: str | None,
    *,
    actor: Actor | str,
    reason: str = "",
    now: datetime | None = None,
) -> ActionAnswer:
    """End a job's snooze, or time out its wait for an event.

    Without ``name``, this ends the job's only wait.
    """
    actor = to_actor(actor, reason)
    now = to_time(now)
    store = default_store()
    name = None if name is None else check_wait_name(name)
    if store.other_tenants_job_ids(pk=job_id):
        return reject_other_tenant_job(job_id)
    return store.end_wait(job_id, name, actor=actor, now=now)


@releases_pooled_connection
def send_event(
    job_id: UUID,
    name: str,
    value: object,
    *,
    actor: Actor | str | None = None,
    reason: str = "",
    now: datetime | None = None,
) -> ActionAnswer:
    """Send an event to a job. The audit log keeps its name, but not its value.

    The response is that of ``JobHandle.send``.
    """
    actor = None if actor is None else to_actor(actor, reason)
    now = to_time(now)
    encoded_value = encode_value(value, wire_name=None, where="value")
    if default_store().other_tenants_job_ids(pk=job_id):
        return reject_other_tenant_job(job_id)
    name = check_wait_name(name)
    answer = default_store().send_event(job_id, name, encoded_value, actor=actor, now=now)
    if answer.result.changed and answer.state in TERMINAL_JOB_STATES:
        answer = replace(answer, detail=_KEPT_FOR_REQUEUE)
        logger.warning("job %s is %s: %s", job_id, answer.state, answer.detail)
    if answer.result is ActionResult.GONE:
        return answer
    return replace(
        answer, accepted=answer.result.changed or _has_event(job_id, name, encoded_value)
    )


def _has_event(job_id: UUID, name: str, encoded_value: str) -> bool:
    """Return whether a job has already got the event ``name`` in time, with an equal value."""
    # The store has waited for the job's lock, so the event of a concurrent sender is committed.
    for event in default_store().read_checkpoints(job_id=job_id, names=[event_key(name)]):
        if event.value != EVENT_TIMED_OUT:
            return equality.are_encoded_values_equal(event.value, encoded_value)
    return False
