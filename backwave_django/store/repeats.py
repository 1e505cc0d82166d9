"""Jobs whose requeue or rerun would repeat finished work, or run outdated arguments.

A requeue or rerun asks two questions about an ended job with a unique key:

- Is it *already done*? A failed job is, if another job with its key has succeeded since.
- Is it *outdated*? Under ``debounce``, ``"replace"`` and ``"supersede"``, a key's newest arguments
  win, so a job is outdated by a newer one with its key.

Job IDs grow over time, so the higher ID has the newer arguments. That stays true because an
outdated job is never rerun: its copy would have old arguments and a new ID. The jobs of different
tenants do not count for each other.
"""

import json
from collections.abc import Collection, Mapping
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.lifecycle.job import NEWEST_WINS_POLICIES
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.strings import dict_or_empty
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.tags import RERUN_OF_TAG
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement
from backwave_django.store.tenant_jobs import extract_tenant_tags


class _AlreadyDoneCandidateRow(NamedTuple):
    id: UUID
    wire_name: str
    if_duplicate: str | None
    key_has_succeeded: bool | None
    tags: str


# In these statements, ``j`` is the job in question, and ``s`` is a success with its unique key.
# ``%s`` is the one of the two whose tags are selected. Jobs in a line (``wait``) never count,
# because each of them is meant to run. ``key_has_succeeded`` stands in for a purged success.
_COLUMNS_SQL: Final = """SELECT DISTINCT j.id, j.wire_name, j.if_duplicate, j.key_has_succeeded,
  {text:%s.tags} AS tags FROM """
# The successes ``s`` that have done the work of ``j``. A newer job always counts. An older one
# counts if it ended after ``j`` was created, and either ran again or outlasted ``j``. But it never
# counts if the newest arguments win.
# IS TRUE hides the indexes of ended jobs, which look empty to a planner with old statistics.
_LATER_SUCCESSES_SQL: Final = f""" {{job}} s{{index:backwave_job_unique_last}}
WHERE s.unique_key = j.unique_key AND (s.state = 'succeeded') IS TRUE
  AND COALESCE(s.if_duplicate, '') <> 'wait' AND (s.id > j.id
    OR (s.run > 1 OR s.terminal_at > j.terminal_at)
    AND s.terminal_at >= j.created_at
    AND COALESCE(j.if_duplicate, '') NOT IN {NEWEST_WINS_POLICIES})"""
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


class NewerJobRow(NamedTuple):
    """A job, and the newest job with its unique key that may take its place."""

    id: UUID
    wire_name: str
    if_duplicate: str | None
    tags: str
    state: JobState
    newer_id: UUID
    newer_state: JobState
    newer_if_duplicate: str | None
    newer_tags: str
    is_same_call: bool


# ``v`` is the newest later job with the key of ``j`` that has the same type or replaces other jobs.
# A cancelled job can be ``v`` only if ``j`` was cancelled too. Only ended jobs have a ``cause``.
_NEWER_JOBS_SQL: Final = f"""
SELECT j.id, j.wire_name, j.if_duplicate, {{text:j.tags}} AS tags, j.state, v.id AS newer_id,
  v.state AS newer_state, v.if_duplicate AS newer_if_duplicate, {{text:v.tags}} AS newer_tags,
  (v.wire_name = j.wire_name AND v.payload = j.payload) AS is_same_call
FROM {{job}} j{{index:PRIMARY}} JOIN {{job}} v{{index:PRIMARY}} ON v.id = (
  SELECT n.id FROM {{job}} n{{index:backwave_job_unique_last}}
  WHERE n.unique_key {{is_key:j.unique_key}} AND n.id > j.id
    AND (n.wire_name = j.wire_name OR n.if_duplicate IN ('replace', 'supersede'))
    AND ((n.cause IS NOT NULL AND n.state <> 'succeeded') OR j.state = 'succeeded')
    AND (n.state <> 'cancelled' OR j.state = 'cancelled')
  ORDER BY n.unique_key DESC, n.id DESC LIMIT 1)
WHERE j.id {{any:jobs}} AND j.cause IS NOT NULL
  AND COALESCE(j.if_duplicate, 'allow') IN {("allow", *NEWEST_WINS_POLICIES)}
"""  # noqa: S608 - constants
_SELECT_NEWER_JOBS: Final = Statement(_NEWER_JOBS_SQL, NewerJobRow)


def find_newer_jobs(session: Session, job_ids: Collection[UUID]) -> dict[UUID, NewerJobRow]:
    """Return, for each ended job under a policy where the newest wins, any newer job.

    A failed job is compared only with failed ones: ``find_jobs_already_done`` covers successes.
    """
    rows = session.executor.fetch(_SELECT_NEWER_JOBS, {"jobs": list(job_ids)}) if job_ids else ()
    return {job.id: job for job in rows if _is_outdated(job)}


def find_outdated_failures(session: Session, job_ids: Collection[UUID]) -> set[UUID]:
    """Return the failed jobs whose unique key has a failed job with newer arguments."""
    outdated = find_newer_jobs(session, job_ids).values()
    return {job.id for job in outdated if job.state is not JobState.SUCCEEDED}


def _is_outdated(job: NewerJobRow) -> bool:
    """Return whether the newer job in this row really takes the place of the older one."""
    is_copy = job.is_same_call and RERUN_OF_TAG in dict_or_empty(json.loads(job.newer_tags))
    # A rerun with the same arguments does not make a failed job outdated.
    if is_copy and job.state is not JobState.SUCCEEDED:
        return False
    # The newest wins if either job has stored such a policy. Earlier releases stored no policy, or
    # "allow" for a rerun. For a job without one, a ``debounce`` in its type's code counts too.
    rule = None if job.if_duplicate else getattr(registry.declared(job.wire_name), "unique", None)
    policies = {job.if_duplicate, job.newer_if_duplicate}
    if policies.isdisjoint(NEWEST_WINS_POLICIES) and not (rule and rule.debounce):
        return False
    return _is_same_or_public_tenant(extract_tenant_tags(json.loads(job.tags)), job.newer_tags)


def find_jobs_already_done(session: Session, job_ids: Collection[UUID]) -> set[UUID]:
    """Return the jobs whose work is already done.

    That is the case if a job of the same tenant has succeeded with their unique key.
    """
    if not job_ids:
        return set()
    candidates = session.executor.fetch(SELECT_JOBS_WITH_LATER_SUCCESS, {"jobs": list(job_ids)})
    return {job.id for job in candidates if _has_succeeded_in_same_tenant(session, job)}


def _has_succeeded_in_same_tenant(session: Session, job: _AlreadyDoneCandidateRow) -> bool:
    """Return whether a later success that the SQL has found counts for ``job``."""
    # Earlier releases stored no policy, so only the code can tell that such a job is in a line.
    rule = None if job.if_duplicate else getattr(registry.declared(job.wire_name), "unique", None)
    if rule and rule.if_duplicate == "wait" and not rule.debounce:
        return False
    tenant = extract_tenant_tags(json.loads(job.tags))
    # A purged success has left no tenant to compare, and a job without a tenant matches any.
    if job.key_has_succeeded or not tenant:
        return True
    successes = session.executor.fetch(_SELECT_LATER_SUCCESS_TAGS, {"job": job.id})
    return any(_is_same_or_public_tenant(tenant, row.tags) for row in successes)


def _is_same_or_public_tenant(tenant: Mapping[str, object], other_tags: str) -> bool:
    # As at an enqueue, a job of the public schema counts for all tenants.
    other = extract_tenant_tags(json.loads(other_tags))
    return all(tenant[name] == other[name] for name in tenant.keys() & other.keys())
