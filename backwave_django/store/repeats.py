"""Jobs whose unique key has succeeded since, so that a requeue would repeat finished work."""

import json
from collections.abc import Collection, Mapping
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.jobs.declare.registry import registry
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement
from backwave_django.store.tenant_jobs import tenant_in


class _Job(NamedTuple):
    id: UUID
    wire_name: str
    if_duplicate: str | None
    key_has_succeeded: bool | None
    tags: str


_SELECT: Final = """SELECT DISTINCT j.id, j.wire_name, j.if_duplicate, j.key_has_succeeded,
  {text:%s.tags} AS tags FROM """
# An older job counts if it was requeued and succeeded later, unless it had older arguments.
_SUCCESSES: Final = """ {job} s{index:backwave_job_unique_last}
WHERE s.unique_key = j.unique_key AND s.state = 'succeeded'
  AND COALESCE(s.if_duplicate, '') <> 'wait' AND (s.id > j.id
    OR (s.run > 1 OR s.terminal_at > j.terminal_at)
    AND s.terminal_at >= j.created_at AND COALESCE(j.if_duplicate, '') <> 'debounce')"""
_FAILED: Final = """{job} j{index:PRIMARY} WHERE j.id {any:jobs} AND j.state <> 'succeeded'
  AND COALESCE(j.if_duplicate, '') <> 'wait' AND (j.key_has_succeeded IS TRUE OR (SELECT 1 FROM"""
REPEATS: Final = Statement(_SELECT % "j" + _FAILED + _SUCCESSES + " LIMIT 1) IS NOT NULL)", _Job)
_TAGS: Final = Statement(_SELECT % "s" + "{job} j," + _SUCCESSES + " AND j.id = %(job)s", _Job)


def find_repeats(session: Session, job_ids: Collection[UUID]) -> set[UUID]:
    """Return the jobs whose work is done: a job of the same tenant succeeded with their key."""
    found = session.executor.fetch(REPEATS, {"jobs": list(job_ids)}) if job_ids else ()
    return {job.id for job in found if _is_same_work(session, job)}


def _is_same_work(session: Session, job: _Job) -> bool:
    # Earlier releases stored no policy.
    rule = None if job.if_duplicate else getattr(registry.declared(job.wire_name), "unique", None)
    if rule and rule.if_duplicate == "wait" and not rule.debounce:
        return False
    own = tenant_in(json.loads(job.tags))
    if job.key_has_succeeded or not own:
        return True
    successes = session.executor.fetch(_TAGS, {"job": job.id})
    return any(_shares_keys(own, row.tags) for row in successes)


def _shares_keys(tenant: Mapping[str, object], other_tags: str) -> bool:
    # As at an enqueue, a job of the public schema counts for all tenants.
    other = tenant_in(json.loads(other_tags))
    return all(tenant[name] == other[name] for name in tenant.keys() & other.keys())
