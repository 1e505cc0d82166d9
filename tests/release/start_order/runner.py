"""Runs a workload on the stores of real pumps, in virtual time, and logs what happens."""

from collections import deque
from contextlib import ExitStack, closing
from datetime import timedelta
from typing import Any

from backwave_django.core.claim.tuning import DEFAULT_TUNING, ClaimTuning
from backwave_django.core.contract import ClaimResult, Store
from backwave_django.core.lifecycle.job import LeasedJob, NewJob
from backwave_django.core.lifecycle.outcomes import Outcome
from backwave_django.core.limits import rates
from backwave_django.core.limits.holds import HoldRequest
from backwave_django.core.limits.keys import LimitSpec, join_keys
from backwave_django.core.store_settings import StoreSettings
from backwave_django.store import open_pump_store
from tests.release.start_order.log import Arrived, Claimed, Ended, Entry
from tests.release.start_order.workloads import (
    MILLISECOND,
    POLL_INTERVAL,
    START,
    Group,
    HoldLifted,
    Job,
    Limit,
    LimitSet,
    Workload,
)
from tests.support import builders
from tests.support.builders import ACTOR, HOUR, T0, uid
from tests.support.store.floors import WITH_FLOORS

#: After a claim, a pump collects ends and hints for this long. That keeps the claims few.
COLLECTS_FOR = 100 * MILLISECOND
CLAIM_TAKES = MILLISECOND
_FIRST_PUMP_ID = 10**9


def run(workload: Workload, *, tuning: ClaimTuning = DEFAULT_TUNING) -> list[Entry]:
    """Run ``workload`` on this test's database, and return its log."""
    log: list[Entry] = []
    with ExitStack() as stack:
        groups = [group for group in workload.groups for _ in range(group.pumps)]
        pumps = [
            SimulatedPump(
                number, group, store=_open_store(stack, tuning), workload=workload, log=log
            )
            for number, group in enumerate(groups)
        ]
        outside = ProducersAndOperator(workload, store=_open_store(stack), pumps=pumps, log=log)
        while True:
            pump = min(pumps, key=SimulatedPump.wakes_at)
            now = pump.wakes_at()
            if outside.acts_at() <= min(now, workload.lasts_for):
                outside.act()
            elif now <= workload.lasts_for:
                outside.commit()
                pump.report_and_claim(now)
            else:
                return log


def _open_store(stack: ExitStack, tuning: ClaimTuning = DEFAULT_TUNING) -> Store:
    store = open_pump_store(
        "default", StoreSettings(), application_name="start order", lease_duration=HOUR
    )
    store.tuning = tuning
    return stack.enter_context(closing(store))


