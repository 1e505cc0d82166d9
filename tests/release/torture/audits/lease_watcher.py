"""Polls the leases during a run. Each poll is one statement, so it sees a consistent snapshot."""

from typing import Any

from django.db import connection
from django.db.models import Count

from backwave_django.core.limits.keys import job_limit_keys
from backwave_django.models import Job, Lease
from tests.release.torture import jobs
from tests.release.torture.actors.loops import (
    Random,
    StopCondition,
    call_unless_outage,
    paced_rounds,
)
from tests.release.torture.journal import Journal

# Some jobs are deleted in SQL. Their leases have no job until the next sweep.
_SELECT_LEASES_AND_LEASED_JOBS = """
SELECT l.id, l.job_id, l.run, l.queue, l.limit_key, {instant}, j.id, j.run, j.queue, {clock},
  l.leader
FROM {lease} l LEFT JOIN {job} j ON j.id = l.job_id AND j.state = 'leased'
WHERE EXISTS (SELECT 1 FROM {job} g WHERE g.id = l.job_id)
UNION ALL
SELECT NULL, NULL, NULL, NULL, NULL, NULL, j.id, j.run, j.queue, NULL, NULL FROM {job} j
WHERE j.state = 'leased' AND NOT EXISTS (SELECT 1 FROM {lease} l WHERE l.job_id = j.id)
"""
_ACQUIRED_EPOCH_SQL = {
    "postgresql": "extract(epoch FROM l.acquired_at)::float8",
    "mysql": "TIMESTAMPDIFF(MICROSECOND, '1970-01-01', l.acquired_at) / 1e6",
    "sqlite": "(julianday(l.acquired_at) - 2440587.5) * 86400.0",
}
# The time at which the server reads the row, which is after it has taken its snapshot.
_CLOCK_EPOCH_SQL = {
    "postgresql": "extract(epoch FROM clock_timestamp())::float8",
    "mysql": "UNIX_TIMESTAMP(SYSDATE(6)) * 1e0",
    "sqlite": "(julianday('now') - 2440587.5) * 86400.0",
}


class LeaseWatcher:
    """Journals each violation that it sees, and each lease once."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._journal = Journal.current()
        self._seen_lease_ids: set[object] = set()

    def run(self, stop: StopCondition) -> None:
        """Poll until told to stop."""
        for _ in paced_rounds(stop, self._rng, max_pause=0.1):
            rows = call_unless_outage(read_lease_snapshot)
            for problem in find_snapshot_violations(rows or []):
                self._journal.write("watch.broke", id=problem[0], detail=problem[1])
            self._check_kept_slots()
            for row in rows or []:
                if row[0] is not None and row[0] not in self._seen_lease_ids:
                    self._seen_lease_ids.add(row[0])
                    self._journal.write("watch.lease", queue=row[3], acquired=row[5], seen=row[9])

    def _check_kept_slots(self) -> None:
        overfull = call_unless_outage(find_overfull_kept_keys)
        # The previous release starts a requeued job without a slot, and it is then under way.
        if overfull and not any(each.kind == "release.started" for each in self._journal.read()):
            self._journal.write("watch.broke", id="kept-slots-never-exceeded", detail=str(overfull))


def find_overfull_kept_keys() -> list[tuple[str | None, int]]:
    holders = Job.objects.filter(kept_key__isnull=False, terminal_at=None)
    counts = holders.values_list("kept_key").annotate(jobs=Count("pk")).order_by()
    return list(counts.filter(jobs__gt=jobs.KEPT_LIMIT))


def read_lease_snapshot() -> list[tuple[Any, ...]]:
    tables = {"lease": Lease._meta.db_table, "job": Job._meta.db_table}
    vendor = connection.vendor
    times = {"instant": _ACQUIRED_EPOCH_SQL[vendor], "clock": _CLOCK_EPOCH_SQL[vendor]}
    with connection.cursor() as cursor:
        cursor.execute(_SELECT_LEASES_AND_LEASED_JOBS.format(**times, **tables))
        return list(cursor.fetchall())


def find_snapshot_violations(rows: list[tuple[Any, ...]]) -> list[tuple[str, str]]:
    """Return the id and a description of each invariant that one snapshot violates."""
    violations = []
    for lease_id, job_id, run, queue, _key, _at, leased_id, job_run, job_queue, *_rest in rows:
        if lease_id is None or leased_id is None:
            violations.append(
                ("lease-iff-leased", f"lease {lease_id} of job {job_id or leased_id}")
            )
        elif (run, queue) != (job_run, job_queue):
            violations.append(("lease-iff-leased", f"lease {lease_id} is not of run {job_run}"))
    holders = [row[1] for row in rows if row[0] is not None]
    if len(holders) != len(set(holders)):
        violations.append(("no-double-lease", f"{len(holders) - len(set(holders))} jobs"))
    capped = sum(row[3] == "capped" and row[10] is None for row in rows)  # A call counts once.
    if capped > jobs.CAPPED_LIMIT:
        violations.append(("limit-never-exceeded", f"{capped} leases of the queue"))
    keyed = sum(jobs.GATEWAY in job_limit_keys(row[4]) for row in rows)
    if keyed > jobs.GATEWAY_LIMIT:
        violations.append(("key-limit-never-exceeded", f"{keyed} leases of the key"))
    return violations
