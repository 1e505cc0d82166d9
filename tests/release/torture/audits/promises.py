"""Invariants that compare what clients were told with what is in the database."""

from collections import Counter
from collections.abc import Iterator

from tests.release.torture.audits.evidence import Evidence

Violations = Iterator[tuple[str, str]]

#: How far the clocks of a pump and of a pausing operator may differ, in seconds.
_SKEW = 0.5
#: Longer than outages and the locks of others last here, with SQLite's busy timeout on top.
MAX_RESPONSE_SECONDS = 45.0


def check_committed_jobs_exist(evidence: Evidence) -> Violations:
    """Each committed job exists, under the id that its client received."""
    for details in evidence.entries_of("enqueue.committed"):
        for job_id in details.get("jobs") or [details["job"]]:
            if job_id not in evidence.jobs:
                yield "committed-job-exists", f"{details['label']}: {job_id} is gone"
            elif details["created"] and details["label"] != evidence.label(job_id):
                yield "committed-job-exists", f"{details['label']}: {job_id} is another's"


def check_rolled_back_jobs_absent(evidence: Evidence) -> Violations:
    """No job that was rolled back exists."""
    for result in ("rolled_back", "refused"):
        for details in evidence.entries_of(f"enqueue.{result}"):
            for job_id in evidence.job_ids_by_label.get(details["label"], ()):
                yield "rolled-back-job-is-not", f"{details['label']}: {job_id} after {result}"


def check_jobs_match_requests(evidence: Evidence) -> Violations:
    """Only requested jobs exist, and a bulk exists either whole or not at all."""
    asked = {details["label"]: details for details in evidence.entries_of("enqueue.asked")}
    for label, jobs in evidence.job_ids_by_label.items():
        is_scheduled = all(evidence.jobs[job_id]["schedule"] is not None for job_id in jobs)
        expected_count = asked.get(label, {}).get("bulk", 1)
        if label not in asked and not is_scheduled:
            yield "rolled-back-job-is-not", f"{label}: nobody asked for {jobs}"
        elif label in asked and len(jobs) != expected_count:
            yield "committed-job-exists", f"{label}: {len(jobs)} jobs instead of {expected_count}"


def check_checkpoints_written_once(evidence: Evidence) -> Violations:
    """A row written in a checkpoint exists once, and a remembered call is not repeated.

    A job that succeeded has written all its rows. The rows are jobs here.
    """
    for label, jobs in evidence.job_ids_by_label.items():
        if "#" in label and len(jobs) > 1:
            yield "row-written-once", f"{label}: {jobs}"
    saved_job_ids = set()
    for entry in evidence.entries:
        if entry.kind == "charge.kept":
            saved_job_ids.add(entry.data["job"])
        elif entry.kind == "charge.asked" and entry.data["job"] in saved_job_ids:
            yield "answer-kept-once", f"{entry.data['job']} asked again at {entry.at}"
    for job_id in saved_job_ids:
        missing = [row for row in range(3) if f"{job_id}#{row}" not in evidence.job_ids_by_label]
        if missing and evidence.jobs.get(job_id, {}).get("state") == "succeeded":
            yield "row-written-once", f"{job_id} has left out {missing}"


def check_starts_have_claims(evidence: Evidence) -> Violations:
    """No job function starts without a claim, or twice under one claim."""
    for job_id, starts in evidence.function_starts.items():
        claims = evidence.jobs.get(job_id, {"run": 0})["run"]
        for run, count in starts.items():
            if not 1 <= run <= claims:
                yield "body-has-claim", f"{job_id}: a body of run {run} of {claims}"
            if count > 1:
                yield "body-has-claim", f"{job_id}: {count} bodies of run {run}"


def check_successes_have_starts(evidence: Evidence) -> Violations:
    """No attempt succeeds without a start of its job function."""
    for job_id, history in evidence.outcomes.items():
        for row in history:
            ran = evidence.function_starts.get(job_id, {}).get(row["run"])
            if row["kind"] == "succeeded" and not ran and not evidence.is_late_duplicate(job_id):
                yield "body-has-claim", f"{job_id}: run {row['run']} succeeded without a body"


