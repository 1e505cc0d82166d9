"""Stores what an outcome changes in a job with ``batch``: its key, and the record of its items."""

from collections.abc import Sequence
from typing import Final

from backwave_django.core.lifecycle.outcomes import Outcome
from backwave_django.store.item_records import save_item_records
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement

_UPDATE_BATCH_KEY: Final = Statement(
    "UPDATE {job}{index:PRIMARY} SET batch_key = %(key)s WHERE id {any:job}"
)


def save_batch_changes(session: Session, applied: Sequence[Outcome]) -> None:
    """Store the new keys and records, in the transaction that has applied the outcomes."""
    if rows := [{"job": each.job_id, "key": each.batch_key} for each in applied if each.batch_key]:
        session.update_jobs_in_groups(_UPDATE_BATCH_KEY, rows)
    records = {each.job_id: each.item_record for each in applied if each.item_record}
    save_item_records(session, records)
