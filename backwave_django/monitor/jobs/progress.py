"""Reads the overall progress of jobs; ``core.lifecycle.progress`` has the rules.

Progress bars poll this, so it takes at most five queries for any number of jobs: the jobs, the
superseded ones among them, their gathers at all depths, the parts of those gathers, and the
arguments with which the message is masked. A job is read together with its lease, because the end
of an attempt moves the progress from the lease to the job.

A *report* is what a job last passed to ``ctx.progress``.
"""

import json
import re
from collections import defaultdict
from collections.abc import Iterable, Sequence
from contextlib import suppress
from itertools import chain
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.conf import get_config
from backwave_django.core.bounds import MAX_PROGRESS_MESSAGE_CHARS
from backwave_django.core.lifecycle.checkpoints import WaitKind
from backwave_django.core.lifecycle.progress import (
    MAX_PART_DEPTH,
    JobReport,
    choose_job_with_message,
    overall_percent,
    overall_state,
    percent_from_counts,
)
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES, JobState
from backwave_django.core.strings import dict_or_empty
from backwave_django.jobs.masking.quotes import JobSecrets
from backwave_django.jobs.records import ProgressSummary, WorkflowRecord
from backwave_django.jobs.runtime.carried import tenant_tags
from backwave_django.models import Job, Workflow
from backwave_django.monitor.jobs.parts import find_part_ids
from backwave_django.monitor.jobs.superseded import find_obsolete_job_ids
from backwave_django.store import default_store
from backwave_django.store.sql.statements import Statement, fill_sql
from backwave_django.store.tenant_jobs import select_other_tenants_ids

#: A stored progress is the JSON list ``[done, total, message, data]``, whose data may have 64 KiB.
#: This many characters cover the rest, because JSON needs up to 12 for one of the message.
_PROGRESS_PREFIX_CHARS: Final = 50 + 12 * MAX_PROGRESS_MESSAGE_CHARS
#: Matches that list up to the end of the message.
_PROGRESS_PREFIX_PATTERN: Final = re.compile(r'\[-?\d+, ?(?:-?\d+|null), ?"(?:[^"\\]++|\\.)*"')


class _JobRow(NamedTuple):
    id: UUID
    state: JobState
    cause: str | None
    run: int
    tags: str | None
    progress: str | None
    progress_done: int | None
    progress_total: int | None
    progress_message: str | None


class _GatherRow(NamedTuple):
    job_id: UUID
    value: str


