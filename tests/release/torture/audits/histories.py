"""Invariants of each job's row and its history of outcomes."""

from collections.abc import Iterator

from backwave_django.core.lifecycle.outcomes import ATTEMPT_USING_KINDS
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES, JobState
from tests.release.torture.audits.evidence import Evidence, Row, is_terminal
from tests.support.core.transitions import is_legal_transition

Violations = Iterator[tuple[str, str]]

_CANCELLED = ("cancelled", "operator")
_RESCHEDULED = ("scheduled", None)
#: The states and causes that each kind of outcome may give a leased job.
LEASED_ENDS: dict[str, set[tuple[str, str | None]]] = {
    "succeeded": {("succeeded", "succeeded")},
    "failed": {_RESCHEDULED, ("dead_lettered", "failed"), _CANCELLED},
    "timed_out": {_RESCHEDULED, ("dead_lettered", "timed_out"), _CANCELLED},
    "gave_up": {("dead_lettered", "gave_up"), _CANCELLED},
    "lapsed": {
        *(_RESCHEDULED, _CANCELLED, ("dead_lettered", "lapsed"), ("dead_lettered", "interrupted"))
    },
    "crashed": {_RESCHEDULED, ("dead_lettered", "crashed"), _CANCELLED},
    "output_refused": {("dead_lettered", "output_refused"), _CANCELLED},
    "cancelled": {("cancelled", "job"), _CANCELLED},
    "snoozed": {_RESCHEDULED, _CANCELLED},
    "released": {_RESCHEDULED, _CANCELLED, ("dead_lettered", "interrupted")},
    "unroutable": {_RESCHEDULED, ("quarantined", "unroutable"), _CANCELLED},
    "undecodable": {("quarantined", "undecodable"), _CANCELLED},
}
#: The same for a job without a lease.
UNLEASED_ENDS: dict[str, set[tuple[str, str | None]]] = {
    "cancelled": {_CANCELLED, ("cancelled", "parent"), ("cancelled", "superseded")},
    "expired": {("expired", "expired"), ("dead_lettered", "expired")},
    "released": {_RESCHEDULED, ("dead_lettered", "interrupted")},
}


def check_transitions(evidence: Evidence) -> Violations:
    """Each outcome can follow from the previous state, and its kind allows its new state."""
    for job_id, history in evidence.outcomes.items():
        before: JobState | None = None
        for row in history:
            if row["kind"] == "succeeded" and evidence.is_late_duplicate(job_id):
                before = JobState.SUCCEEDED
                continue
            ends = UNLEASED_ENDS if row["run"] is None else LEASED_ENDS
            if (row["state"], row["cause"]) not in ends.get(row["kind"], ()):
                yield "legal-transition", f"{job_id}: {_describe_outcome(row)}"
            elif not _can_follow(before, row):
                yield "legal-transition", f"{job_id}: {before}, then {_describe_outcome(row)}"
            before = JobState(row["state"])


def _can_follow(before: JobState | None, row: Row) -> bool:
    """Whether the states in between, which leave no outcome, can have been legal ones."""
    after = JobState(row["state"])
    if before is JobState.SUCCEEDED:
        return False  # only a workflow's retry could undo a success, and these runs have none
    if row["run"] is not None or row["kind"] == "released":
        return is_legal_transition(JobState.LEASED, after)
    waiting = (JobState.SCHEDULED, JobState.AWAITING)
    return any(is_legal_transition(state, after) for state in waiting)


def check_one_outcome_per_run(evidence: Evidence) -> Violations:
    """Run numbers grow, and each claimed run has exactly one outcome in the end."""
    for job_id, job in evidence.jobs.items():
        history = evidence.history(job_id)
        ended = [row["run"] for row in history if row["run"] is not None]
        if ended != sorted(ended) or any(run > job["run"] for run in ended):
            yield "run-monotonic", f"{job_id}: outcomes of runs {ended}, claimed {job['run']}"
        if len(ended) != len(set(ended)):
            yield "one-outcome-per-run", f"{job_id}: outcomes of runs {ended}"
        # A job that was released without a lease has an outcome without a run.
        released_without_run = sum(
            row["run"] is None and row["kind"] == "released" for row in history
        )
        if is_terminal(job) and len(set(ended)) + released_without_run != job["run"]:
            yield "one-outcome-per-run", f"{job_id}: {job['run']} claims, outcomes of runs {ended}"


