"""Invariants of dependencies, unique keys, cancellations, schedules and fencing."""

import re
from collections import defaultdict
from collections.abc import Iterator
from datetime import timedelta
from itertools import pairwise

from tests.release.torture.audits.evidence import Evidence, Row, is_terminal

Violations = Iterator[tuple[str, str]]

#: The clocks of pumps follow the database's clock only approximately.
_SKEW = timedelta(seconds=0.5)


def check_edges_settled(evidence: Evidence) -> Violations:
    """Each edge of a terminal parent is settled, and was counted once."""
    waiting = set(evidence.settle_queue)
    for child, edges in evidence.parents.items():
        job = evidence.jobs.get(child)
        unsettled = sum(not edge["settled"] for edge in edges)
        if job is not None and job["pending_parents"] != unsettled:
            yield "edge-settled-once", f"{child}: {job['pending_parents']} of {unsettled} edges"
        for edge in edges:
            parent = evidence.jobs.get(edge["parent_id"])
            has_ended = parent is None or is_terminal(parent)
            if has_ended and not edge["settled"] and edge["parent_id"] not in waiting:
                yield "edge-settled-once", f"{child}: nobody will settle {edge['parent_id']}"


def check_children_ran_after_parents(evidence: Evidence) -> Violations:
    """A job that needs its parent's success never ran without it."""
    for child, edges in evidence.parents.items():
        for edge in edges if child in evidence.jobs else ():
            if edge.get("kind") == "gather":  # The child has run to make this edge.
                continue
            parent, history = edge["parent_id"], evidence.history(child)
            if edge.get("kind") == "line":  # A requeued job joins the end of its line.
                history = _since_last_requeue(history)
            ran = min((row["id"] for row in history if row["run"] is not None), default=None)
            # A success is never requeued, so the parent's state now shows whether it succeeded.
            failed = parent not in evidence.jobs or evidence.jobs[parent]["state"] != "succeeded"
            if ran is not None and edge["mode"] == "on_success" and failed:
                yield "cascade-complete", f"{child} ran, its parent {parent} has not succeeded"
            first_end = min(
                (row["id"] for row in _terminal_outcomes(evidence, parent)), default=None
            )
            if ran is not None and (first_end is None or first_end > ran):
                yield "edge-settled-once", f"{child} ran before its parent {parent} had ended"


def _since_last_requeue(history: list[Row]) -> list[Row]:
    earlier_ends = [place for place, row in enumerate(history[:-1]) if is_terminal(row)]
    return history[max(earlier_ends, default=-1) + 1 :]


def _terminal_outcomes(evidence: Evidence, job_id: str) -> list[Row]:
    return [row for row in evidence.history(job_id) if is_terminal(row)]


def check_unique_keys(evidence: Evidence) -> Violations:
    """Jobs share a unique key only as far as the key's policy allows."""
    holders: dict[str, list[str]] = defaultdict(list)
    live: dict[str, int] = defaultdict(int)
    for job_id, job in evidence.jobs.items():
        if job["unique_key"] is not None:
            holders[job["unique_key"]].append(job_id)
            live[job["unique_key"]] += not is_terminal(job)
    for key, all_jobs in holders.items():
        jobs = [job_id for job_id in all_jobs if job_id not in evidence.originals]
        if live[key] > 1:
            yield "unique-key-holds", f"{key}: {live[key]} live jobs"
        if key.startswith("reject-") and len(jobs) > 1:
            yield "unique-key-holds", f"{key}: {len(jobs)} jobs, though any holder rejects"
        # A requeued job may have succeeded as well as a newer job with its key.
        never_requeued = [job_id for job_id in jobs if not evidence.requeue_counts.get(job_id)]
        successes = sum(
            evidence.jobs[job_id]["state"] == "succeeded" and not evidence.is_late_duplicate(job_id)
            for job_id in never_requeued
        )
        if key.startswith("after-failure-") and successes > 1:
            yield "unique-key-holds", f"{key}: {successes} successes"


def check_cancellation_causes(evidence: Evidence) -> Violations:
    """Each cancellation has a cause that the evidence confirms."""
    cancelled_ids = {a["target"] for a in evidence.actions if a["action"] == "cancel"}
    closed_owners = {a["target"] for a in evidence.actions if a["action"] == "close"}
    cancelled_ids |= {
        job_id
        for job_id, job in evidence.jobs.items()
        if job.get("owner") in closed_owners and job["exemption"] is None
    }
    raised = {
        (entry["job"], entry["run"])
        for entry in evidence.entries_of("body.raised")
        if entry["error"] == "Cancelled"
    }
    for job_id, history in evidence.outcomes.items():
        for row in history:
            if row["state"] != "cancelled":
                continue
            edges = evidence.parents.get(job_id, [])
            is_explained = {
                "operator": job_id in cancelled_ids,
                "job": (job_id, row["run"]) in raised,
                "parent": any(edge["mode"] == "on_success" for edge in edges),
                "superseded": str(evidence.jobs[job_id]["unique_key"]).startswith("replace-"),
            }
            if not is_explained.get(str(row["cause"]), False):
                yield "cancel-has-cause", f"{job_id}: {row['cause']}, run {row['run']}"