_JOBS_SQL: Final = fill_sql(
    """
SELECT j.id, j.state, j.cause, j.run, CASE WHEN %(with_tags)s THEN {text:j.tags} END AS tags,
  SUBSTR(j.progress, 1, {prefix_chars}) AS progress,
  l.progress_done, l.progress_total, l.progress_message
FROM {job} j{hint} LEFT JOIN {lease} l ON l.job_id = j.id WHERE {condition}
""",
    prefix_chars=str(_PROGRESS_PREFIX_CHARS),
)
_SELECT_JOBS: Final = Statement(
    fill_sql(_JOBS_SQL, hint="{index:PRIMARY}", condition="j.id {any:jobs}"), _JobRow
)
_SELECT_STEPS: Final = Statement(
    fill_sql(
        _JOBS_SQL, hint="{index:backwave_job_workflow}", condition="j.workflow = %(workflow)s"
    ),
    _JobRow,
)
_GATHER_PREFIX: Final = WaitKind.GATHER.prefix
#: Unlike LIKE, this keeps planners away from the index of names, which has all jobs' gathers.
_IS_GATHER_SQL: Final = f"SUBSTR(c.name, 1, {len(_GATHER_PREFIX)}) = %(prefix)s"
# The jobs of a workflow that may be partly done: they have started, and are running, have reported
# progress or have gathered parts. IS TRUE keeps the planner off the indexes of states.
_SELECT_STEPS_UNDER_WAY: Final = Statement(
    fill_sql(
        _JOBS_SQL,
        hint="{index:backwave_job_workflow}",
        condition=fill_sql(
            """j.workflow = %(workflow)s AND (j.run > 0 AND j.state <> 'succeeded') IS TRUE
  AND (j.state = 'leased' OR j.progress IS NOT NULL
    OR (SELECT 1 FROM {checkpoint} c WHERE c.job_id = j.id AND {is_gather} LIMIT 1) IS NOT NULL)""",
            is_gather=_IS_GATHER_SQL,
        ),
    ),
    _JobRow,
)
# The checkpoint of a gather lists its parts, and each part is looked up in turn. PostgreSQL follows
# these lists, because it would scan the dependencies for each part if large gathers filled them.
_SELECT_GATHERS: Final = Statement(
    fill_sql(
        """
WITH RECURSIVE gather (job_id, value, depth) AS (
  SELECT c.job_id, c.value, 1 FROM {checkpoint} c WHERE c.job_id {any:jobs} AND {is_gather}
  UNION
  SELECT c.job_id, c.value, g.depth + 1 FROM gather g
  CROSS JOIN LATERAL (
    SELECT ids[1]::uuid AS id FROM regexp_matches(g.value, '[0-9a-f]{{32}}', 'g') ids OFFSET 0) part
  CROSS JOIN LATERAL (SELECT * FROM {checkpoint} WHERE job_id = part.id OFFSET 0) c
  WHERE {is_gather} AND g.depth < %(max_depth)s)
SELECT DISTINCT job_id, value FROM gather
""",
        is_gather=_IS_GATHER_SQL,
    ),
    _GatherRow,
    without_lateral=fill_sql(
        """
WITH RECURSIVE gatherer (id, depth) AS (
  SELECT c.job_id, 1 FROM {checkpoint} c WHERE c.job_id {any:jobs} AND {is_gather}
  UNION
  SELECT c.job_id, g.depth + 1 FROM gatherer g
  CROSS JOIN {dependency} d{index:backwave_dependency_child} ON d.child_id = g.id
  CROSS JOIN {checkpoint} c ON c.job_id = d.parent_id
  WHERE d.kind = 'gather' AND {is_gather} AND g.depth < %(max_depth)s)
SELECT c.job_id, c.value FROM {checkpoint} c
WHERE c.job_id IN (SELECT id FROM gatherer) AND {is_gather}
""",
        is_gather=_IS_GATHER_SQL,
    ),
)


def summarize_jobs(job_ids: Sequence[UUID]) -> ProgressSummary:
    """Return the progress of a list of jobs. Superseded jobs count only if there are no others."""
    rows = _read_visible_jobs(_SELECT_JOBS, jobs=list(job_ids)) if job_ids else []
    causes = {row.id: row.cause for row in rows if row.state is JobState.CANCELLED}
    obsolete = find_obsolete_job_ids(causes) if causes else ()
    missing = set(job_ids) - {row.id for row in rows}
    summary = _summarize([row for row in rows if row.id not in obsolete] or rows, missing=missing)
    if summary["state"] == "succeeded" and missing:
        return _summarize([])  # The missing jobs may have failed.
    return summary


def summarize_workflow(workflow_id: UUID) -> ProgressSummary:
    """Return the progress of a workflow. All its jobs count, as they do for its status."""
    rows = _read_visible_jobs(_SELECT_STEPS, workflow=workflow_id)
    if rows and all(row.state in TERMINAL_JOB_STATES for row in rows):
        workflows = Workflow.objects.using(get_config().database).filter(pk=workflow_id)
        # If jobs that did not succeed have been deleted, count one missing job in the worst state.
        if state := workflows.values_list("deleted_state", flat=True).first():
            return _summarize(rows, missing=[workflow_id], missing_state=JobState(state))
    return _summarize(rows)


def read_workflow_percent(record: WorkflowRecord) -> int:
    """Return the percentage of ``summarize_workflow``, or 0. Only steps under way are read."""
    rows = _read_visible_jobs(_SELECT_STEPS_UNDER_WAY, workflow=record.id, prefix=_GATHER_PREFIX)
    jobs = list(map(_to_report, rows))
    return percent_from_counts(record.counts, jobs, parts=_read_parts(jobs))


