"""The invariants that must hold after every step of any store, each under a stable id."""

from collections import Counter
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING
from uuid import UUID

from backwave_django.core.lifecycle.dependencies import is_dependency_failed
from backwave_django.core.lifecycle.job import EdgeMode
from backwave_django.core.lifecycle.outcomes import ATTEMPT_USING_KINDS, OutcomeKind
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES, Cause, JobState
from backwave_django.core.limits.keys import job_limit_keys, queue_key
from tests.simulation.cluster.executions import FAILURE_OUTPUT_PREFIX
from tests.simulation.oracles.steps import snapshot_settings

if TYPE_CHECKING:
    from tests.simulation.oracles.steps import Step

#: The state transitions that each kind of step may make. ``None`` means that the job did not exist.
ALLOWED_TRANSITIONS: dict[str, set[tuple[JobState | None, JobState]]] = {
    "enqueue": {
        (None, JobState.SCHEDULED),
        (None, JobState.AWAITING),
        (None, JobState.CANCELLED),
        (JobState.SCHEDULED, JobState.CANCELLED),
        (JobState.AWAITING, JobState.CANCELLED),
    },
    "Claim": {(JobState.SCHEDULED, JobState.LEASED)},
    "requeue": {
        (state, after)
        for state in TERMINAL_JOB_STATES - {JobState.SUCCEEDED}
        for after in (JobState.SCHEDULED, JobState.AWAITING)
    },
    "EnqueueRuns": {(None, JobState.SCHEDULED)},
    "trigger": {(None, JobState.SCHEDULED)},
    "cancel": {(JobState.SCHEDULED, JobState.CANCELLED)},
    "SettleJobs": {
        (JobState.SCHEDULED, JobState.EXPIRED),
        (JobState.SCHEDULED, JobState.DEAD_LETTERED),
        # A deadline may have passed by the time that a parent ends.
        (JobState.AWAITING, JobState.EXPIRED),
    },
}
#: What the end of a job may do to its dependents.
DEPENDENT_TRANSITIONS = {
    (JobState.AWAITING, JobState.SCHEDULED),
    (JobState.AWAITING, JobState.CANCELLED),
}
LEASE_END_TRANSITIONS = {
    (JobState.LEASED, state) for state in (*TERMINAL_JOB_STATES, JobState.SCHEDULED)
} - {(JobState.LEASED, JobState.EXPIRED)}
for _kind in (
    "Report",
    "Release",
    "ReleaseUnknownLeases",
    "ExpireLeases",
    "ExpireDeadPumpLeases",
    "ReleaseKilledPumpLeases",
):
    ALLOWED_TRANSITIONS[_kind] = LEASE_END_TRANSITIONS | DEPENDENT_TRANSITIONS
for _kind in ("cancel", "SettleJobs"):
    ALLOWED_TRANSITIONS[_kind] |= DEPENDENT_TRANSITIONS
ALLOWED_TRANSITIONS["Report"] |= {(JobState.LEASED, JobState.AWAITING)}
ALLOWED_TRANSITIONS["Release"] |= ALLOWED_TRANSITIONS["Report"]
ALLOWED_TRANSITIONS["Commit"] = DEPENDENT_TRANSITIONS | {(JobState.LEASED, JobState.SUCCEEDED)}
ALLOWED_TRANSITIONS["cancel workflow"] = ALLOWED_TRANSITIONS["cancel"]
ALLOWED_TRANSITIONS["retry workflow"] = {
    (state, after)
    for state in TERMINAL_JOB_STATES
    for after in (JobState.SCHEDULED, JobState.AWAITING)
}
ALLOWED_TRANSITIONS["restart workflow"] = {
    (None, state) for state in (JobState.SCHEDULED, JobState.AWAITING, JobState.CANCELLED)
}
#: Steps that may take a job out of a terminal state.
REVIVING_STEPS = {"requeue", "retry workflow"}

