"""One query that tells all of a pump's sweeps whether they have anything to do.

The sweeps run right after each other, and mostly find nothing. So the first one runs the query, and
the others reuse its result. That result also says when a schedule is next due, and when pumps must
next visit a closed owner.
"""

from datetime import datetime, timedelta
from enum import Enum, auto
from typing import Final, NamedTuple

from msgspec import Struct, field

from backwave_django.store.claim.floors import are_reads_slow
from backwave_django.store.claim.lease_census import LeaseQuery
from backwave_django.store.maintenance.orphaned_jobs import IS_ORPHANED_SQL
from backwave_django.store.sql.blocking import may_any_job_start_sql
from backwave_django.store.sql.own_environment import environment_sql_parameters
from backwave_django.store.sql.session import Session

#: How long a check may be reused. Sweeps that are due together follow each other within
#: milliseconds, and the next ones come a few seconds later.
_PENDING_SWEEPS_TTL: Final = timedelta(seconds=1)
#: An *orphan* is a leased job without a lease, which only a manual edit causes. The search for one
#: cannot skip dead rows, so while the tables have many, most checks leave it out.
_MAX_CHECKS_WITHOUT_ORPHANS: Final = 11


class Sweep(Enum):
    """The sweeps that can share one query for pending work."""

    EXPIRE = auto()
    SETTLE = auto()


class PendingSweeps(NamedTuple):
    """Which sweeps have work. ``clock`` is the database's time at the check.

    - ``lapsed``: a lease has expired.
    - ``orphaned``, ``jobless``: a leased job has no lease, or a lease has no job.
    - ``has_shutdown_locks``: a pump is stopping, and may have been killed.
    - ``last_queued``: the highest ID in ``SettleQueue``, or ``None`` if that is empty.
    - ``linked``: a job waits for another.
    - ``late``: a scheduled job is past its deadline.
    - ``scheduled``: an active schedule exists that was not saved at run time.
    - ``first_run``: the earliest next time of the active schedules.
    - ``first_visit``: when the next visit to a closed owner is due.

    While everything is paused, no schedule is active.
    """

    lapsed: bool
    orphaned: bool
    jobless: bool
    has_shutdown_locks: bool
    last_queued: int | None
    linked: bool
    late: bool
    scheduled: bool
    first_run: datetime | None
    first_visit: datetime | None
    clock: datetime

    @property
    def has_expired_leases(self) -> bool:
        """Whether a lease has expired, which the SQL calls ``lapsed``."""
        return self.lapsed


_MAY_START: Final = may_any_job_start_sql("COALESCE({instant:now}, {now})")
# ``PendingSweeps`` explains each column. A schedule with an empty ``shape`` was not saved at run
# time.
_SELECT_PENDING_SWEEPS: Final = LeaseQuery(
    f"""
SELECT EXISTS (SELECT 1 FROM {{leases}} l WHERE l.expires_at <= COALESCE({{instant:now}}, {{now}}))
    AS lapsed,
  %(finds_orphans)s AND EXISTS (SELECT 1 FROM {{job}} j WHERE {IS_ORPHANED_SQL}) AS orphaned,
  EXISTS (SELECT 1 FROM {{leases}} l
    WHERE (SELECT j.id FROM {{job}} j WHERE j.id = l.job_id) IS NULL) AS jobless,
  (SELECT max(p.shutdown_lock_server) FROM {{pump}} p) IS NOT NULL AS has_shutdown_locks,
  (SELECT s.id FROM {{settle}} s ORDER BY s.id DESC LIMIT 1) AS last_queued,
  EXISTS (SELECT 1 FROM {{dependency}} d WHERE {{open:d}}) AS linked,
  EXISTS (SELECT 1 FROM {{job}} j{{index:backwave_job_deadline}}
    WHERE j.state = 'scheduled' AND j.deadline IS NOT NULL
    AND j.deadline <= COALESCE({{instant:now}}, {{now}})) AS late,
  (SELECT s.name FROM {{schedule}} s WHERE s.shape = '' AND s.enabled AND s.retired_at IS NULL
    AND {_MAY_START} ORDER BY s.name LIMIT 1) IS NOT NULL AS scheduled,
  (SELECT s.next_at FROM {{schedule}} s WHERE s.enabled = {{true}} AND s.retired_at IS NULL
    AND s.next_at IS NOT NULL AND {_MAY_START} ORDER BY s.next_at LIMIT 1) AS first_run,
  (SELECT c.visit_at FROM {{closed_owner}} c ORDER BY c.visit_at LIMIT 1) AS first_visit,
  {{clock}} AS clock
""",  # noqa: S608 - constants
    PendingSweeps,
)


class PendingSweepsCache(Struct):
    """The cached result of the last query for pending work.

    Each sweep may use it once, because its own work outdates the result. ``unused`` has the sweeps
    that have not used it yet.
    """

    pending: PendingSweeps | None = None
    at: datetime | None = None
    unused: set[Sweep] = field(default_factory=set)
    #: This starts at its maximum, so that the first check looks for orphans. A short-lived pump may
    #: make no other.
    checks_without_orphans: int = _MAX_CHECKS_WITHOUT_ORPHANS

    def take_if_fresh(self, sweep: Sweep, *, now: datetime) -> PendingSweeps | None:
        """Return the cached check for work.

        Return ``None`` if it is stale, or if ``sweep`` has already used it.
        """
        if self.at is None or sweep not in self.unused or abs(now - self.at) >= _PENDING_SWEEPS_TTL:
            return None
        self.unused.remove(sweep)
        return self.pending


def query_pending_sweeps(
    session: Session, *, used_by: Sweep | None = None, now: datetime | None
) -> PendingSweeps:
    """Query which sweeps have work at ``now``, which defaults to the database's time."""
    cache = session.get_state(PendingSweepsCache)
    is_overdue = cache.checks_without_orphans >= _MAX_CHECKS_WITHOUT_ORPHANS
    finds_orphans = is_overdue or not are_reads_slow(session)
    parameters = {
        "finds_orphans": finds_orphans,
        "now": session.now_parameter_if_needed() if now is None else now,
        **environment_sql_parameters(session),
    }
    (pending,) = session.executor.fetch(*_SELECT_PENDING_SWEEPS.bind(session, parameters))
    pending = pending._replace(clock=session.record_database_time(pending.clock))
    if not finds_orphans:
        cache.checks_without_orphans += 1
    elif not pending.orphaned:
        # Only a search that finds none resets the count, so an overdue one repeats until then.
        cache.checks_without_orphans = 0
    cache.pending = pending
    cache.at = now or pending.clock
    cache.unused = set(Sweep) - {used_by}
    return pending


def get_cached_pending_sweeps(session: Session, sweep: Sweep, *, now: datetime) -> PendingSweeps:
    """Return which sweeps have work.

    ``sweep`` may reuse a check from the last second, once.
    """
    cached = session.get_state(PendingSweepsCache).take_if_fresh(sweep, now=now)
    return cached or query_pending_sweeps(session, used_by=sweep, now=now)
