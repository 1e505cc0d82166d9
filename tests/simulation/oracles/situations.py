"""Named situations for coverage. A search that never reaches one proves nothing about it."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from backwave_django.core.lifecycle.leases import RenewalStatus
from backwave_django.core.lifecycle.outcomes import OutcomeKind, ReportStatus
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.core.limits.keys import queue_key
from tests.simulation.oracles import crashes, reactions

if TYPE_CHECKING:
    from tests.simulation.cluster.world import World
    from tests.simulation.oracles.steps import Step

#: The situations that a large search must reach. The report lists those that it missed.
REQUIRED_SITUATIONS = (
    "stale outcome fenced",
    "busy outcome kept",
    "job held back",
    "resting pump polled",
    "lease migrated",
    "lease lapsed",
    "lapse dead-lettered",
    "lapse of a cancelled job",
    "orphan recovered",
    "dead pump disposed",
    "killed pump released early",
    "release at drain",
    "limit saturated",
    "limit declared",
    "call throttled",
    "weighted fallthrough",
    "cascade of two",
    "cascade of three",
    "dependent released",
    "deadline passed before a run",
    "deadline passed after a run",
    "operator cancelled a running job",
    "success beat a cancellation",
    "job cancelled itself",
    "superseded by a replacing key",
    "unique key answered with its holder",
    "handed back as unroutable",
    "quarantined as unroutable",
    "quarantined as undecodable",
    "timed out",
    "snoozed",
    "gave up",
    "output refused",
    "attempts used up",
    "requeued",
    "attempt abandoned",
    "slot replaced",
    "pump drained",
    "pump halted",
    "drain asked for in the database",
    "outcomes unrecorded at exit",
    "applied after the caller gave up",
    "report applied, claim failed",
    "answer lost: Claim",
    "answer lost: Report",
    "answer lost: Turn",
    "answer lost: Release",
    "answer lost: Heartbeat",
    "answer lost: ReleaseUnknownLeases",
    "answer lost: ExpireLeases",
    "clock measured again",
    "hint lost",
    "hint doubled",
    "early sweep for a skipped child",
    "hint late",
    "schedule: minted",
    "schedule: overlapped",
    "schedule: stale",
    "answer lost: EnqueueRuns",
    "answer lost: LoadDueSchedules",
    "operator: cancel",
    "operator: requeue",
    "operator: run now",
    "operator: pause",
    "operator: queue limit",
    "operator: key limit",
    "operator: queue rate",
    "operator: key rate",
    "operator: window",
    "operator: pattern limit",
    "operator: drain",
    "operator: pause schedule",
    "operator: resume schedule",
    "operator: trigger",
    "operator: cancel workflow",
    "operator: retry workflow",
    "operator: restart workflow",
    "workflow: refused",
    "workflow: conflict",
    "workflow: made anew",
    "workflow: a success runs again",
    "observer: told",
    "observer: told of a loss",
    "observer: its own end is told to none",
    "atomic: committed",
    "atomic: committed for the dead",
    "atomic: committed past its time-out",
    "atomic: could not begin",
    "atomic: failed, rolled back",
    "atomic: cancelled, rolled back",
    "atomic: snoozed, rolled back",
    "atomic: timed out, rolled back",
    "atomic: abandoned, rolled back",
    "atomic: stale, rolled back",
    "atomic: killed before its commit",
    "atomic: session lost",
    "atomic: waited for a lock",
    "atomic: given back unapplied",
    "atomic: answer lost, committed",
    "atomic: answer lost, not committed",
    "atomic: answer lost, not seen",
    "atomic: committed when given up",
    "atomic: lease missed before the announcement",
    "atomic: callbacks cut off",
    "checkpoint: attempts counted anew",
    "checkpoint: cancelled",
    "checkpoint: committed without an answer",
    "checkpoint: released",
    "checkpoint: tried again",
    "first loss",
    "later loss",
    "a job killed its pump",
    "a job killed its container",
    "crashed",
    "crashed for good",
    "interrupted",
)

BY_KIND = {
    OutcomeKind.TIMED_OUT: "timed out",
    OutcomeKind.SNOOZED: "snoozed",
    OutcomeKind.GAVE_UP: "gave up",
    OutcomeKind.OUTPUT_REFUSED: "output refused",
    OutcomeKind.UNROUTABLE: "handed back as unroutable",
    OutcomeKind.LAPSED: "lease lapsed",
    OutcomeKind.CRASHED: "crashed",
}
BY_CAUSE = {
    Cause.JOB: "job cancelled itself",
    Cause.SUPERSEDED: "superseded by a replacing key",
    Cause.UNROUTABLE: "quarantined as unroutable",
    Cause.UNDECODABLE: "quarantined as undecodable",
    Cause.FAILED: "attempts used up",
    Cause.CRASHED: "crashed for good",
    Cause.INTERRUPTED: "interrupted",
}


def find_situations(step: Step) -> Iterator[str]:
    """Yield the named situations that a step of the store covers."""
    for job_id, before, after in step.changed:
        for row in step.rows(job_id):
            if row.kind in BY_KIND:
                yield BY_KIND[row.kind]
            yield from _expired_lease_situations(row.kind, after.state)
        if before is None or before.state is not after.state:
            yield from _end_situations(step, before and before.state, after.cause)
        if after.state is JobState.EXPIRED:
            yield "deadline passed before a run"
    yield from _step_kind_situations(step)
    yield from reactions.find_situations(step)
    yield from crashes.find_situations(step)


def _expired_lease_situations(kind: OutcomeKind, state: JobState | None) -> Iterator[str]:
    if kind is OutcomeKind.LAPSED and state is JobState.DEAD_LETTERED:
        yield "lapse dead-lettered"
    if kind is OutcomeKind.LAPSED and state is JobState.CANCELLED:
        yield "lapse of a cancelled job"


def _end_situations(step: Step, before: JobState | None, cause: Cause | None) -> Iterator[str]:
    if cause in BY_CAUSE:
        yield BY_CAUSE[cause]
    if cause is Cause.OPERATOR and before is JobState.LEASED:
        yield "operator cancelled a running job"
    if cause is Cause.EXPIRED and step.kind == "SettleJobs":
        yield "deadline passed after a run"
    if step.kind == "requeue":
        yield "requeued"


def _step_kind_situations(step: Step) -> Iterator[str]:
    if step.kind == "EnqueueRuns":
        yield from (f"schedule: {row.result}" for row in step.answer.rows)
    yield from _cascade_situations(step)
    match step.kind:
        case "Claim":
            yield from _claim_situations(step)
        case "Report" | "Release" | "Commit":
            yield from _report_situations(step)
        case "ReleaseUnknownLeases" if step.ended_leases:
            yield "orphan recovered"
        case "ExpireDeadPumpLeases" if step.ended_leases:
            yield "dead pump disposed"
        case "ReleaseKilledPumpLeases" if step.ended_leases:
            yield "killed pump released early"


def _cascade_situations(step: Step) -> Iterator[str]:
    cancelled = sum(a.cause is Cause.PARENT and b is not None for _, b, a in step.changed)
    if cancelled >= 2:
        yield "cascade of two"
    if cancelled >= 3:
        yield "cascade of three"
    if any(b and (b.state, a.state) == DEPENDENT_RELEASED for _, b, a in step.changed):
        yield "dependent released"


DEPENDENT_RELEASED = (JobState.AWAITING, JobState.SCHEDULED)


def _claim_situations(step: Step) -> Iterator[str]:
    first_queue = step.request.request.queues[0]
    weighted = step.node is not None and step.node.group.weights is not None
    if weighted and any(job.queue != first_queue for job in step.answer.jobs):
        yield "weighted fallthrough"
    for job in step.answer.jobs:
        history = step.history(job.job_id)
        if history and history[-1].pump_id not in {None, step.request.request.pump_id}:
            yield "lease migrated"
    for queue in step.claimed_queues:
        if step.effective_limit(queue_key(queue)).number == sum(
            x.queue == queue for x in step.leases
        ):
            yield "limit saturated"
    if step.request.request.declared.limits.by_key:
        yield "limit declared"


def _report_situations(step: Step) -> Iterator[str]:
    for outcome, row in zip(step.request.outcomes, step.answer.rows, strict=True):
        if row.verdict is ReportStatus.STALE:
            yield "stale outcome fenced"
        if row.verdict is ReportStatus.BUSY:
            yield "busy outcome kept"
        lease = step.leases_before.get(outcome.lease_id)
        if lease is not None and lease.cancel_requested and row.state is JobState.SUCCEEDED:
            yield "success beat a cancellation"
    if isinstance(step.request, c.Release):
        yield "release at drain"
    if step.kind == "Commit":
        yield from _commit_situations(step)


def _commit_situations(step: Step) -> Iterator[str]:
    node = step.node
    if node is None or not node.alive:
        yield "atomic: committed for the dead"
    elif step.request.lease_id in node.executions:
        yield "atomic: committed"
    else:
        yield "atomic: committed when given up"


def record_event_situations(world: World, event: e.Event) -> None:
    """Record the named situations that an event for a node covers."""
    if isinstance(event, e.HeartbeatReturned):
        if event.answer.drain_requested:
            world.record_situation("drain asked for in the database")
        if any(renewal.health is RenewalStatus.LOST for renewal in event.answer.renewals):
            world.record_situation("lease lost")
