"""Checks of what the watcher, the supervisor and the database server logged during a run."""

import re
from collections.abc import Iterator

from tests.release.torture.audits.evidence import Evidence

Violations = Iterator[tuple[str, str]]

#: Server errors that come from injected faults, or from bounded waits.
_ERRORS_FROM_FAULTS = re.compile(
    r"canceling statement|terminating connection|lock timeout|idle-in-transaction"
    r"|the database system is|current transaction is aborted|connection to client lost"
    r"|cached plan must not change result type"
)
#: A key was taken between the check and the write. The savepoint around the write handles that.
_EXPECTED_DUPLICATE_KEY = re.compile(
    r'duplicate key value violates unique constraint ".*(job_live_key|checkpoint)'
)
#: The errors of two statements with which job functions dirty their sessions.
_DELIBERATE_ERRORS = re.compile(
    r"ERROR: .*\n(.* CONTEXT: .*\n)?.* STATEMENT:  "
    r"(SELECT 1 / 0|CREATE TEMP TABLE copied \(a int\); COPY copied FROM STDIN)\n"
)
_ERROR = re.compile(r"(?:ERROR|PANIC):\s+|\[ERROR\]")
_INNODB_DEADLOCK = re.compile(r"Transactions deadlock detected(.*?)(?:WE ROLL BACK|\Z)", re.DOTALL)
_AWAITED_LOCK = re.compile(r"index \S+ of table .* waiting$", re.MULTILINE)
#: When a transaction rolls back an inserted key, InnoDB gives the gap to all who wait for the key,
#: and two of them then wait for each other. An enqueue repeats that, or raises in a transaction.
_AFTER_ROLLBACK = re.compile(r"`backwave_lock` .* insert intention waiting")


def check_watcher_reports(evidence: Evidence) -> Violations:
    """No snapshot of the leases violated an invariant."""
    for details in evidence.entries_of("watch.broke"):
        yield details["id"], details["detail"]


def check_process_failures(evidence: Evidence) -> Violations:
    """Pumps keep running or drain. Enqueuers and operators get no errors except outages."""
    for details in evidence.entries_of("pump.broke"):
        yield "pumps-go-on", f"{details['name']}: {details['how']}"
    for kind in ("client.broke", "enqueue.broke", "operator.broke"):
        for details in evidence.entries_of(kind):
            yield "clients-see-outages-only", f"{kind}: {dict(details)}"


def check_server_log(evidence: Evidence) -> Violations:
    """The server logged no deadlock, and no error that the injected faults do not explain."""
    for line in _DELIBERATE_ERRORS.sub("\n", evidence.server_log).splitlines():
        error = _ERROR.search(line)
        if error is None or _ERRORS_FROM_FAULTS.search(line):
            continue
        if "deadlock detected" in line:
            yield "no-deadlock", line
        elif not _EXPECTED_DUPLICATE_KEY.search(line):
            yield "server-has-no-complaint", line


def check_innodb_deadlocks(evidence: Evidence) -> Violations:
    """MySQL and MariaDB logged no deadlock, except the one that any unique key can cause there."""
    for waits in _parse_innodb_deadlocks(evidence):
        if not _is_after_rollback(waits):
            yield "no-deadlock", "; ".join(waits)


def count_allowed_deadlocks(evidence: Evidence) -> dict[str, int]:
    """Count the deadlocks that are allowed, if there were any."""
    allowed = sum(map(_is_after_rollback, _parse_innodb_deadlocks(evidence)))
    return {"deadlocks on keys after a rollback": allowed} if allowed else {}


def _parse_innodb_deadlocks(evidence: Evidence) -> list[list[str]]:
    return [
        _AWAITED_LOCK.findall(report) for report in _INNODB_DEADLOCK.findall(evidence.server_log)
    ]


def _is_after_rollback(waits: list[str]) -> bool:
    return bool(waits) and all(map(_AFTER_ROLLBACK.search, waits))


CHECKS = (check_watcher_reports, check_process_failures, check_server_log, check_innodb_deadlocks)