def read_job_reports(job_ids: Sequence[UUID]) -> list[JobReport]:
    """Return what each job last reported, unless it has succeeded. The messages are not masked."""
    rows = _read_visible_jobs(_SELECT_JOBS, jobs=list(job_ids)) if job_ids else []
    return list(map(_to_report, rows))


def read_masked_messages(jobs: Sequence[JobReport]) -> dict[UUID, str]:
    """Return the jobs' messages without their secrets, by the jobs' IDs."""
    messages = {job.id: job.message for job in jobs if job.message}
    rows = Job.objects.using(get_config().database).filter(pk__in=messages)
    return {
        pk: JobSecrets(wire_name, payload).mask(messages[pk])
        for pk, wire_name, payload in rows.values_list("pk", "wire_name", "payload")
    }


def _summarize(
    rows: Sequence[_JobRow],
    *,
    missing: Iterable[UUID] = (),
    missing_state: JobState = JobState.SUCCEEDED,
) -> ProgressSummary:
    """Summarize jobs, with the state "gone" if there are none. ``missing`` are deleted ones."""
    jobs = [_to_report(row, is_only_job=len(rows) == 1) for row in rows]
    # By default, missing jobs count as done, or each purge would move the bar back.
    jobs += [JobReport(job_id, missing_state, has_started=True) for job_id in missing]
    state = overall_state(jobs)
    chosen = choose_job_with_message(jobs)
    return ProgressSummary(
        state=state,
        finished=state not in {"waiting", "running"},
        percent=overall_percent(jobs, parts=_read_parts(jobs)),
        message=read_masked_messages([chosen]).get(chosen.id, "") if chosen else "",
    )


def _read_visible_jobs(statement: Statement[_JobRow], **parameters: object) -> list[_JobRow]:
    """Return the rows of ``statement``, without the jobs of other tenants, which tags identify."""
    is_in_tenant = bool(tenant_tags())
    rows = default_store().executor.fetch(statement, parameters | {"with_tags": is_in_tenant})
    if not is_in_tenant:
        return rows
    foreign = select_other_tenants_ids(
        (row.id, dict_or_empty(json.loads(row.tags or "{}"))) for row in rows
    )
    return [row for row in rows if row.id not in foreign]


def _read_parts(jobs: Sequence[JobReport]) -> dict[UUID, list[JobReport]]:
    """Return the parts below the jobs that report no fraction, by the job that gathered them."""
    silent = [job.id for job in jobs if job.has_started and job.fraction is None]
    if not silent:
        return {}
    parameters = {"jobs": silent, "prefix": _GATHER_PREFIX, "max_depth": MAX_PART_DEPTH}
    part_ids: dict[UUID, list[UUID]] = defaultdict(list)
    for job_id, value in default_store().executor.fetch(_SELECT_GATHERS, parameters):
        part_ids[job_id].extend(map(UUID, find_part_ids(value)))
    parts = {part.id: part for part in read_job_reports(list(chain(*part_ids.values())))}
    return {job_id: list(filter(None, map(parts.get, ids))) for job_id, ids in part_ids.items()}


def _to_report(row: _JobRow, *, is_only_job: bool = False) -> JobReport:
    """Return a job's state with its last progress: that in its lease, or else that in its row."""
    has_succeeded = row.state is JobState.SUCCEEDED
    has_started = row.run > 0 or has_succeeded
    job = row.id, row.state, has_started
    # Among several jobs, one that has succeeded simply counts as done, and there may be thousands.
    if has_succeeded and not is_only_job:
        return JobReport(*job)
    if row.progress_done is not None:
        return JobReport(*job, row.progress_done, row.progress_total, row.progress_message or "")
    if row.progress and (prefix := _PROGRESS_PREFIX_PATTERN.match(row.progress)):
        with suppress(ValueError):  # the row was edited outside Backwave
            # The match is ``[done, total, "message"``, without the data and the closing bracket.
            return JobReport(*job, *json.loads(prefix[0] + "]"))
    return JobReport(*job)
