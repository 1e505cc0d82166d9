"""Unroutable jobs: which pumps may claim them next, and when they are quarantined.

``unroutable_since`` is when a job was first found to be unroutable.
"""

from collections.abc import Sequence
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct, field

from backwave_django.core.bounds import MAX_UNROUTABLE_DELAY
from backwave_django.core.lifecycle.job import to_job_type_version
from backwave_django.core.lifecycle.outcomes import Outcome, UnroutableReason, should_quarantine
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.store.hints import announce_jobs_in_any_queue
from backwave_django.store.pumps import RunningPump, list_running_pumps
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import IdRow, Statement
from backwave_django.store.sql.steps import chain_statements, lock_by_ids_sql


class _UnroutableJobRow(NamedTuple):
    """A claimed job whose type, version or arguments its pump could not run."""

    id: UUID
    queue: str
    wire_name: str
    payload_version: int
    unroutable_since: datetime | None
    due_at: datetime
    pump_id: UUID


_SELECT_UNROUTABLE_JOBS: Final = Statement(
    """
SELECT j.id, j.queue, j.wire_name, j.payload_version, j.unroutable_since, j.due_at, l.pump_id
FROM {job} j JOIN {lease} l ON l.job_id = j.id WHERE j.id {any:jobs}
""",
    _UnroutableJobRow,
)
SELECT_ANY_UNROUTABLE_JOB: Final = Statement(
    """
SELECT j.id FROM {job} j{index:backwave_job_unroutable} WHERE j.state = 'scheduled'
  AND j.unroutable_since IS NOT NULL AND j.due_at > %(now)s AND j.queue {any:queues} LIMIT 1
""",
    IdRow,
)
MAKE_UNROUTABLE_JOBS_DUE: Final = Statement(
    """
UPDATE {job} SET due_at = unroutable_since WHERE id IN (
  SELECT j.id FROM {job} j WHERE j.state = 'scheduled' AND j.unroutable_since IS NOT NULL
    AND j.due_at > %(now)s AND j.queue {any:queues} {skip_locked:j})
""",
    stepwise=chain_statements(
        "SELECT id FROM {job}{index:backwave_job_unroutable} WHERE unroutable_since IS NOT NULL"
        " AND state = 'scheduled' AND due_at > %(now)s AND queue {any:queues}",
        lock_by_ids_sql(
            "job", extra_condition="AND t.state = 'scheduled' AND t.unroutable_since IS NOT NULL"
        ),
        "UPDATE {job}{index:PRIMARY} SET due_at = unroutable_since WHERE id {any:found}",
    ),
)


def make_unroutable_jobs_due(session: Session, queues: Sequence[str], *, now: datetime) -> None:
    """Make the jobs of ``queues`` that no pump could run due again, for a pump with new code.

    Their due time becomes ``unroutable_since``. With ``now``, the first claim would miss them if
    the pump corrects its clock backwards.
    """
    parameters = {"queues": list(queues), "now": now}
    # With stale statistics, PostgreSQL may scan all jobs for the update, even if none matches.
    if session.executor.fetch(SELECT_ANY_UNROUTABLE_JOB, parameters):
        session.executor.execute(MAKE_UNROUTABLE_JOBS_DUE, parameters)


class SkippedJobTypes(Struct):
    """Job types that a pump leaves alone for a while, because it cannot run them and others can.

    Each entry has the pump's ID, the string ``name version``, and the time at which it expires.
    """

    _skip_until: dict[tuple[UUID, str], datetime] = field(default_factory=dict)

    def skip_job_type(self, job: _UnroutableJobRow, *, until: datetime) -> None:
        """Keep the pump that could not run ``job`` from claiming its type before ``until``."""
        self._skip_until[job.pump_id, f"{job.wire_name} {job.payload_version}"] = until

    def list_for_pump(self, pump_id: UUID, *, now: datetime) -> list[str]:
        """Return the job types, as ``name version``, that a pump must not claim at ``now``."""
        if not self._skip_until:
            return []
        self._skip_until = {key: until for key, until in self._skip_until.items() if until > now}
        return [job_type for pump, job_type in self._skip_until if pump == pump_id]


def decide_unroutable_outcomes(
    session: Session, outcomes: Sequence[Outcome], *, now: datetime
) -> Sequence[Outcome]:
    """Return the outcomes, with the next state and due time of jobs that the pump cannot run.

    If another running pump can run the job, the job keeps its due time. The reporting pump then
    skips its type for a while. A job for which ``should_quarantine`` is true is quarantined.
    """
    job_ids = {outcome.job_id for outcome in outcomes if outcome.unroutable}
    if not job_ids:
        return outcomes
    pumps = list_running_pumps(session, now=now)
    rows = session.executor.fetch(_SELECT_UNROUTABLE_JOBS, {"jobs": list(job_ids)})
    jobs = {row.id: row for row in rows}
    decided = list(outcomes)
    for index, outcome in enumerate(outcomes):
        if outcome.unroutable and (job := jobs.get(outcome.job_id)):
            decided[index] = _decide_unroutable_outcome(session, outcome, job, pumps, now=now)
    return decided


def _decide_unroutable_outcome(
    session: Session,
    outcome: Outcome,
    job: _UnroutableJobRow,
    pumps: Sequence[RunningPump],
    *,
    now: datetime,
) -> Outcome:
    reason = outcome.unroutable
    assert reason is not None, "only what was handed back is judged"
    version = to_job_type_version(job.payload_version)
    if reason is UnroutableReason.NEWER_VERSION:
        # A checkpoint may be newer than the payload. Only newer code than this pump's can read it.
        known = (pump.wire_names.get(job.wire_name) for pump in pumps if pump.id == job.pump_id)
        version = max([version, *(number + 1 for number in known if isinstance(number, int))])
    capable_pumps = [pump.id for pump in pumps if pump.can_run(job.queue, job.wire_name, version)]
    since = job.unroutable_since or now
    grace = session.settings.unroutable_grace
    if should_quarantine(reason, since=since, grace=grace, is_known=bool(capable_pumps), now=now):
        return outcome._replace(state=JobState.QUARANTINED, cause=Cause.UNROUTABLE, due_at=None)
    # The job keeps the outcome's delay unless another pump can do better. None can if the arguments
    # are at fault, if no pump knows the job, or if this pump knows it as well as any.
    if reason is UnroutableReason.ARGUMENTS or not capable_pumps or job.pump_id in capable_pumps:
        return outcome
    session.get_state(SkippedJobTypes).skip_job_type(job, until=now + MAX_UNROUTABLE_DELAY)
    return outcome._replace(due_at=job.due_at)


def wake_pumps_for_unroutable_jobs(
    session: Session, outcomes: Sequence[Outcome], *, now: datetime
) -> None:
    """Wake the pumps if a job that this pump cannot run is still due, as another can run it."""
    if any(item.unroutable and item.due_at is not None and item.due_at <= now for item in outcomes):
        announce_jobs_in_any_queue(session)
