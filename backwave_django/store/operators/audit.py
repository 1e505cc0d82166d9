"""The audit log: one entry for each action, written in the action's transaction."""

import json
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from datetime import datetime
from typing import Any, Final

from msgspec import Struct, field

from backwave_django.core.actions import ActionResult, Actor
from backwave_django.models import OperatorAction
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement

_INSERT_AUDIT_ENTRY: Final = Statement(
    """
INSERT INTO {action} (at, actor_name, actor_id, source, action, target_kind, target, reason,
  {name:before}, after, result, part_of_id)
VALUES (%(at)s, %(actor_name)s, %(actor_id)s, %(source)s, %(action)s, %(target_kind)s,
  %(target)s, %(reason)s, {json:before}, {json:after}, %(result)s, %(part_of)s)
"""
)


class AuditLogBuffer(Struct):
    """The entries for the audit log that one transaction has collected."""

    actor: Actor | None
    now: datetime
    rows: list[dict[str, Any]] = field(default_factory=list)

    def add_entry(
        self,
        action: str,
        target: tuple[str, str],
        before: Mapping[str, object],
        after: Mapping[str, object],
        result: ActionResult = ActionResult.DONE,
    ) -> None:
        """Add an audit log entry, unless there is no actor.

        ``target`` is a kind and a name.
        """
        if self.actor is None:
            return
        self.rows.append(
            {
                "at": self.now,
                "actor_name": self.actor.name,
                "actor_id": _parse_user_pk(self.actor.user_id),
                "source": self.actor.source,
                "action": action,
                "target_kind": target[0],
                "target": target[1],
                "reason": self.actor.reason,
                "before": json.dumps(before),
                "after": json.dumps(after),
                "result": result.value,
                "part_of": self.actor.part_of,
            }
        )


@contextmanager
def audited_transaction(
    session: Session, actor: Actor | None, now: datetime
) -> Iterator[AuditLogBuffer]:
    """Open a transaction, and yield a collector of audit log entries that commit with it."""
    with session.executor.transaction():
        audit = AuditLogBuffer(actor, now)
        yield audit
        session.executor.execute_many(_INSERT_AUDIT_ENTRY, audit.rows)


def _parse_user_pk(user_id: str | None) -> object:
    """Convert a user's ID from text to the type of the user model's primary key."""
    if user_id is None:
        return None
    field_ = OperatorAction._meta.get_field("actor")  # noqa: SLF001 - the documented way to a field
    return field_.target_field.to_python(user_id)