def check_cancel_requests_honored(evidence: Evidence) -> Violations:
    """An attempt that was asked to cancel ends as cancelled, unless it succeeded."""
    for action in evidence.actions:
        is_left = action["target"] in evidence.jobs  # and was not deleted by hand
        is_request = action["action"] == "cancel" and action["result"] == "requested"
        # The dependents of a running job have such an entry too, but no attempt.
        if is_left and is_request and "with" not in (action.get("after") or {}):
            history = evidence.history(action["target"])
            under_lease = [row for row in history if row["run"] is not None]
            if not any(row["state"] in {"cancelled", "succeeded"} for row in under_lease):
                yield "cancel-never-lost", f"{action['target']}: asked at {action['at']}"


def check_scheduled_runs(evidence: Evidence) -> Violations:
    """Each scheduled run is enqueued once, and not while an earlier job of its schedule is live."""
    jobs_by_schedule: dict[str, list[Row]] = defaultdict(list)
    for job in evidence.jobs.values():
        if job["schedule"] is not None:
            jobs_by_schedule[job["schedule"]].append(job)
    for name, jobs in jobs_by_schedule.items():
        nominal = [job["scheduled_for"] for job in jobs if job["scheduled_for"] is not None]
        if len(nominal) != len(set(nominal)):
            yield "tick-minted-once", f"{name}: {len(nominal)} jobs, {len(set(nominal))} ticks"
        jobs.sort(key=lambda job: job["created_at"])
        for before, after in pairwise(jobs):
            requeues = evidence.requeue_counts.get(before["id"])
            ended = before["terminal_at"]
            if not requeues and (ended is None or ended > after["created_at"] + _SKEW):
                yield "no-overlap-at-mint", f"{name}: {after['id']} while {before['id']} lived"


def check_only_served_queues(evidence: Evidence) -> Violations:
    """A pump runs jobs of its queues only."""
    for job_id, history in evidence.outcomes.items():
        for pump in {row["pump_id"] for row in history} - {None}:
            pump_row = evidence.pumps.get(pump)
            queue = evidence.jobs[job_id]["queue"]
            if pump_row is None:
                yield "only-served-queues", f"{job_id}: nobody knows the pump {pump}"
            elif queue not in pump_row["queues"]:
                yield "only-served-queues", f"{job_id}: pump {pump} does not serve {queue}"


def check_quarantined_never_ran(evidence: Evidence) -> Violations:
    """The run that quarantined a job ran no job function."""
    for job_id, history in evidence.outcomes.items():
        for row in history:
            if row["state"] == "quarantined" and evidence.function_starts.get(job_id, {}).get(
                row["run"]
            ):
                yield "quarantining-run-ran-no-body", f"{job_id}: run {row['run']}"


def check_stale_attempts_inert(evidence: Evidence) -> Violations:
    """A job's tags and output come only from attempts whose outcome was recorded."""
    for job_id, job in evidence.jobs.items():
        kinds = {row["run"]: row["kind"] for row in evidence.history(job_id)}
        # An observer's job and a rerun inherit the tags of another job.
        observed_end = evidence.observed_ends.get(job_id)
        source = observed_end.job_id if observed_end else evidence.originals.get(job_id)
        inherited_tags = evidence.jobs[source]["tags"] if source else {}
        own_tags = (name for name in job["tags"].keys() - inherited_tags.keys())
        for run in (int(name[1:]) for name in own_tags if re.fullmatch(r"r\d+", name)):
            if kinds.get(run) in {None, "lapsed", "unroutable", "undecodable", "expired"}:
                yield "stale-outcome-inert", f"{job_id}: a tag of run {run}: {kinds.get(run)}"
        if job["wire_name"] == "torture.index":  # The jobs of a batch store no output.
            if job["output"] is not None:
                yield "stale-outcome-inert", f"{job_id}: a job of a batch has an output"
        elif job["state"] == "succeeded" and not evidence.is_late_duplicate(job_id):
            match = re.search(r'"run":\s*(\d+)', job["output"] or "")
            output_run = int(match[1]) if match else None
            if kinds.get(output_run) != "succeeded":
                yield (
                    "stale-outcome-inert",
                    f"{job_id}: output of run {output_run}: {kinds.get(output_run)}",
                )


CHECKS = (
    check_edges_settled,
    check_children_ran_after_parents,
    check_unique_keys,
    check_cancellation_causes,
    check_cancel_requests_honored,
    check_scheduled_runs,
    check_only_served_queues,
    check_quarantined_never_ran,
    check_stale_attempts_inert,
)