def check_attempt_counts(evidence: Evidence) -> Violations:
    """``spent`` counts only the attempts used since the last requeue or saved progress."""
    saving_job_ids = {
        entry["job"]
        for entry in (*evidence.entries_of("charge.asked"), *evidence.entries_of("wait.began"))
    }
    for job_id, job in evidence.jobs.items():
        spent = 0
        was_terminal = False
        for row in evidence.history(job_id):
            if was_terminal or (job_id in saving_job_ids and row["attempt"] == 1):
                spent = 0  # it was requeued in between, or has saved progress
            if row["attempt"] != spent + 1:
                yield "unspent-release", f"{job_id}: {_describe_outcome(row)} after {spent} spent"
            spent += row["kind"] in ATTEMPT_USING_KINDS
            was_terminal = is_terminal(row)
        if was_terminal == is_terminal(job) and job["spent"] != spent:
            yield "unspent-release", f"{job_id}: spent {job['spent']}, its history says {spent}"
        maximum = job["max_attempts"]
        if maximum is not None and job["spent"] > maximum:
            yield "spent-ceiling", f"{job_id}: {job['spent']} of {maximum} attempts"


def check_terminal_columns(evidence: Evidence) -> Violations:
    """Exactly the terminal jobs have an end time and a cause, and have released their keys."""
    for job_id, job in evidence.jobs.items():
        stamped = job["terminal_at"] is not None and job["cause"] is not None
        blank = job["terminal_at"] is None and job["cause"] is None
        if not (stamped if is_terminal(job) else blank):
            yield "terminal-stamped", f"{job_id}: {job['state']}, {job['cause']}"
        if job["unique_live"] != (None if is_terminal(job) else job["unique_key"]):
            yield "unique-key-holds", f"{job_id}: {job['state']} holds {job['unique_live']!r}"
        if job["output"] is not None and job["state"] != "succeeded":
            yield "return-value-only-on-success", f"{job_id}: {job['state']} with {job['output']}"


def check_terminal_states_stable(evidence: Evidence) -> Violations:
    """A job's state is that of its last outcome, and only a requeue undoes a terminal state."""
    for job_id, job in evidence.jobs.items():
        history = evidence.history(job_id)
        ends = [row for row in history if is_terminal(row)]
        requeues = evidence.requeue_counts.get(job_id, 0)
        if len(ends) != requeues + is_terminal(job):
            yield "terminal-stable", f"{job_id}: {len(ends)} ends, {requeues} comebacks"
        last = (history[-1]["state"], history[-1]["cause"]) if history else (None, None)
        if is_terminal(job) and last != (job["state"], job["cause"]):
            yield "terminal-stable", f"{job_id}: {job['state']}, but its history says {last}"
        if job["state"] == "expired" and (job["run"] or evidence.function_starts.get(job_id)):
            yield "expired-never-ran", f"{job_id}: {job['run']} runs"


def check_leases_match_jobs(evidence: Evidence) -> Violations:
    """A job is leased exactly while it has a lease, of its run."""
    holders = {row["job_id"]: row for row in evidence.leases}
    if len(holders) != len(evidence.leases):
        yield "no-double-lease", f"{len(evidence.leases) - len(holders)} jobs have more than one"
    for job_id in holders.keys() - evidence.jobs.keys():
        yield "lease-iff-leased", f"{job_id}: a lease without a job"
    for job_id, job in evidence.jobs.items():
        lease = holders.get(job_id)
        if (lease is not None) != (job["state"] == "leased"):
            yield "lease-iff-leased", f"{job_id}: {job['state']}"
        elif lease is not None and lease["run"] != job["run"]:
            yield "lease-iff-leased", f"{job_id}: run {job['run']}, lease of {lease['run']}"


def check_all_jobs_ended(evidence: Evidence) -> Violations:
    """After all faults have healed and the clients have stopped, every job ends."""
    for job_id, job in evidence.jobs.items():
        if job["state"] == "awaiting":
            yield "no-orphan-awaiting", f"{job_id}: waits for {job['pending_parents']} parents"
        elif job["state"] not in TERMINAL_JOB_STATES:
            yield "every-job-terminates", f"{job_id}: {job['state']} in {job['queue']}"


def _describe_outcome(row: Row) -> str:
    return f"{row['kind']} of run {row['run']} made it {row['state']} ({row['cause']})"


CHECKS = (
    check_transitions,
    check_one_outcome_per_run,
    check_attempt_counts,
    check_terminal_columns,
    check_terminal_states_stable,
    check_leases_match_jobs,
    check_all_jobs_ended,
)
