"""Any history whatever: the driver keeps its promises, whoever tells it what in which order."""

from datetime import timedelta
from typing import Any
from uuid import UUID

import pytest
from hypothesis import HealthCheck, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, precondition, rule

from backwave_django.core.contract import ClaimResult, ReportResult, SweepResult
from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from backwave_django.core.lifecycle.leases import HeartbeatResult, LeaseRenewal, RenewalStatus
from backwave_django.core.lifecycle.outcomes import ReportedOutcome, ReportStatus, UnroutableReason
from tests.support.core.driver_model import DriverModel
from tests.support.core.drivers import FAILURE, SECOND, config, job

pytestmark = pytest.mark.slow

SECONDS = st.sampled_from((0.0, 0.005, 0.02, 0.3, 1.0, 2.5, 7.0, 25.0, 90.0))
SETTINGS = st.fixed_dictionaries(
    {
        "pool_size": st.integers(1, 4),
        "max_claim_batch": st.integers(1, 4),
        "max_outcome_batch": st.integers(1, 4),
        "max_poll_interval": st.sampled_from((None, 16 * SECOND)),
        "shutdown_timeout": st.sampled_from((SECOND, 30 * SECOND)),
    }
)
WEIGHTS = st.sampled_from((None, {"a": 3, "b": 1}, {"a": 2, "b": 5}))
ENDS = st.sampled_from(
    ("returned", "raised", "gave in", "snoozed", "refused", "lost", "odd", "back", "in", "dead")
)
WIRE_NAMES = st.sampled_from(("shop.pack", "shop.hurry"))
VERDICTS = st.sampled_from(
    (ReportStatus.APPLIED, ReportStatus.APPLIED, ReportStatus.STALE, ReportStatus.BUSY)
)
FATES = st.sampled_from(("renewed", "renewed", "renewed", "lost", "cancelled", "busy"))


def ended(number: UUID, kind: str, model: DriverModel) -> e.AttemptEnded:
    span: dict[str, Any] = {"lease_id": number, "started_at": model.now}
    told: dict[str, Any] = {**span, "finished_at": model.now}
    events: dict[str, e.AttemptEnded] = {
        "returned": e.AttemptSucceeded(number, model.now, model.now),
        "raised": e.AttemptFailed(**told, failure=FAILURE),
        "gave in": e.AttemptCancelled(**told),
        "snoozed": e.AttemptSnoozed(**told, delay=SECOND),
        "refused": e.AttemptOutputRefused(**told, failure=FAILURE),
        "lost": e.AttemptUnroutable(**span, reason=UnroutableReason.UNKNOWN_TYPE, failure=FAILURE),
        "odd": e.AttemptUndecodable(**span, failure=FAILURE),
        "back": e.AttemptReleased(**span),
        "in": e.AttemptCommitted(lease_id=number),
        "dead": e.AttemptCrashed(**span, failure=FAILURE),
    }
    return events[kind]


