"""The calls of batch functions that a pump holds; see ``core.lifecycle.batches``.

To the rest of the driver, a call is just the lease of its leader: one slot, one timeout and one
outcome. This module translates between that view and the store's, in which each job has a lease and
an outcome.
"""

from collections.abc import Iterable, Iterator
from uuid import UUID

from msgspec import Struct, field

from backwave_django.core.driver import events as e
from backwave_django.core.driver.call_outcomes import CallJudge
from backwave_django.core.driver.commands import EndedCall
from backwave_django.core.lifecycle.items import LeasedRecord
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.leases import LeaseRenewal, RenewalStatus
from backwave_django.core.lifecycle.outcomes import Outcome, OutcomeKind


class _Call(Struct):
    """A call from its claim until its outcomes are reported."""

    leader: LeasedJob
    lease_ids: list[UUID]
    #: How the function ended, if that has decided the leader's outcome.
    event: e.AttemptEnded | None = None
    #: What the function has reported about its items, and its log, even after a timeout.
    report: e.CallReport | None = None
    log: str | None = None
    #: The items that were done at the last look. It stands in if the function never ends.
    interim_report: e.CallReport | None = None
    #: Decided only once, because a failed report is repeated.
    outcomes: list[Outcome] | None = None
    #: The leases that a heartbeat has reported as lost.
    lost: set[UUID] = field(default_factory=set)


