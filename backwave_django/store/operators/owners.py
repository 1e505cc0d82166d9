"""The operator actions that close, erase and reopen an owner. Pumps do the rest."""

from datetime import datetime

from backwave_django.core.actions import ActionResult, Actor
from backwave_django.core.lifecycle.owners import ClosedOwner, plan_erasure
from backwave_django.store.closed_owners import delete_owner, lock_or_insert_owner, update_owner
from backwave_django.store.job_locks import take_write_lock
from backwave_django.store.operators.audit import audited_transaction
from backwave_django.store.sql.deadlocks import retry_after_deadlock
from backwave_django.store.sql.session import Session


@retry_after_deadlock
def close_owner(
    session: Session, name: str, *, erase_at: datetime | None, actor: Actor, now: datetime
) -> None:
    """Close an owner, and perhaps plan its erasure; see ``Store.close_owner``."""
    with audited_transaction(session, actor, now) as audit:
        take_write_lock(session)
        new = ClosedOwner(name, closed_at=now, closing_id=session.new_id(), visit_at=now)
        owner = lock_or_insert_owner(session, new)
        was_closed = owner.closing_id != new.closing_id
        target = ("owner", name)
        before = {"closed": was_closed}
        if erase_at is None:
            result = ActionResult.REFUSED if was_closed else ActionResult.DONE
            audit.add_entry("close", target, before, {"closed": True}, result)
        else:
            update_owner(session, plan_erasure(owner, at=erase_at, now=now))
            after = {"closed": True, "erase_at": erase_at.isoformat()}
            audit.add_entry("erase", target, before, after)


@retry_after_deadlock
def reopen_owner(session: Session, name: str, *, actor: Actor, now: datetime) -> None:
    """Let an owner's jobs run again; see ``Store.reopen_owner``."""
    with audited_transaction(session, actor, now) as audit:
        was_closed = delete_owner(session, name)
        result = ActionResult.DONE if was_closed else ActionResult.REFUSED
        audit.add_entry(
            "reopen", ("owner", name), {"closed": was_closed}, {"closed": False}, result
        )