class Histories(RuleBasedStateMachine):
    """A pump whose store, bodies, clock and neighbours do as they like."""

    model: DriverModel
    jobs = 0

    @initialize(settings=SETTINGS, weights=WEIGHTS)
    def begin(self, settings, weights):
        self.model = DriverModel(
            config(queues=weights or ("a", "b"), timeouts={"shop.hurry": 3 * SECOND}, **settings)
        )

    def teardown(self):
        """Whatever happened, a store that is well again gets every outcome, and the pump ends."""
        model = self.model
        if model.end is None:
            model.send_event(e.DrainRequested())
        for _ in range(400):
            if model.end is not None:
                return
            self.oblige()
            self.shares_follow_the_weights()
        raise AssertionError("a drain that does not end")

    def oblige(self):
        model = self.model
        if model.in_flight:
            self.answer_well()
        elif (wake_at := model.driver.wake_at) is not None:
            model.pass_time(max(wake_at - model.now, timedelta(0)))
            model.send_event(e.Ticked())

    def shares_follow_the_weights(self):
        offered, weights = self.model.offered, self.model.config.weights or {}
        for name, weight in weights.items():
            fair = offered.total() * weight / sum(weights.values())
            assert abs(offered[name] - fair) < len(weights)

    running = precondition(lambda self: self.model.end is None)
    asked = precondition(lambda self: self.model.end is None and self.model.in_flight)
    busy = precondition(lambda self: self.model.end is None and self.model.attempts)

    def asks(self, *kinds):
        return bool(self.model.in_flight) and isinstance(self.model.in_flight[0], kinds)

    @rule(seconds=SECONDS)
    def time_passes(self, seconds):
        self.model.pass_time(timedelta(seconds=seconds))
        if self.model.end is None:  # a machine must always have something that it can do
            self.model.send_event(e.Ticked())

    @running
    @rule()
    def woken(self):
        wake_at = self.model.driver.wake_at
        if wake_at is not None:
            self.model.pass_time(max(wake_at - self.model.now, timedelta(0)))
            self.model.send_event(e.Ticked())

    @running
    @rule(seconds=SECONDS)
    def clock_set_back(self, seconds):
        self.model.pass_time(-timedelta(seconds=seconds * 100))
        self.model.send_event(e.Ticked())

    @running
    @rule()
    def inbox_empty(self):
        self.model.send_event(e.InboxEmpty())

    @running
    @rule(queue=st.sampled_from(("a", "b", "c")), priority=st.integers(0, 2))
    def due_hinted(self, queue, priority):
        self.model.send_event(e.JobsDueHinted(queue=queue, priority=priority))

    @running
    @rule()
    def cancel_hinted(self):
        self.model.send_event(e.CancelHinted())

    @running
    @rule(is_urgent=st.booleans())
    def settle_hinted(self, is_urgent):
        self.model.send_event(e.SettleHinted(is_urgent=is_urgent))

    @running
    @rule(number=st.integers(1, 3))
    def dead_pumps_found(self, number):
        self.model.send_event(e.DeadPumpsFound(pumps=(UUID(int=number),)))

    @running
    @rule()
    def lost_jobs_found(self):
        self.model.send_event(e.LostJobsFound())

    @busy
    @rule(data=st.data(), kind=ENDS)
    def body_ends(self, data, kind):
        leases = sorted(self.model.attempts) + sorted(self.model.replaced)
        lease_id = data.draw(st.sampled_from(leases))
        self.model.send_event(ended(lease_id, kind, self.model))

    @busy
    @rule(data=st.data(), kinds=st.lists(ENDS, min_size=1, max_size=4))
    def bodies_end(self, data, kinds):
        leases = sorted(self.model.attempts) + sorted(self.model.replaced)
        drawn = data.draw(st.permutations(leases))
        ends = [ended(*each, self.model) for each in zip(drawn, kinds, strict=False)]
        self.model.send_event(e.AttemptsEnded(tuple(ends)))

    @busy
    @rule()
    def processes_are_there(self):
        late = [lease for lease, body in self.model.attempts.items() if body.began is None]
        for lease_id in late:
            if self.model.end is None:
                self.model.send_event(e.AttemptBegan(lease_id=lease_id))

    @rule()
    @precondition(lambda self: self.model.end is None and self.model.drain_started_at is None)
    def drain_requested(self):
        self.model.send_event(e.DrainRequested())

    # What the store says

    @precondition(lambda self: self.model.end is None and self.asks(c.Claim))
    @rule(
        found=st.integers(0, 4),
        wire_name=WIRE_NAMES,
        next_due=st.sampled_from((None, -5.0, 0.5, 60.0)),
    )
    def claim_answered(self, found, wire_name, next_due):
        (claim, *_) = self.model.in_flight
        assert isinstance(claim, c.Claim)
        count = min(found, claim.request.limit)
        self.jobs += count
        numbers = range(self.jobs - count, self.jobs)
        now = self.model.now
        due = None if next_due is None else now + timedelta(seconds=next_due)
        self.model.send_event(
            e.Claimed(
                answer=ClaimResult(
                    jobs=tuple(job(number, wire_name=wire_name) for number in numbers),
                    exhausted=count < claim.request.limit,
                    next_due=due,
                    clock=now,
                )
            )
        )

    @precondition(lambda self: self.model.end is None and self.asks(c.Report, c.Release))
    @rule(data=st.data())
    def report_answered(self, data):
        (report, *_) = self.model.in_flight
        assert isinstance(report, c.Report | c.Release)
        rows = [ReportedOutcome(one.lease_id, data.draw(VERDICTS)) for one in report.outcomes]
        self.model.send_event(
            e.ReportReturned(answer=ReportResult(rows=tuple(rows), clock=self.model.now))
        )

    @precondition(lambda self: self.model.end is None and self.asks(c.Heartbeat))
    @rule(data=st.data(), unlisted=st.booleans(), drain=st.integers(0, 9))
    def heartbeat_answered(self, data, unlisted, drain):
        (heartbeat, *_) = self.model.in_flight
        assert isinstance(heartbeat, c.Heartbeat)
        renewals = tuple(
            LeaseRenewal(
                lease_id,
                {"lost": RenewalStatus.LOST, "busy": RenewalStatus.BUSY}.get(
                    fate := data.draw(FATES), RenewalStatus.RENEWED
                ),
                cancel_requested=fate == "cancelled",
            )
            for lease_id in heartbeat.leases
        )
        self.model.send_event(self.beat(renewals, unlisted=unlisted, drain=drain == 0))

    def beat(self, renewals, *, unlisted, drain):
        return e.HeartbeatReturned(
            answer=HeartbeatResult(
                renewals=renewals,
                unlisted=(UUID(int=5),) if unlisted else (),
                drain_requested=drain,
                registered=True,
                clock=self.model.now,
            )
        )

    @asked
    @rule(count=st.integers(0, 2), full=st.booleans())
    def sweep_answered(self, count, full):
        if isinstance(self.model.in_flight[0], c.Sweep):
            answer = SweepResult(count=count, full=full, clock=self.model.now)
            self.model.send_event(e.SweepReturned(answer=answer))

    @asked
    @rule(fatal=st.integers(0, 30))
    def store_faulted(self, fatal):
        commands = tuple(self.model.in_flight)
        self.model.send_event(e.StoreFaulted(commands=commands, problem="gone", fatal=fatal == 0))

    def answer_well(self):
        command, now = self.model.in_flight[0], self.model.now
        match command:
            case c.Claim():
                self.claim_answered(0, "shop.pack", None)
            case c.Report() | c.Release():
                rows = tuple(
                    ReportedOutcome(one.lease_id, ReportStatus.APPLIED) for one in command.outcomes
                )
                self.model.send_event(e.ReportReturned(answer=ReportResult(rows=rows, clock=now)))
            case c.Heartbeat():
                self.model.send_event(self.beat((), unlisted=False, drain=False))
            case _:
                self.sweep_answered(0, full=False)


TestHistories = Histories.TestCase
TestHistories.settings = settings(
    max_examples=150,
    stateful_step_count=60,
    deadline=None,
    suppress_health_check=[HealthCheck.filter_too_much, HealthCheck.too_slow],
)
