"""Jobs whose requeue would repeat finished work, or run outdated arguments."""

import json
from collections.abc import Collection, Mapping
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.jobs.declare.registry import registry
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement
from backwave_django.store.tenant_jobs import extract_tenant_tags


class _AlreadyDoneCandidateRow(NamedTuple):
    id: UUID
    wire_name: str
    if_duplicate: str | None
    key_has_succeeded: bool | None
    tags: str


_COLUMNS_SQL: Final = """SELECT DISTINCT j.id, j.wire_name, j.if_duplicate, j.key_has_succeeded,
  {text:%s.tags} AS tags FROM """
# An older job counts if it was requeued and succeeded later, unless it had older arguments.
# IS TRUE hides the indexes of ended jobs, which look empty to a planner with old statistics.
_LATER_SUCCESSES_SQL: Final = """ {job} s{index:backwave_job_unique_last}
WHERE s.unique_key = j.unique_key AND (s.state = 'succeeded') IS TRUE
  AND COALESCE(s.if_duplicate, '') <> 'wait' AND (s.id > j.id
    OR (s.run > 1 OR s.terminal_at > j.terminal_at)
    AND s.terminal_at >= j.created_at
    AND COALESCE(j.if_duplicate, '') NOT IN ('debounce', 'supersede'))"""
_FAILED_JOBS_SQL: Final = """{job} j{index:PRIMARY} WHERE j.id {any:jobs} AND j.state <> 'succeeded'
  AND COALESCE(j.if_duplicate, '') <> 'wait' AND (j.key_has_succeeded IS TRUE OR (SELECT 1 FROM"""
SELECT_JOBS_WITH_LATER_SUCCESS: Final = Statement(
    _COLUMNS_SQL % "j" + _FAILED_JOBS_SQL + _LATER_SUCCESSES_SQL + " LIMIT 1) IS NOT NULL)",
    _AlreadyDoneCandidateRow,
)
_SELECT_LATER_SUCCESS_TAGS: Final = Statement(
    _COLUMNS_SQL % "s" + "{job} j," + _LATER_SUCCESSES_SQL + " AND j.id = %(job)s",
    _AlreadyDoneCandidateRow,
)


class _DebouncedJobRow(NamedTuple):
    id: UUID
    wire_name: str
    if_duplicate: str | None
    tags: str
    newer_tags: str | None


# A job that was cancelled on purpose does not replace one that has failed.
_SELECT_FAILED_DEBOUNCED_JOBS: Final = Statement(
    """
SELECT j.id, j.wire_name, j.if_duplicate, {text:j.tags} AS tags, (
  SELECT {text:n.tags} FROM {job} n{index:backwave_job_unique_last}
  WHERE n.unique_key = j.unique_key AND n.id > j.id AND n.wire_name = j.wire_name
    AND n.cause <> 'succeeded' AND (n.state <> 'cancelled' OR j.state = 'cancelled')
  ORDER BY n.id DESC LIMIT 1) AS newer_tags
FROM {job} j{index:PRIMARY} WHERE j.id {any:jobs} AND j.unique_key IS NOT NULL
  AND j.cause <> 'succeeded' AND COALESCE(j.if_duplicate, 'debounce') IN ('debounce', 'supersede')
""",
    _DebouncedJobRow,
)


def find_outdated_debounced_jobs(session: Session, job_ids: Collection[UUID]) -> set[UUID]:
    """Return the failed debounced or superseding jobs whose key has a newer failed job."""
    candidates = (
        session.executor.fetch(_SELECT_FAILED_DEBOUNCED_JOBS, {"jobs": list(job_ids)})
        if job_ids
        else ()
    )
    return {job.id for job in candidates if _is_outdated(job)}


def _is_outdated(job: _DebouncedJobRow) -> bool:
    # Earlier releases stored no policy.
    rule = getattr(registry.declared(job.wire_name), "unique", None)
    if job.newer_tags is None or not (job.if_duplicate or (rule and rule.debounce)):
        return False
    return _is_same_or_public_tenant(extract_tenant_tags(json.loads(job.tags)), job.newer_tags)


def find_jobs_already_done(session: Session, job_ids: Collection[UUID]) -> set[UUID]:
    """Return the jobs whose work is already done.

    That is the case if a job of the same tenant has succeeded with their unique key.
    """
    candidates = (
        session.executor.fetch(SELECT_JOBS_WITH_LATER_SUCCESS, {"jobs": list(job_ids)})
        if job_ids
        else ()
    )
    return {job.id for job in candidates if _has_succeeded_in_same_tenant(session, job)}


def _has_succeeded_in_same_tenant(session: Session, job: _AlreadyDoneCandidateRow) -> bool:
    # Earlier releases stored no policy.
    rule = None if job.if_duplicate else getattr(registry.declared(job.wire_name), "unique", None)
    if rule and rule.if_duplicate == "wait" and not rule.debounce:
        return False
    tenant = extract_tenant_tags(json.loads(job.tags))
    if job.key_has_succeeded or not tenant:
        return True
    successes = session.executor.fetch(_SELECT_LATER_SUCCESS_TAGS, {"job": job.id})
    return any(_is_same_or_public_tenant(tenant, row.tags) for row in successes)


def _is_same_or_public_tenant(tenant: Mapping[str, object], other_tags: str) -> bool:
    # As at an enqueue, a job of the public schema counts for all tenants.
    other = extract_tenant_tags(json.loads(other_tags))
    return all(tenant[name] == other[name] for name in tenant.keys() & other.keys())
