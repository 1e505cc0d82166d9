"""The statements of a pump that a harness can leave out, or replace with shorter ones.

A harness starts a pump at each virtual instant, on Django's connection. PostgreSQL plans each
statement anew there, which takes much longer than running it on a test's few rows. Prepared
statements would avoid that, but they bypass Django's query log and outlive the test.

No shortcut decides anything. Each notices that there is nothing to decide, and otherwise leaves the
work to the store.
"""

from datetime import datetime
from typing import Final, NamedTuple

from backwave_django.core.claim.tables import Level, Survey
from backwave_django.core.contract import ClaimRequest, SweepResult
from backwave_django.core.lifecycle.leases import HeartbeatRequest, HeartbeatResult, PumpInfo
from backwave_django.store.claim.fast_path import FastPathCache
from backwave_django.store.claim.survey import has_declared_limit
from backwave_django.store.sql.statements import Statement
from backwave_django.store.store import DatabaseStore

#: From this many due jobs on, a harness makes a real survey, whose cost does not grow with them.
MAX_DUE_JOBS_READ: Final = 32


class _DueJobRow(NamedTuple):
    """A due job, or a placeholder row for something else that needs the real survey.

    Those are a paused job type, whose jobs a claim may have to set aside or restore, and a job with
    ``batch`` that is not due yet, whose wait a claim can end only if it knows of it.
    For a due job, ``needs_survey`` is true if it has a limit key, or if an operator has changed any
    queue or limit.
    """

    queue: str
    priority: int
    needs_survey: bool


_SELECT_DUE_JOBS: Final = Statement(
    """
SELECT j.queue, j.priority,
  j.limit_key IS NOT NULL OR EXISTS (SELECT 1 FROM {queue} q) OR EXISTS (SELECT 1 FROM {limit} c)
    AS needs_survey
FROM {job} j WHERE j.state = 'scheduled' AND j.due_at <= %(now)s
UNION ALL SELECT '', 0, {true} FROM {type_pause} p
UNION ALL SELECT '', 0, {true} FROM {job} b
  WHERE b.state = 'scheduled' AND b.batch_key IS NOT NULL AND b.due_at > %(now)s
LIMIT %(limit)s
""",
    _DueJobRow,
)
_SELECT_LEASE_OR_LEASED_JOB: Final = Statement(
    "SELECT 1 FROM {lease} l UNION ALL SELECT 1 FROM {job} j WHERE j.state = 'leased' LIMIT 1"
)


class ShortcutStore(DatabaseStore):
    """A store for pumps that run one after the other, in virtual time."""

    _registered_at: datetime | None = None

    def register(self, pump: PumpInfo, *, now: datetime) -> datetime:
        """Write the pump's row, and return the virtual time."""
        self._registered_at = now
        return super().register(pump, now=now)

    def heartbeat(self, beat: HeartbeatRequest, *, now: datetime) -> HeartbeatResult:
        """Send a heartbeat, unless the pump has no leases, and its row is still up to date."""
        if beat.leases or now != self._registered_at:
            return super().heartbeat(beat, now=now)
        return HeartbeatResult(
            renewals=(), unlisted=(), drain_requested=False, registered=True, clock=now
        )

    def expire_leases(self, *, limit: int, now: datetime) -> SweepResult:
        """Run the sweep for expired leases, unless no job is leased."""
        if self.executor.fetch(_SELECT_LEASE_OR_LEASED_JOB, {}):
            return super().expire_leases(limit=limit, now=now)
        return SweepResult(count=0, full=False, clock=now)

    def try_short_survey(self, request: ClaimRequest, *, now: datetime) -> Survey | None:
        """Return the due levels, if only a few jobs are due and nothing can hold them back.

        The result leaves out the jobs that are not due yet, because the harness finds those itself.
        """
        jobs = self.executor.fetch(_SELECT_DUE_JOBS, {"now": now, "limit": MAX_DUE_JOBS_READ})
        if len(jobs) == MAX_DUE_JOBS_READ:
            return None
        if any(job.needs_survey or has_declared_limit(job.queue, request.declared) for job in jobs):
            return None
        # As after any survey, the claim reads each level from its beginning.
        self.get_state(FastPathCache).last_claimed.clear()
        due_levels = sorted({Level(job.queue, job.priority, has_plain=True) for job in jobs})
        queues = dict.fromkeys(request.queues)
        levels = [level for queue in queues for level in due_levels if level.queue == queue]
        return Survey(levels, last_shelves=queues, limited=frozenset(), clock=now)
