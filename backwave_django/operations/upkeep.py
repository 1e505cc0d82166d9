"""Operator actions on pumps, failures and the database as a whole."""

from collections.abc import Iterator
from datetime import datetime
from uuid import UUID

from backwave_django.conf import get_config
from backwave_django.core import bounds
from backwave_django.core.actions import Actor
from backwave_django.models import FailureGroup
from backwave_django.operations.arguments import create_audit_log_entry, to_actor, to_time
from backwave_django.store import default_store
from backwave_django.store.opening import atomic
from backwave_django.store.pooled import releases_pooled_connection


@releases_pooled_connection
def adopt(
    *, actor: Actor | str, reason: str = "", now: datetime | None = None, is_copy: bool = True
) -> str | None:
    """Give the database to this process's ``ENVIRONMENT``, and pause everything if ``is_copy``.

    Returns the environment that it belonged to, or ``""`` for an unnamed one without ``DEBUG``. If
    that was this one or none, the result is ``None`` and nothing changes. Raises
    ``ConfigurationError`` if its pumps may still be running.
    """
    actor = to_actor(actor, reason)
    now = to_time(now)
    return default_store().adopt_from_other_environment(
        get_config().environment, is_copy=is_copy, actor=actor, now=now
    )


@releases_pooled_connection
def drain(
    pump_id: UUID, *, actor: Actor | str, reason: str = "", now: datetime | None = None
) -> bool:
    """Request a pump to shut down gracefully; return false when it is not running."""
    actor = to_actor(actor, reason)
    now = to_time(now)
    return default_store().request_drain(pump_id, actor=actor, now=now)


@releases_pooled_connection
def acknowledge_failure(
    key: str, *, actor: Actor | str, reason: str = "", now: datetime | None = None
) -> bool:
    """Acknowledge a failure. Return false if the failure no longer exists.

    ``key`` is ``monitor.FailureGroupSummary.key``. The actor's reason becomes a note for other
    operators. The acknowledgement lasts until the failure comes back.
    """
    actor = to_actor(actor, reason)
    now = to_time(now)
    alias = get_config().database
    with atomic(alias):
        acknowledgement = {
            "acknowledged_at": now,
            "acknowledged_by": actor.name,
            "note": actor.reason,
        }
        groups = FailureGroup.objects.using(alias).filter(pk=key)
        if not groups.update(**acknowledgement):
            return False
        before = groups.values("wire_name", "error_class").get()
        create_audit_log_entry("acknowledge", "failure", actor, at=now, target=key, before=before)
    return True


@releases_pooled_connection
def purge(*, now: datetime | None = None) -> int:
    """Delete all rows past their retention, in batches, and return how many were deleted."""
    return sum(purge_steps(now=now))


@releases_pooled_connection
def purge_steps(*, now: datetime | None = None) -> Iterator[int]:
    """Purge lazily, one batch at a time, and yield the number of rows of each."""
    now = to_time(now)
    store = default_store()
    while True:
        answer = store.purge(limit=bounds.PURGE_BATCH, now=now)
        yield answer.count
        if not answer.full:
            return