#: These steps are audited only if they change something.
SETTING_STEPS = {"queue limit", "key limit", "pattern limit", "queue rate", "key rate", "window"}
AUDITED_STEPS = {
    "cancel",
    "requeue",
    "run now",
    "move",
    "pause",
    "pause type",
    "resume type",
    "drain",
    "pause schedule",
    "resume schedule",
    "trigger",
    "cancel workflow",
    "retry workflow",
    "restart workflow",
    "close owner",
    "reopen owner",
}
NEW_JOB_TRANSITION = (None, JobState.SCHEDULED)
#: The tag of an observer's job that holds the id of the observed job.
OBSERVED_JOB_TAG = "observes"
CANCEL_CAUSES = {Cause.OPERATOR, Cause.PARENT, Cause.SUPERSEDED, Cause.JOB}


class InvariantViolated(Exception):
    """An invariant does not hold."""

    def __init__(self, invariant: str, detail: str) -> None:
        super().__init__(f"{invariant}: {detail}")
        self.invariant = invariant
        self.detail = detail


Oracle = Callable[["Step"], Iterator[str]]
ORACLES: dict[str, Oracle] = {}


def invariant(name: str) -> Callable[[Oracle], Oracle]:
    """Register an oracle, which yields a description of each violation that it finds."""

    def register(oracle: Oracle) -> Oracle:
        ORACLES[name] = oracle
        return oracle

    return register


def is_late_duplicate(step: Step, job_id: UUID) -> bool:
    """Return whether a job has taken over the success of the job ahead of it, without running."""
    job = step.tables.jobs[job_id]
    return (job.state, job.run, job.new.if_duplicate) == (
        JobState.SUCCEEDED,
        0,
        "allow_after_failure",
    ) and any(
        edge.kind == "line" and step.tables.state_of(parent) is JobState.SUCCEEDED
        for parent, edge in step.tables.parents.get(job_id, {}).items()
    )


@invariant("legal-transition")
def transitions_are_legal(step: Step) -> Iterator[str]:
    allowed = ALLOWED_TRANSITIONS.get(step.kind, set())
    for job_id, before, after in step.changed:
        move = (before and before.state, after.state)
        if move == NEW_JOB_TRANSITION and OBSERVED_JOB_TAG in step.tables.jobs[job_id].tags:
            continue  # the jobs of observers have their own oracle
        if move == (JobState.AWAITING, JobState.SUCCEEDED) and is_late_duplicate(step, job_id):
            continue
        if step.kind == "SettleJobs" and move == (JobState.SCHEDULED, JobState.CANCELLED):
            if not step.observer.closings.must_stop(step.tables.jobs[job_id].new):
                yield f"a sweep cancelled job {job_id.int}, which no closing stops"
            continue
        if move[0] is not move[1] and move not in allowed:
            yield f"{step.kind} moved job {job_id.int} from {move[0]} to {move[1]}"


@invariant("run-monotonic")
def runs_count_claims(step: Step) -> Iterator[str]:
    for job_id, before, after in step.changed:
        previous_run = before.run if before else 0
        claimed = step.kind == "Claim" and after.state is JobState.LEASED
        if after.run != previous_run + claimed:
            yield f"job {job_id.int} went from run {previous_run} to {after.run} by {step.kind}"


@invariant("spent-ceiling")
def attempts_are_spent_by_failures(step: Step) -> Iterator[str]:
    for job_id, before, after in step.changed:
        if step.kind == "Save":
            continue  # saved progress resets the count
        spends = sum(row.kind in ATTEMPT_USING_KINDS for row in step.rows(job_id))
        spent_before = 0 if before is None or step.kind in REVIVING_STEPS else before.spent
        if after.spent != spent_before + spends:
            yield f"job {job_id.int} spent {spent_before}, then {spends} ends, now {after.spent}"
        if after.max_attempts is not None and after.spent > after.max_attempts:
            yield f"job {job_id.int} spent {after.spent} of {after.max_attempts}"
        if after.state is JobState.SCHEDULED and after.spent >= (after.max_attempts or 99):
            yield f"job {job_id.int} is tried again with no attempt left"


