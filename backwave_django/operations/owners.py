"""Closing, erasing and reopening owners."""

from datetime import datetime

from backwave_django import monitor
from backwave_django.core.actions import Actor
from backwave_django.core.durations import Duration, as_duration
from backwave_django.core.errors import UsageError
from backwave_django.jobs.enqueue.owners import (
    Owner,
    check_owner_is_of_current_tenant,
    is_in_unmarked_scope_of,
)
from backwave_django.jobs.records import OwnerStatus
from backwave_django.operations.arguments import to_actor, to_time
from backwave_django.store import default_store
from backwave_django.store.pooled import releases_pooled_connection


@releases_pooled_connection
def close_owner(
    owner: Owner, *, actor: Actor | str, reason: str = "", now: datetime | None = None
) -> OwnerStatus:
    """Stop an owner's work, except what has ``even_if_closed=True``. Return the new status.

    This commits with your transaction. No job that is claimed afterwards starts. Workers cancel the
    waiting jobs in the background, and ask the running ones to stop. Schedules skip their runs.

    Raises ``InvalidOption``. Raises ``UsageError`` inside this owner's own job or ``owned_by``
    block, unless that has ``even_if_closed=True``.

    >>> print(backwave.operations.close_owner("acme", actor="maria", reason="contract ended"))
    closed
    """
    return _close(owner, erase_at=None, actor=to_actor(actor, reason), now=to_time(now))


@releases_pooled_connection
def erase_owner(
    owner: Owner,
    *,
    after: Duration = 0,
    actor: Actor | str,
    reason: str = "",
    now: datetime | None = None,
) -> OwnerStatus:
    """Close an owner, and have workers delete its work ``after`` a duration. Return the status.

    Another call replaces the time of the erasure, and makes workers try again at once if something
    has held it up. Raises the errors of ``close_owner``.

    >>> print(backwave.operations.erase_owner("acme", after="30 days", actor="maria"))
    erasing
    """
    now = to_time(now)
    erase_at = now + as_duration(after, option="after")
    return _close(owner, erase_at=erase_at, actor=to_actor(actor, reason), now=now)


def _close(owner: Owner, *, erase_at: datetime | None, actor: Actor, now: datetime) -> OwnerStatus:
    name = monitor.resolve_owner(owner)
    check_owner_is_of_current_tenant(name)
    if is_in_unmarked_scope_of(name):
        raise UsageError(
            f"{name!r} cannot be closed inside its own job or owned_by() block, because the work "
            "that this code starts would be cancelled too: pass even_if_closed=True to that job or "
            "block"
        )
    default_store().close_owner(name, erase_at=erase_at, actor=actor, now=now)
    return monitor.read_owner_status(name)


@releases_pooled_connection
def reopen_owner(
    owner: Owner, *, actor: Actor | str, reason: str = "", now: datetime | None = None
) -> OwnerStatus:
    """Let an owner's work run again, and call off its erasure. Return the new status.

    Jobs that were cancelled stay so until you requeue them, or retry their workflow.

    >>> print(backwave.operations.reopen_owner("acme", actor="maria"))
    open
    """
    name = monitor.resolve_owner(owner)
    check_owner_is_of_current_tenant(name)
    default_store().reopen_owner(name, actor=to_actor(actor, reason), now=to_time(now))
    return monitor.read_owner_status(name)


@releases_pooled_connection
def owner_status(owner: Owner) -> OwnerStatus:
    """Return whether an owner is open, closed, being erased or erased.

    >>> backwave.operations.owner_status("acme") == "open"
    True
    """
    return monitor.read_owner_status(monitor.resolve_owner(owner))