class HeldCalls:
    """The calls of one pump, by their leaders' leases.

    A batch job that runs alone is a call without followers. Jobs without ``batch`` have no entry
    here, and the methods pass their leases and outcomes through unchanged.
    """

    def __init__(self) -> None:
        self._calls: dict[UUID, _Call] = {}
        self._judge = CallJudge()

    def __bool__(self) -> bool:
        return bool(self._calls)

    def add(self, job: LeasedJob) -> None:
        """Hold the call that a claimed job leads."""
        self._calls[job.lease_id] = _Call(job, [each.lease_id for each in job.jobs])

    def remove(self, lease_id: UUID, *, has_succeeded: bool = False) -> None:
        """Forget the call that this lease leads, if any, because its leases have ended."""
        call = self._calls.pop(lease_id, None)
        if call and has_succeeded:
            self._judge.record_success(call.leader)

    def count_followers(self, *, leaving: Iterable[UUID] = ()) -> dict[str, int]:
        """Count the followers of each job type, which take no slots but have a budget of their own.

        ``leaving`` has the leaders whose outcomes are about to be reported. Those are left out.
        """
        counts: dict[str, int] = {}
        for lease_id in self._calls.keys() - leaving:
            call = self._calls[lease_id]
            name = call.leader.wire_name
            counts[name] = counts.get(name, 0) + len(call.lease_ids) - 1
        return counts

    def is_shared(self, lease_id: UUID) -> bool:
        """Return whether this lease leads a call with followers."""
        call = self._calls.get(lease_id)
        return bool(call and call.leader.followers)

    def record_end(self, event: e.AttemptEnded) -> None:
        """Note the event from which a leader has just got its outcome."""
        if call := self._calls.get(event.lease_id):
            call.event = event

    def record_report(self, event: e.AttemptEnded) -> None:
        """Note what a function has reported about its items, whether or not its result counts."""
        call = self._calls.get(event.lease_id)
        if call and isinstance(event, e.EVENTS_WITH_ITEMS):
            call.report = event.items
            call.log = event.log

    def record_interim_report(self, lease_id: UUID, report: e.CallReport) -> None:
        """Note the items that a function has done so far."""
        if call := self._calls.get(lease_id):
            call.interim_report = report

    def list_interim_records(self, lease_ids: Iterable[UUID]) -> list[LeasedRecord]:
        """Return the record of each job's items so far, for the calls that these leases lead."""
        records = []
        for call in filter(None, map(self._calls.get, lease_ids)):
            if call.interim_report is None:
                continue
            job_ids = {job.lease_id: job.job_id for job in call.leader.jobs}
            records += [
                LeasedRecord(each.lease_id, job_ids[each.lease_id], each.record)
                for each in call.interim_report.jobs
            ]
        return records

    def list_ended(self, outcomes: Iterable[Outcome]) -> tuple[EndedCall, ...]:
        """Return the calls that have run, and whose leaders have these unexpanded outcomes."""
        return tuple(
            EndedCall(call.leader, outcome, tuple(self.expand(outcome)))
            for outcome in outcomes
            if (call := self._calls.get(outcome.lease_id))
            and (call.event or call.interim_report or outcome.kind is OutcomeKind.TIMED_OUT)
        )

    def with_followers(self, lease_ids: Iterable[UUID]) -> tuple[UUID, ...]:
        """Return these leases, each followed by those of its followers."""
        if not self._calls:
            return tuple(lease_ids)
        expanded: list[UUID] = []
        for lease_id in lease_ids:
            call = self._calls.get(lease_id)
            expanded += call.lease_ids if call else [lease_id]
        return tuple(expanded)

    def find_leaders(self, lease_ids: Iterable[UUID]) -> list[UUID]:
        """Return these leases, and those that lead the calls of any followers among them.

        The store may name any lease of a call, but the driver knows only that of the leader.
        """
        wanted = dict.fromkeys(lease_ids)
        leaders = [
            lease_id
            for lease_id, call in self._calls.items()
            if not wanted.keys().isdisjoint(call.lease_ids)
        ]
        return [*wanted, *leaders]

    def list_job_ids(self, outcome: Outcome) -> list[UUID]:
        """Return the IDs of the jobs that wait for this outcome to be reported."""
        call = self._calls.get(outcome.lease_id)
        return [job.job_id for job in call.leader.jobs] if call else [outcome.job_id]

    def expand(self, outcome: Outcome) -> list[Outcome]:
        """Return what to report for this outcome: itself, or one for each job of its call."""
        call = self._calls.get(outcome.lease_id)
        if call is None:
            return [outcome]
        if call.outcomes is None:
            outcome = outcome._replace(log=outcome.log or call.log)
            report = call.report or call.interim_report
            call.outcomes = self._judge.decide(call.leader, outcome, call.event, report=report)
        return call.outcomes

    def merge_renewals(self, renewals: Iterable[LeaseRenewal]) -> Iterator[LeaseRenewal]:
        """Yield a heartbeat's results, with one for each call.

        A call goes on while any of its jobs needs it. So it is lost only once all its leases are
        lost, and cancelled only once each job that still has its lease is cancelled.
        """
        by_lease = {renewal.lease_id: renewal for renewal in renewals}
        for leader, call in list(self._calls.items()):
            if leader not in by_lease:
                continue
            results = [by_lease.pop(lease_id) for lease_id in call.lease_ids]
            call.lost.update(each.lease_id for each in results if each.health is RenewalStatus.LOST)
            held = [each for each in results if each.lease_id not in call.lost]
            health = held[0].health if held else RenewalStatus.LOST
            yield LeaseRenewal(leader, health, all(each.cancel_requested for each in held))
        yield from by_lease.values()


def list_counted_jobs(call: EndedCall) -> list[tuple[LeasedJob, OutcomeKind]]:
    """Return the attempts that metrics count for a call, each as a job and how it has ended.

    Each job counts, unless it was only released. If the call's end has led to nothing but releases,
    it counts once. Otherwise one bad item would look like hundreds of failures.
    """
    pairs = zip(call.leader.jobs, call.of_jobs, strict=True)
    counted: list[tuple[LeasedJob, OutcomeKind]] = [
        (job, each.kind) for job, each in pairs if each.kind is not OutcomeKind.RELEASED
    ]
    has_releases = len(counted) < len(call.of_jobs)
    if has_releases and all(kind is not call.outcome.kind for _job, kind in counted):
        counted.append((call.leader, call.outcome.kind))
    return counted
