"""The invariants of leases: an outcome needs its own lease, and healthy pumps keep theirs."""

from collections import Counter
from collections.abc import Iterator
from typing import TYPE_CHECKING

from backwave_django.core.lifecycle.outcomes import OutcomeKind, ReportStatus
from backwave_django.core.lifecycle.states import JobState
from tests.simulation.oracles.invariants import invariant

if TYPE_CHECKING:
    from tests.simulation.oracles.steps import Step

#: Outcomes that can be recorded without any result from the job function.
OUTCOMES_WITHOUT_FUNCTION_RESULT = {OutcomeKind.LAPSED, OutcomeKind.RELEASED, OutcomeKind.TIMED_OUT}


@invariant("no-double-lease")
def leases_are_unique(step: Step) -> Iterator[str]:
    owners = Counter(lease.job_id for lease in step.leases)
    yield from (f"job {job_id.int} has {n} leases" for job_id, n in owners.items() if n > 1)
    if step.kind == "Claim":
        reissued = [
            job.lease_id for job in step.answer.jobs if job.lease_id in step.observer.issued_leases
        ]
        yield from (f"lease {lease_id.int} was given before" for lease_id in reissued)


@invariant("stale-outcome-inert")
def stale_outcomes_change_nothing(step: Step) -> Iterator[str]:
    if step.kind not in {"Report", "Release", "Commit"}:
        return
    live_lease_ids = {lease.id for lease in step.leases}
    for outcome, row in zip(step.request.outcomes, step.answer.rows, strict=True):
        had_lease = outcome.lease_id in step.leases_before
        if not had_lease and row.verdict is not ReportStatus.STALE:
            yield f"{row.verdict} without its lease: {outcome.kind} of job {outcome.job_id.int}"
        if had_lease and (row.verdict is ReportStatus.APPLIED) == (
            outcome.lease_id in live_lease_ids
        ):
            yield f"{row.verdict}, and the lease {'stays' if row.state is None else 'is gone'}"
    reported = {step.leases_before[o.lease_id].job_id for o in step.request.outcomes if o.lease_id
                in step.leases_before}  # fmt: skip
    for job_id, before, after in step.changed:
        if before and before.state is JobState.LEASED is not after.state and job_id not in reported:
            yield f"job {job_id.int} ended without a report of its own"


@invariant("cancel-never-lost")
def requested_cancellations_win(step: Step) -> Iterator[str]:
    for lease in step.leases_before.values():
        if not lease.cancel_requested:
            continue
        after = step.after.get(lease.job_id)
        assert after is not None
        if after.lease == lease.id:
            if not after.cancel_requested:
                yield f"the wish to cancel job {lease.job_id.int} is forgotten"
        elif after.state not in {JobState.SUCCEEDED, JobState.CANCELLED}:
            yield f"job {lease.job_id.int} was to be cancelled and is {after.state}"


@invariant("outcome-matches-body")
def outcomes_match_function_results(step: Step) -> Iterator[str]:
    """A recorded outcome is either what the function did, or says that this is unknown."""
    for lease in step.leases_before.values():
        rows = [row for row in step.rows(lease.job_id) if row.run == lease.run]
        late_kinds = step.observer.late_outcomes.get(lease.id)
        possible_kinds = step.observer.possible_outcomes.get(lease.id, late_kinds)
        for row in rows:
            if row.kind not in OUTCOMES_WITHOUT_FUNCTION_RESULT and (
                possible_kinds is None or row.kind not in possible_kinds
            ):
                yield (
                    f"job {lease.job_id.int} run {lease.run}: "
                    f"{row.kind} recorded, was {possible_kinds}"
                )


@invariant("outcome-never-lost")
def outcomes_in_memory_reach_the_store(step: Step) -> Iterator[str]:
    """A surviving pump must not let a lease expire or be released after its function has ended."""
    if step.kind not in {"ReleaseUnknownLeases", "ExpireLeases"}:
        return
    for lease in step.ended_leases:
        owner = step.observer.find_live_owner(lease)
        if owner is None or lease.id not in step.observer.possible_outcomes:
            continue
        is_excused = step.kind == "ExpireLeases" and step.observer.has_excuse_for_expiry(
            owner, lease
        )
        if not is_excused:
            yield f"{owner} forgot how job {lease.job_id.int} run {lease.run} ended"


@invariant("healthy-lease-never-taken")
def healthy_pumps_keep_their_leases(step: Step) -> Iterator[str]:
    if step.kind not in {"ExpireLeases", "ReleaseUnknownLeases"}:
        return
    for lease in step.ended_leases:
        owner = step.observer.find_live_owner(lease)
        if (
            owner is None
            or owner.driver is None
            or step.observer.has_excuse_for_expiry(owner, lease)
        ):
            continue
        if lease.id in owner.driver._held.leases_to_renew():
            yield f"{step.kind} by {step.node} took job {lease.job_id.int} from {owner}"
