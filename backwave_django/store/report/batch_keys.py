"""Stores the new ``batch_key`` that an outcome gives its job; see ``core.driver.call_outcomes``.

That key says which jobs may share one call of a batch function, and how large the call may be.
After a call has failed, its jobs get keys for smaller calls, in order to find the bad item.
"""

from collections.abc import Sequence
from typing import Final

from backwave_django.core.lifecycle.outcomes import Outcome
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement

_UPDATE_BATCH_KEY: Final = Statement(
    "UPDATE {job}{index:PRIMARY} SET batch_key = %(key)s WHERE id {any:job}"
)


def save_batch_keys(session: Session, applied: Sequence[Outcome]) -> None:
    """Store the new keys, in the transaction that has applied the outcomes."""
    if rows := [{"job": each.job_id, "key": each.batch_key} for each in applied if each.batch_key]:
        session.update_jobs_in_groups(_UPDATE_BATCH_KEY, rows)