def check_actions_are_logged(evidence: Evidence) -> Violations:
    """Each answered action is in the audit log, row for row, with the result that was returned."""
    for details in evidence.entries_of("operator.answered"):
        rows = evidence.actions_by_label.get(details["label"], [])
        targets = Counter((details["action"], target) for target in details["targets"])
        if Counter((row["action"], row["target"]) for row in rows) != targets:
            yield "audit-complete", f"{details['label']}: {len(rows)} rows of {targets.total()}"
        results = dict(zip(details["targets"], details["results"], strict=False))
        for row in rows:
            if row["result"] != results.get(row["target"], row["result"]):
                yield "audit-complete", f"{details['label']}: {row['target']} was {row['result']}"
        counted = evidence.bulk_actions_by_label.get(details["label"], {"after": {}})["after"]
        if len(details["targets"]) > 1 and counted != Counter(details["results"]):
            yield "audit-complete", f"{details['label']}: the sum of its results is {counted}"


def check_no_unrequested_actions(evidence: Evidence) -> Violations:
    """The audit log has no action that was not requested."""
    asked = {details["label"]: details for details in evidence.entries_of("operator.asked")}
    for label, rows in evidence.actions_by_label.items():
        targets = Counter[str](asked.get(label, {}).get("targets", ()))
        if Counter(row["target"] for row in rows) - targets:
            yield "audit-complete", f"{label}: {len(rows)} rows of {targets.total()}"


def check_response_times(evidence: Evidence) -> Violations:
    """Each request gets a response or an outage error within a bounded time."""
    asked: dict[str, float] = {}
    for entry in evidence.entries:
        label = str(entry.data.get("label", ""))
        if entry.kind in {"enqueue.asked", "operator.asked"}:
            asked[label] = entry.at
        elif label in asked and entry.at - asked.pop(label) > MAX_RESPONSE_SECONDS:
            yield "nobody-waits-for-ever", f"{label}: {entry.kind} at {entry.at}"


def check_paused_queues_unclaimed(evidence: Evidence) -> Violations:
    """While a queue is surely paused, nothing is claimed from it.

    A pump stamps a lease before its claim reaches the database, which may be after the pause. So
    the claim ran between that stamp and the server's time at which the lease was first seen.
    """
    spans: dict[str, list[tuple[float, float]]] = {}
    since: dict[str, float] = {}
    for entry in evidence.entries:
        action, targets = entry.data.get("action"), entry.data.get("targets", [])
        if entry.kind == "operator.answered" and action == "pause":
            since[targets[0]] = entry.at
        elif entry.kind == "operator.asked" and action == "resume" and targets[0] in since:
            spans.setdefault(targets[0], []).append((since.pop(targets[0]), entry.at))
    for details in evidence.entries_of("watch.lease"):
        for begin, end in spans.get(details["queue"], ()):
            if begin + _SKEW < details["acquired"] and details["seen"] < end:
                yield "paused-never-claimed", f"{details['queue']}: leased at {details['acquired']}"


def check_closed_owners_start_nothing(evidence: Evidence) -> Violations:
    """A job that was enqueued after its owner's closing never starts, unless it is exempt."""
    for details in evidence.entries_of("owner.late"):
        if details["job"] in evidence.function_starts:
            yield "closed-owner-never-started", f"{details['job']} has started"


def check_at_most_once(evidence: Evidence) -> Violations:
    """An at-most-once job starts again only after a snooze or a requeue."""
    for job_id, job in evidence.jobs.items():
        starts = len(evidence.function_starts.get(job_id, ()))
        if job["at_most_once"] and starts > 1:
            snoozes = sum(row["kind"] == "snoozed" for row in evidence.history(job_id))
            if starts > 1 + snoozes + evidence.requeue_counts.get(job_id, 0):
                yield (
                    "at-most-once-never-restarted",
                    f"{job_id}: {starts} starts, {snoozes} snoozes",
                )


CHECKS = (
    check_committed_jobs_exist,
    check_rolled_back_jobs_absent,
    check_jobs_match_requests,
    check_checkpoints_written_once,
    check_starts_have_claims,
    check_at_most_once,
    check_successes_have_starts,
    check_actions_are_logged,
    check_no_unrequested_actions,
    check_response_times,
    check_paused_queues_unclaimed,
    check_closed_owners_start_nothing,
)
