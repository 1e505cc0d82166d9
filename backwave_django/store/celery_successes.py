"""The results of several tasks that have succeeded, in one commit."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import timedelta
from functools import cache
from typing import Any, NamedTuple

from django.utils import timezone

from backwave_django.conf import get_config
from backwave_django.store.celery_results import transaction, write
from backwave_django.store.opening import DjangoExecutor
from backwave_django.store.sql.statements import Statement


class Success(NamedTuple):
    """The result of a task that has succeeded."""

    name: str
    value: bytes
    keep_for: timedelta | None


def write_successes(successes: Sequence[Success]) -> None:
    """Store final values. As in ``write``, a name keeps the first final value that it gets."""
    # In one order, because two processes could otherwise lock each other's rows.
    rows = sorted({each.name: each for each in reversed(successes)}.values())
    executor, now = DjangoExecutor(get_config().database), timezone.now()
    if executor.database.is_stepwise:
        with transaction():
            for name, value, keep_for in rows:
                write(name, value, is_final=True, keep_for=keep_for)
        return
    parameters: dict[str, object] = {}
    for n, (name, value, keep_for) in enumerate(rows):
        parameters |= {f"n{n}": name, f"v{n}": value, f"e{n}": now + keep_for if keep_for else None}
    executor.execute(_statement(len(rows)), parameters)


@cache
def _statement(rows: int) -> Statement[Any]:
    values = ", ".join(f"(%(n{n})s, %(v{n})s, {{true}}, %(e{n})s)" for n in range(rows))
    return Statement(f"""
INSERT INTO backwave_celeryvalue (name, value, is_final, expires_at) VALUES {values}
ON CONFLICT (name) DO UPDATE
SET value = excluded.value, is_final = excluded.is_final, expires_at = excluded.expires_at
WHERE NOT backwave_celeryvalue.is_final
""")  # noqa: S608 - The text has only placeholders.