@invariant("unspent-release")
def releases_spend_nothing(step: Step) -> Iterator[str]:
    for job_id, before, after in step.changed:
        rows = step.rows(job_id)
        spends = any(row.kind in ATTEMPT_USING_KINDS for row in rows)
        if before and rows and not spends and after.spent > before.spent:
            yield f"job {job_id.int}: {rows[-1].kind} spent an attempt"
        if before and step.kind == "ReleaseUnknownLeases" and after.spent > before.spent:
            yield f"job {job_id.int}: a recovery spent an attempt"


@invariant("terminal-stable")
def terminal_jobs_do_not_change(step: Step) -> Iterator[str]:
    for job_id, before, after in step.changed:
        if before and before.state in TERMINAL_JOB_STATES and step.kind not in REVIVING_STEPS:
            is_unchanged = before._replace(pending=after.pending, rows=after.rows) == after
            if not is_unchanged or before.rows != after.rows:
                yield f"job {job_id.int} was {before}, is {after} by {step.kind}"


@invariant("terminal-stamped")
def terminal_jobs_have_cause_and_time(step: Step) -> Iterator[str]:
    for job_id, _, after in step.changed:
        stamped = after.cause is not None and after.terminal_at is not None
        is_unstamped = after.cause is None and after.terminal_at is None
        if not (stamped if after.state in TERMINAL_JOB_STATES else is_unstamped):
            yield f"job {job_id.int} is {after.state} with {after.cause}, {after.terminal_at}"


@invariant("lease-iff-leased")
def leases_belong_to_leased_jobs(step: Step) -> Iterator[str]:
    for job_id, _, after in step.changed:
        if (after.lease is not None) != (after.state is JobState.LEASED):
            yield f"job {job_id.int} is {after.state} with lease {after.lease}"


@invariant("one-outcome-per-run")
def each_run_ends_once(step: Step) -> Iterator[str]:
    for job_id, before, after in step.changed:
        rows = step.rows(job_id)
        runs = [row.run for row in rows if row.run is not None]
        ended = before is not None and before.state is JobState.LEASED is not after.state
        if runs != ([before.run] if before and ended else []):
            yield f"job {job_id.int} {before and before.state} to {after.state}: runs {runs} end"
        recorded_runs = [row.run for row in step.history(job_id) if row.run is not None]
        if len(recorded_runs) != len(set(recorded_runs)):
            yield f"job {job_id.int} has outcomes for runs {recorded_runs}"


@invariant("slot-freed-once")
def limits_count_what_is_leased(step: Step) -> Iterator[str]:
    leaders = [lease for lease in step.leases if not lease.leader]
    leases = Counter((lease.queue, job_limit_keys(lease.limit_key)) for lease in leaders)
    followers = {lease.job_id for lease in step.leases if lease.leader and not lease.limit_key}
    leased = Counter(
        (job.new.queue, job_limit_keys(job.new.limit_key))
        for job in step.tables.jobs.values()
        if job.state is JobState.LEASED and job.id not in followers
    )
    if leases != leased:
        yield f"leases hold {leases}, jobs hold {leased}"


@invariant("limit-never-exceeded")
def queue_limits_hold(step: Step) -> Iterator[str]:
    for queue in step.claimed_queues:
        count = sum(lease.queue == queue and not lease.leader for lease in step.leases)
        limit = step.effective_limit(queue_key(queue)).number
        if limit is not None and count > limit:
            yield f"queue {queue} has {count} leases of {limit}"


@invariant("key-limit-never-exceeded")
def key_limits_hold(step: Step) -> Iterator[str]:
    if step.kind != "Claim":
        return
    for key in {key for job in step.answer.jobs for key in job_limit_keys(job.limit_key)}:
        count = sum(key in job_limit_keys(lease.limit_key) for lease in step.leases)
        limit = step.effective_limit(key).number
        if limit is not None and count > limit:
            yield f"key {key} has {count} leases"
        if step.tables.holds.get(key, step.now) > step.now:
            yield f"key {key} is on hold"


