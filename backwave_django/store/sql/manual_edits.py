"""Repairs of jobs that somebody has set back by hand, or overwritten with an old instance.

Such a job would get a second lease, or a second outcome for one run. The database refuses both, and
with them the whole batch. Only then does the store look for these jobs, and repair them.
"""

from collections.abc import Callable
from functools import wraps
from typing import Concatenate, Final

from backwave_django.logs import SafeLogger
from backwave_django.store.sql.faults import database_errors, is_unique_violation
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import IdRow, Statement
from backwave_django.store.sql.steps import chain_statements, lock_by_ids_sql

logger = SafeLogger("backwave.store")


# If a lease's run already has an outcome, the lease gets the next free number.
_RENUMBER_LEASE_RUNS: Final = Statement(
    """
UPDATE {lease} SET run = (SELECT max(o.run) + 1 FROM {outcome} o WHERE o.job_id = {lease}.job_id)
WHERE EXISTS (SELECT 1 FROM {outcome} o WHERE o.job_id = {lease}.job_id AND o.run = {lease}.run)
"""
)
# A job that has a lease, but is scheduled or has an older run, is made to match its lease.
_SYNC_JOB_SQL: Final = """
UPDATE {job}{index:PRIMARY}
SET state = 'leased', run = (SELECT l.run FROM {lease} l WHERE l.job_id = {job}.id)
WHERE state IN ('scheduled', 'leased') AND id """
_STALE_JOBS_SQL: Final = """
  SELECT j.id FROM {lease} l JOIN {job} j ON j.id = l.job_id
  WHERE j.state = 'scheduled' OR j.run < l.run"""
_SYNC_JOBS_WITH_LEASES: Final = Statement(
    f"{_SYNC_JOB_SQL}IN ({_STALE_JOBS_SQL}) RETURNING id",
    IdRow,
    stepwise=chain_statements(
        _STALE_JOBS_SQL,
        lock_by_ids_sql("job", lock_mode="lock"),
        _STALE_JOBS_SQL + " HAVING id {any:found}",
        _SYNC_JOB_SQL + "{any:found}",
        rows=IdRow,
    ),
)


def repair_edited_jobs_and_retry[**P, R](
    method: Callable[Concatenate[Session, P], R],
) -> Callable[Concatenate[Session, P], R]:
    """Decorate a function, so that it survives jobs that were edited by hand.

    After a unique violation, those jobs are repaired and the function is called again.
    """

    @wraps(method)
    def call(session: Session, /, *args: P.args, **kwargs: P.kwargs) -> R:
        try:
            return method(session, *args, **kwargs)
        except database_errors() as error:
            if not is_unique_violation(error):
                raise
        with session.executor.transaction():
            session.executor.execute(_RENUMBER_LEASE_RUNS, {})
            repaired = session.executor.fetch(_SYNC_JOBS_WITH_LEASES, {})
        for job in repaired:
            logger.warning("job %s was changed by hand, repaired it to match its lease", job.id)
        return method(session, *args, **kwargs)

    return call