class SimulatedPump:
    """Reports and claims when a real pump would, and runs each job for its ``runs_for``."""

    def __init__(
        self, number: int, group: Group, *, store: Store, workload: Workload, log: list[Entry]
    ) -> None:
        self._id = uid(_FIRST_PUMP_ID + number)
        self._group = group
        self._store = store
        self._log = log
        self._jobs = {uid(job.number): job for job in workload.jobs}
        self._declared = builders.make_declared_limits(
            {key: _to_limit_spec(limit) for key, limit in workload.limits.items()}
        )
        # Real pumps do both, depending on what is ready at the moment.
        self._reports_separately = number % 2 == 1
        self._running: dict[LeasedJob, timedelta] = {}
        self._hinted: dict[tuple[str, int], None] = {}
        self._poll_at = self._collects_until = START + number * CLAIM_TAKES
        store.register(builders.pump_info(self._id, queues=group.queues), now=T0)

    def hint(self, job: Job) -> None:
        if job.queue in self._group.queues:
            self._hinted[job.queue, job.priority] = None
            self._poll_at = min(self._poll_at, max(job.at, self._collects_until))

    def wakes_at(self) -> timedelta:
        first_end = max(min(self._running.values(), default=timedelta.max), self._collects_until)
        is_full = len(self._running) == self._group.slots
        return first_end if is_full else min(first_end, self._poll_at)

    def report_and_claim(self, now: timedelta) -> None:
        """Report the jobs that have ended, and claim for all free slots."""
        answer = self._report_and_claim(self._end_jobs(now), now)
        for leased in answer.jobs:
            self._running[leased] = now + self._jobs[leased.job_id].runs_for
        started = tuple(self._jobs[leased.job_id] for leased in answer.jobs)
        self._log.append(Claimed(now, started, answer.exhausted, self._group.queues))
        self._hinted.clear()
        self._collects_until = now + COLLECTS_FOR
        self._poll_at = now + (POLL_INTERVAL if answer.exhausted else CLAIM_TAKES)
        if answer.next_due is not None and answer.next_due > T0 + now:
            self._poll_at = min(self._poll_at, answer.next_due - T0)

    def _end_jobs(self, now: timedelta) -> list[Outcome]:
        outcomes = []
        for leased in [each for each, ends_at in self._running.items() if ends_at <= now]:
            del self._running[leased]
            job = self._jobs[leased.job_id]
            holds = (HoldRequest(job.keys[-1], job.holds_for),) if job.holds_for else ()
            outcomes.append(builders.succeeded(leased, at=T0 + now, holds=holds))
            self._log.append(Ended(now, job))
        return outcomes

    def _report_and_claim(self, outcomes: list[Outcome], now: timedelta) -> ClaimResult:
        request = builders.claim_request(
            *self._group.queues,
            pump_id=self._id,
            limit=self._group.slots - len(self._running),
            declared=self._declared,
            hinted=tuple(self._hinted),
            announced=tuple(self._hinted),
            # With the default tuning, the machine's load would decide when a pump uses floors.
            may_overlook_for=POLL_INTERVAL if self._store.tuning == WITH_FLOORS else timedelta(0),
        )
        if outcomes and not self._reports_separately:
            return self._store.report_and_claim(outcomes, request, now=T0 + now)[1]
        if outcomes:
            self._store.report(outcomes, now=T0 + now)
        return self._store.claim(request, now=T0 + now)


class ProducersAndOperator:
    """The producers and the operator. Jobs that arrive between two claims share one enqueue."""

    def __init__(
        self, workload: Workload, *, store: Store, pumps: list[SimulatedPump], log: list[Entry]
    ) -> None:
        self._store = store
        self._log = log
        self._listeners = pumps if workload.hints else []
        self._pending = deque(sorted([*workload.jobs, *workload.changes], key=lambda each: each.at))
        self._uncommitted: list[NewJob] = []

    def acts_at(self) -> timedelta:
        return self._pending[0].at if self._pending else timedelta.max

    def act(self) -> None:
        match self._pending.popleft():
            case Job() as job:
                self._arrive(job)
            case LimitSet(at, key, limit) as change:
                self._store.set_limit(key, actor=ACTOR, now=T0 + at, **_set_limit_arguments(limit))
                self._log.append(change)
            case HoldLifted(at, key) as change:
                self._store.lift_hold(key, actor=ACTOR, now=T0 + at)
                self._log.append(change)

    def commit(self) -> None:
        if self._uncommitted:
            self._store.enqueue(self._uncommitted)
            self._uncommitted = []

    def _arrive(self, job: Job) -> None:
        listeners = self._listeners if job.due_at <= job.at else []
        for pump in listeners:
            pump.hint(job)
        self._uncommitted.append(_new_job(job))
        self._log.append(Arrived(job.at, job, hinted=bool(listeners)))


def _new_job(job: Job) -> NewJob:
    return builders.new_job(
        job.number,
        queue=job.queue,
        priority=job.priority,
        due_at=T0 + job.due_at,
        limit_key=join_keys(job.keys, common=sum(":" not in key for key in job.keys) or 1),
        share=job.share,
    )


def _set_limit_arguments(limit: Limit) -> dict[str, Any]:
    change = _to_limit_spec(limit)._asdict()
    return {**change, "strict": limit.rate.strict} if limit.rate else change


def _to_limit_spec(limit: Limit) -> LimitSpec:
    return LimitSpec(limit.number, rates.Rate.parse(str(limit.rate)) if limit.rate else None)
