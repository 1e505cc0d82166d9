"""Purges the records that are kept for operators: audit entries, dead pumps and failures."""

from datetime import datetime
from typing import Final, NamedTuple

from backwave_django.core.bounds import PURGE_BATCH, PURGE_INTERVAL
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement
from backwave_django.store.sql.steps import (
    chain_statements,
    delete_found_ids_sql,
    delete_where,
)


class _OldestRecordRow(NamedTuple):
    """The time of the oldest row of one ``kind``, which names a retention setting."""

    kind: str
    at: datetime | None


_SELECT_OLDEST_RECORDS: Final = Statement(
    """
SELECT 'operator_actions' AS kind, min(a.at) AS at FROM {action} a
UNION ALL SELECT 'dead_pumps', min(p.seen_at) FROM {pump} p
""",
    _OldestRecordRow,
)
_OLD_AUDIT_ENTRIES_SQL: Final = (
    f" SELECT a.id FROM {{action}} a WHERE a.at < %(horizon)s ORDER BY a.at LIMIT {PURGE_BATCH}"  # noqa: S608 - a constant
)
#: The records that are deleted along with jobs, by the setting that says when.
_DELETE_RECORDS_BY_KIND: Final = {
    "operator_actions": Statement(
        f"DELETE FROM {{action}} WHERE id IN ({_OLD_AUDIT_ENTRIES_SQL})",  # noqa: S608 - a constant
        stepwise=chain_statements(_OLD_AUDIT_ENTRIES_SQL, delete_found_ids_sql("action")),
    ),
    "dead_pumps": delete_where(
        "pump",
        "seen_at < %(horizon)s"
        " AND NOT EXISTS (SELECT 1 FROM {lease} l WHERE l.pump_id = {pump}.id)",
        extra_condition="t.seen_at < %(horizon)s",
    ),
}

_ARCHIVE_PUMPS_SQL: Final = """
INSERT INTO {former_pump} (id, "group", hostname, pid, seen_at)
SELECT p.id, p."group", p.hostname, p.pid, p.seen_at FROM {pump} p WHERE p.seen_at < %(horizon)s
ORDER BY p.id """
_ARCHIVE_PUMP_NAMES: Final = Statement(
    _ARCHIVE_PUMPS_SQL + "{or_nothing:id}",
    stepwise=_ARCHIVE_PUMPS_SQL + "{or_update} {former_pump}.id = {former_pump}.id",
)
_DELETE_OLD_PUMP_NAMES: Final = Statement("DELETE FROM {former_pump} WHERE seen_at < %(horizon)s")
# A kind of failure is kept while any job still has it, so that operators can see when it began.
_DELETE_OLD_FAILURE_GROUPS: Final = delete_where(
    "failure",
    """last_at < %(horizon)s AND (
  SELECT 1 FROM {job} j{index:backwave_job_failing} WHERE j.wire_name = {failure}.wire_name
    AND j.fingerprint = {failure}.fingerprint AND j.state IN {may_fail} LIMIT 1) IS NULL""",
    extra_condition="t.last_at < %(horizon)s",
)


def purge_records(session: Session, *, now: datetime) -> None:
    """Delete old audit entries and dead pumps."""
    executor = session.executor
    # Mostly nothing is past its retention, and this read shows it without a transaction.
    for kind, oldest_at in executor.fetch(_SELECT_OLDEST_RECORDS, {}):
        cutoff = session.settings.retention.purge_cutoff(kind, now=now)
        if oldest_at is None or cutoff is None or oldest_at >= cutoff:
            continue
        with executor.transaction():
            if kind == "dead_pumps":
                _archive_pump_names(session, before=cutoff, now=now)
            executor.execute(_DELETE_RECORDS_BY_KIND[kind], {"horizon": cutoff})


def _archive_pump_names(session: Session, *, before: datetime, now: datetime) -> None:
    """Keep the names of pumps that are about to be deleted, for as long as the audit log."""
    session.executor.execute(_ARCHIVE_PUMP_NAMES, {"horizon": before})
    cutoff = session.settings.retention.purge_cutoff("operator_actions", now=now)
    if cutoff is not None:
        session.executor.execute(_DELETE_OLD_PUMP_NAMES, {"horizon": cutoff})


def delete_old_failure_groups(session: Session, *, now: datetime) -> None:
    """Delete records of failures that are older than the audit log's retention."""
    cutoff = session.settings.retention.purge_cutoff("operator_actions", now=now)
    if cutoff is not None:
        # A failure is remembered just before its first job is written.
        latest = now - PURGE_INTERVAL
        session.executor.execute(_DELETE_OLD_FAILURE_GROUPS, {"horizon": min(cutoff, latest)})
