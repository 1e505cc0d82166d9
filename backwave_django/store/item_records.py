"""Writes the ``item_record`` of jobs; see ``core.lifecycle.items``."""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.lifecycle.items import ItemRecord, LeasedRecord
from backwave_django.store.job_locks import lock_job_ids
from backwave_django.store.lease_locks import LOCK_LEASES
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement


class _RecordRow(NamedTuple):
    id: UUID
    item_record: str


# IS TRUE leaves the planner only the lookup by ID.
_SELECT_RECORDS: Final = Statement(
    "SELECT j.id, j.item_record FROM {job} j{index:PRIMARY}"
    " WHERE j.id {any:jobs} AND (j.item_record IS NOT NULL) IS TRUE",
    _RecordRow,
)
_UPDATE_RECORD: Final = Statement(
    "UPDATE {job}{index:PRIMARY} SET item_record = %(record)s WHERE id {any:job}"
)


def save_item_records(session: Session, records: Mapping[UUID, ItemRecord | None]) -> None:
    """Replace or clear the records of these locked jobs."""
    rows = [{"job": job_id, "record": each and each.encode()} for job_id, each in records.items()]
    if rows:
        session.update_jobs_in_groups(_UPDATE_RECORD, rows)


def save_records_of_leases(session: Session, records: Sequence[LeasedRecord]) -> None:
    """Replace the records of the jobs that still have these leases, which stay as they are."""
    with session.executor.transaction():
        leases = session.executor.fetch(LOCK_LEASES, {"jobs": [each.job_id for each in records]})
        held = {lease.id for lease in leases}
        by_job = {each.job_id: each.record for each in records if each.lease_id in held}
        lock_job_ids(session, by_job, may_wait=True)
        save_item_records(session, by_job)


def revive_items(session: Session, job_ids: Sequence[UUID]) -> None:
    """Let the items of requeued jobs run again that have given up."""
    records = _read_records(session, job_ids)
    save_item_records(
        session, {job_id: each and each.revived() for job_id, each in records.items()}
    )


def forget_items(session: Session, job_ids: Sequence[UUID]) -> None:
    """Let all items of these jobs run again, even those that are done."""
    save_item_records(session, dict.fromkeys(_read_records(session, job_ids)))


def _read_records(session: Session, job_ids: Sequence[UUID]) -> dict[UUID, ItemRecord | None]:
    if not job_ids:
        return {}
    rows = session.executor.fetch(_SELECT_RECORDS, {"jobs": list(job_ids)})
    return {row.id: ItemRecord.decode(row.item_record) for row in rows}