@invariant("paused-never-claimed")
def paused_queues_are_not_claimed(step: Step) -> Iterator[str]:
    for queue in step.claimed_queues:
        row = step.tables.queues.get(queue)
        if row is not None and row.is_paused(now=step.now):
            yield f"queue {queue} is paused"
    for job in step.answer.jobs if step.kind == "Claim" else ():
        if job.wire_name in step.tables.paused_types(now=step.now):
            yield f"type {job.wire_name} is paused"


@invariant("closed-never-claimed")
def closed_queues_are_not_claimed(step: Step) -> Iterator[str]:
    for queue in step.claimed_queues:
        row = step.tables.queues.get(queue)
        if row is not None and row.window is not None:
            # Parse the operator's string here, independently of the code that the store uses.
            opens, closes = row.window.removesuffix(" UTC").split("-")
            if f"{step.now:%H:%M}" == closes and opens != closes:
                yield f"queue {queue} is closed"


@invariant("only-served-queues")
def pumps_claim_only_served_queues(step: Step) -> Iterator[str]:
    served = set(step.request.request.queues) if step.kind == "Claim" else set()
    for queue in step.claimed_queues - served:
        yield f"queue {queue} was not asked for"


@invariant("no-orphan-awaiting")
def awaiting_jobs_have_open_parents(step: Step) -> Iterator[str]:
    if not step.graph_changed:
        return
    for job in step.tables.jobs.values():
        open_edges = [e for e in step.tables.parents.get(job.id, {}).values() if not e.settled]
        if job.pending_parents != len(open_edges):
            yield f"job {job.id.int} counts {job.pending_parents} of {len(open_edges)} parents"
        if (job.state is JobState.AWAITING) and not open_edges:
            yield f"job {job.id.int} waits for nobody"
        if job.state in {JobState.SCHEDULED, JobState.LEASED} and any(
            edge.kind != "gather" for edge in open_edges
        ):
            yield f"job {job.id.int} is {job.state} before its parents"


@invariant("cascade-complete")
def ends_reach_all_dependents(step: Step) -> Iterator[str]:
    if not step.graph_changed:
        return
    for parent, children in step.tables.children.items():
        state = step.tables.state_of(parent)
        if state is None or state in TERMINAL_JOB_STATES:
            unsettled = [child for child, edge in children.items() if not edge.settled]
            overdue = [child.int for child in unsettled if child not in step.observer.held_until]
            if overdue:
                yield f"job {parent.int} is {state}; jobs {overdue} did not hear of it"
            if unsettled and parent not in step.tables.settle_queue:
                yield f"job {parent.int} is {state}; {len(unsettled)} jobs will never hear of it"
            yield from _find_uncancelled_dependents(step, parent, state)


def _find_uncancelled_dependents(step: Step, parent: UUID, state: JobState | None) -> Iterator[str]:
    """Describe each dependent that is still live although the success it needs did not come."""
    for child, edge in step.tables.children[parent].items():
        lacks_required_success = (
            edge.mode is EdgeMode.ON_SUCCESS and state is not JobState.SUCCEEDED
        )
        settled_now = (
            lacks_required_success and child in step.newly_settled_children and edge.settled
        )
        if settled_now and step.tables.state_of(child) not in TERMINAL_JOB_STATES:
            yield f"job {child.int} goes on although job {parent.int} is {state}"


@invariant("edge-settled-once")
def settled_edges_stay_settled(step: Step) -> Iterator[str]:
    if step.kind in REVIVING_STEPS:
        return
    for edge, settled in step.edges_before.items():
        if settled and not step.edges.get(edge, True):
            yield f"edge {edge[0].int} to {edge[1].int} is open again"


@invariant("success-stands")
def successes_are_not_overridden(step: Step) -> Iterator[str]:
    for job_id, _, after in step.changed:
        for row in step.rows(job_id):
            if row.kind is OutcomeKind.SUCCEEDED and row.state is not JobState.SUCCEEDED:
                yield f"job {job_id.int} returned and is {after.state}"


