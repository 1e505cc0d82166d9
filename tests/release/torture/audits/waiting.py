"""Invariants of lines, debounced jobs and waits."""

from collections import defaultdict
from itertools import pairwise

from tests.release.torture.audits.evidence import is_terminal

#: How far the clock of a pump and that of its machine may lie apart, in seconds.
_SKEW = 0.5


def check_lines_run_in_order(evidence):
    """The jobs of a line never overlap, and those of one client keep their order."""
    spans = defaultdict(list)
    enqueue_order = {
        e.data.get("job"): (e.pid, n)
        for n, e in enumerate(evidence.entries_by_kind["enqueue.committed"])
    }
    for job_id, job in evidence.jobs.items():
        runs = [row["id"] for row in evidence.history(job_id) if row["run"] is not None]
        in_line = str(job["unique_key"]).startswith(("line-", "change-"))
        if in_line and runs and not evidence.requeue_counts.get(job_id):
            spans[job["unique_key"]].append((runs[0], runs[-1], job_id))
    for key, line_spans in spans.items():
        line_spans.sort()
        for (_, last, before), (first, _, after) in pairwise(line_spans):
            if first < last:
                yield "line-in-order", f"{key}: {after} ran before {before} had ended"
        latest = {}
        for pid, number in filter(None, (enqueue_order.get(job_id) for *_, job_id in line_spans)):
            if number < latest.get(pid, -1):
                yield "line-in-order", f"{key}: a job of process {pid} ran too late"
            latest[pid] = number


def check_last_change_runs(evidence):
    """The job that a debounced enqueue returned runs with that change, or with a newer one."""
    newest = defaultdict(int)
    for details in evidence.entries_of("change.ran"):
        newest[details["key"]] = max(newest[details["key"]], details["number"])
    for details in evidence.entries_of("change.committed"):
        succeeded = evidence.jobs[details["job"]]["state"] == "succeeded"
        if succeeded and newest[details["key"]] < details["number"]:
            yield "last-change-runs", f"{details['key']}: change {details['number']} was dropped"


def check_event_results_agree(evidence):
    """Each attempt gets the same result, and that is the event if one was accepted."""
    results = defaultdict(set)
    for details in evidence.entries_of("wait.answered"):
        results[details["job"]].add(details["value"])
    for details in evidence.entries_of("event.sent"):
        if details["result"] == "done":
            results[details["job"]].add(details["value"])
    for job_id, values in results.items():
        if len(values) > 1:
            yield "event-one-result", f"{job_id}: {values}"


def check_waits_never_end_early(evidence):
    """No function continues before its time, or before the jobs that it gathers have ended."""
    for details in evidence.entries_of("wait.slept"):
        if details["early"] > _SKEW:
            yield "sleep-never-short", f"{details['job']}: {details['early']} s early"
    for details in evidence.entries_of("wait.gathered"):
        if len(details["states"]) != 2 or not all(
            is_terminal({"state": s}) for s in details["states"]
        ):
            yield "gather-waits-for-all", f"{details['job']}: {details['states']}"


CHECKS = (
    check_lines_run_in_order,
    check_last_change_runs,
    check_event_results_agree,
    check_waits_never_end_early,
)