@invariant("cancel-has-cause")
def cancellations_have_a_cause(step: Step) -> Iterator[str]:
    for job_id, _, after in step.changed:
        if after.state is JobState.CANCELLED and after.cause not in CANCEL_CAUSES:
            yield f"job {job_id.int} is cancelled for {after.cause}"


@invariant("quarantining-run-ran-no-body")
def quarantined_runs_ran_nothing(step: Step) -> Iterator[str]:
    for job_id, _, after in step.changed:
        if (
            after.state is JobState.QUARANTINED
            and (job_id, after.run) in step.observer.started_runs
        ):
            yield f"job {job_id.int} was quarantined after its body"
        if after.cause is Cause.UNROUTABLE:
            since = step.tables.jobs[job_id].unroutable_since
            if since is None or step.now - since < step.tables.settings.unroutable_grace:
                yield f"job {job_id.int} was quarantined within its grace"


@invariant("expired-never-ran")
def expired_jobs_never_ran(step: Step) -> Iterator[str]:
    for job_id, _, after in step.changed:
        if after.state is JobState.EXPIRED and after.run:
            yield f"job {job_id.int} expired after run {after.run}"
        if step.kind == "Claim" and after.state is JobState.LEASED:
            deadline = step.tables.jobs[job_id].deadline
            if deadline is not None and deadline <= step.now:
                yield f"job {job_id.int} was claimed past its deadline"


@invariant("unique-key-holds")
def keys_have_one_live_holder(step: Step) -> Iterator[str]:
    live = Counter(
        job.new.unique_key
        for job in step.tables.jobs.values()
        if job.new.unique_key is not None
        and job.state not in TERMINAL_JOB_STATES
        and not job.is_followed
    )
    yield from (f"{key!r} is held {count} times" for key, count in live.items() if count > 1)


@invariant("audit-complete")
def operator_actions_are_audited(step: Step) -> Iterator[str]:
    expected = 1 if step.kind in AUDITED_STEPS else 0
    if step.kind in SETTING_STEPS:
        expected = int(snapshot_settings(step.tables) != step.settings_before)
    if step.kind == "requeue":
        expected += sum(len(answer.dependents) for answer in step.answer)
    if len(step.tables.actions) - step.actions_before != expected:
        yield f"{step.kind} left {len(step.tables.actions) - step.actions_before} audit rows"


@invariant("edge-dependents-return")
def requeues_restore_dependents(step: Step) -> Iterator[str]:
    tables = step.tables
    for parent, before, after in step.changed if step.kind == "requeue" else ():
        if (
            before is None
            or before.state not in TERMINAL_JOB_STATES
            or after.state in TERMINAL_JOB_STATES
        ):
            continue
        for child, edge in tables.children.get(parent, {}).items():
            job = tables.jobs.get(child)
            if job is None or job.cause != "parent" or edge.mode is not EdgeMode.ON_SUCCESS:
                continue
            if tables.seal_of(job.new.workflow):
                continue  # No requeue runs a step of a cancelled or restarted workflow.
            edges = tables.parents[child].values()
            doomed = any(
                is_dependency_failed(parent_edge.mode, tables.state_of(parent_edge.parent))
                for parent_edge in edges
            )
            if not doomed and job.new.unique_key not in tables.live_keys:
                yield f"job {child.int} stays cancelled although job {parent.int} is back"


@invariant("return-value-only-on-success")
def return_values_belong_to_successes(step: Step) -> Iterator[str]:
    for job_id, _, after in step.changed:
        returned = after.output is not None and FAILURE_OUTPUT_PREFIX not in after.output
        has_succeeded = after.state is JobState.SUCCEEDED
        # A job of a batch also succeeds if its items are done, although its call has not returned.
        needs_none = has_succeeded and step.tables.jobs[job_id].new.batch_key
        if returned != has_succeeded and not needs_none:
            yield f"job {job_id.int} is {after.state} with the output {after.output}"
