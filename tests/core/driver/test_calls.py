"""The driver holds a call as one attempt, and reports an outcome for each of its jobs."""

from datetime import timedelta

import pytest

from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from backwave_django.core.driver.call_outcomes import CallJudge, repeat_for_each_job
from backwave_django.core.driver.follower_budget import Allowance, FollowerBudget
from backwave_django.core.driver.slots import HeldLeases
from backwave_django.core.driver.verdicts import decide_outcome
from backwave_django.core.lifecycle.batches import BatchKey, call_size
from backwave_django.core.lifecycle.outcomes import ReportStatus
from backwave_django.core.limits.rates import Rate
from backwave_django.core.limits.refunds import Charge
from tests.core.driver.test_suspects import Pump
from tests.support.builders import claim_request
from tests.support.core import drivers as d

SIZES = {"shop.pack": 200}


def call(*numbers, **fields):
    leader, *followers = d.jobs(*numbers, **{"batch_key": "0:a", "batch_items": 1, **fields})
    return leader._replace(followers=tuple(followers) or None)


def start(*calls, **settings):
    return Pump(*calls, batch_sizes=SIZES, **settings)


def list_outcomes(pump, kind=c.Report):
    return [outcome for command in pump.sent(kind) for outcome in command.outcomes]


def answer_heartbeats(pump, *, lost=(), cancelled=()):
    renewed = {1, 2, 3} - {*lost, *cancelled}
    pump.heartbeat = d.heartbeat_returned(lost=lost, cancelled=cancelled, renewed=renewed)
    pump.send(d.TICK, 20)


def test_call_starts_once_and_each_job_gets_its_outcome():
    pump = start(call(1, 2, 3))
    pump.send(e.AttemptSucceeded(d.lease(1), d.T0, d.T0, log="indexed"), 1)
    pump.send(d.TICK, 2)
    assert pump.started == [1]
    assert [(each.job_id.int, each.kind, each.log) for each in list_outcomes(pump)] == [
        (1, "succeeded", "indexed"),
        (2, "succeeded", None),
        (3, "succeeded", None),
    ]


@pytest.mark.parametrize(
    ("lost", "cancelled", "stops"),
    [
        ((), (1,), []),
        ((1,), (), []),
        ((), (1, 2, 3), [c.SignalCancel]),
        ((1,), (2, 3), [c.SignalCancel]),
        ((1, 2, 3), (), [c.AbandonAttempt]),
    ],
)
def test_call_goes_on_while_any_job_needs_it(lost, cancelled, stops):
    pump = start(call(1, 2, 3))
    answer_heartbeats(pump, lost=lost, cancelled=cancelled)
    assert pump.sent(c.Heartbeat)[-1].leases == tuple(map(d.lease, (1, 2, 3)))
    assert [kind for kind in (c.SignalCancel, c.AbandonAttempt) if pump.sent(kind)][-1:] == stops


def test_outcome_of_a_locked_follower_is_reported_again():
    pump = start(call(1, 2, 3))
    answer, applied = pump._answer, ReportStatus.APPLIED

    def lock_second_job(command):
        if isinstance(command, c.Report) and len(command.outcomes) == 3:
            return d.report_returned((1, applied), (2, ReportStatus.BUSY), (3, applied))
        return answer(command)

    pump._answer = lock_second_job
    pump.send(d.attempt_succeeded(1), 1)
    for second in (2, 3):
        pump.send(d.TICK, second)
    assert [each.job_id.int for each in list_outcomes(pump)] == [1, 2, 3, 2]


def test_shutdown_releases_each_job_in_its_own_place():
    leader = call(1, 2)
    leader = leader._replace(followers=(leader.followers[0]._replace(due_at=d.at(-5)),))
    pump = start(leader, shutdown_timeout=timedelta(seconds=4))
    pump.send(e.DrainRequested(), 1)
    for second in range(2, 12):
        pump.send(d.TICK, second)
    released = list_outcomes(pump, c.Release)
    assert [(each.job_id.int, each.kind, each.due_at) for each in released] == [
        (1, "released", d.T0),
        (2, "released", d.at(-5)),
    ]


def test_report_takes_no_further_call_once_it_is_large():
    pump = start(*(call(*range(first, first + 300)) for first in (1, 301, 601)))
    ends = tuple(d.attempt_succeeded(number) for number in (1, 301, 601))
    pump.send(e.AttemptsEnded(ends), 1)
    pump.send(d.TICK, 2)
    assert [len(command.outcomes) for command in pump.sent(c.Report)] == [600, 300]


def test_charge_of_a_job_that_became_a_follower_is_given_back():
    charges = {d.lease(number): (Charge("k", Rate.parse("9/hour"), d.T0),) for number in (1, 2)}
    driver = d.new_driver(batch_sizes=SIZES)
    driver.step(d.TICK, now=d.T0)
    driver.step(d.heartbeat_returned(), now=d.T0)
    commands = driver.step(d.claimed(call(1, 2), charges=charges), now=d.T0)
    commands += driver.step(d.jobs_settled(), now=d.T0)
    (request,) = [each.request for each in commands if isinstance(each, c.RequestPermits)]
    assert len(request.refunds) == 1


def test_suspects_of_a_call_have_one_trial():
    pump = start(call(1, 2, 3, lost=1))
    (trial,) = pump.sent(c.StartTrials)
    assert (trial.request.starting, pump.started) == (tuple(map(d.lease, (1, 2, 3))), [1])


def test_trial_that_is_refused_for_a_follower_gives_back_the_call():
    pump = start(call(1, 2, lost=1), answer=d.trials_returned(refused=(d.lease(2),)))
    pump.send(d.TICK, 1)
    assert (pump.started, sorted(pump.released)) == ([], [1, 2])


@pytest.mark.parametrize(
    ("fields", "size"),
    [
        ({}, 200),
        ({"lost": 1}, 200),
        ({"lost": 2}, 14),
        ({"lost": 3}, 1),
        ({"interrupted": 5}, 1),
        ({"batch_key": "0:a:50"}, 50),
        ({"batch_key": "edited"}, 1),
    ],
)
def test_calls_shrink_before_losses_could_end_their_jobs(fields, size):
    assert call_size(call(1, **fields), 200) == size


def fail(judge, leader, **fields):
    event = d.attempt_failed(leader.job_id.int, **fields)
    return judge.decide(leader, decide_outcome(event, job=leader, signalled=None, now=d.T0), event)


def summarize(outcomes):
    sizes = (each.batch_key and BatchKey.decode(each.batch_key).max_items for each in outcomes)
    return sorted(zip((each.kind for each in outcomes), sizes, strict=True), key=repr)


def test_failed_call_leaves_one_probe_and_two_halves():
    outcomes = fail(CallJudge(), call(*range(1, 10)), gave_up=True)
    assert summarize(outcomes) == [("released", 1), *[("released", 4)] * 8]
    assert min(outcomes, key=lambda each: each.due_at).batch_key == "0:a:1"


def test_three_failures_alone_are_an_outage_until_a_success():
    judge = CallJudge()
    for number in (1, 1, 2):
        fail(judge, call(number))
    assert {each.kind for each in fail(judge, call(5, 6, 7))} == {"released"}
    fail(judge, call(3))
    outcomes = fail(judge, call(5, 6, 7, batch_key="0:a:3"))
    assert summarize(outcomes) == [("failed", None), ("failed", None), ("released", 1)]
    assert {each.batch_key for each in outcomes} == {"0:a", "0:a:1"}
    (alone,) = fail(judge, call(8, batch_key="0:a:1"))
    assert (alone.batch_key, alone.due_at) == ("0:a", d.at(10))
    judge.record_success(call(9))
    assert {each.kind for each in fail(judge, call(5, 6, 7))} == {"released"}


def test_outage_ends_no_job_in_a_shared_call():
    judge = CallJudge()
    for number in (1, 2, 3):
        fail(judge, call(number))
    for fields in ({"spent": 2}, {"deadline": d.at(1)}):
        assert summarize(fail(judge, call(5, 6, 7, **fields))) == [("released", 1)] * 3
    assert fail(judge, call(8, spent=2))[0].state == "dead_lettered"


def test_judge_forgets_the_oldest_key():
    judge = CallJudge()
    for number in (1, 2, 3):
        fail(judge, call(number))
    for number in range(10_000):
        fail(judge, call(4, batch_key=f"0:k{number}"))
    assert {each.kind for each in fail(judge, call(5, 6, 7))} == {"released"}


def test_jobs_that_keep_a_call_from_being_made_have_their_own_outcomes():
    undecodable = e.AttemptUndecodable(lease_id=d.lease(1), started_at=d.T0, failure=d.FAILURE)
    stranger = e.AttemptReleased(lease_id=d.lease(3), started_at=d.T0)
    event = e.AttemptReleased(
        lease_id=d.lease(1), started_at=d.T0, own_ends=(undecodable, stranger)
    )
    leader = call(1, 2, 3)
    outcome = decide_outcome(event, job=leader, signalled=None, now=d.T0)
    outcomes = CallJudge().decide(leader, outcome, event)
    assert [(each.job_id.int, each.state, each.batch_key) for each in outcomes] == [
        (1, "quarantined", None),
        (2, "scheduled", None),
        (3, "scheduled", "0:a:1"),
    ]


@pytest.mark.parametrize("numbers", [(1,), (1, 2, 3)])
def test_requested_retry_applies_to_all_jobs(numbers):
    outcomes = fail(CallJudge(), call(*numbers), is_retry_request=True, retry_after=d.SECOND)
    assert {(each.kind, each.due_at, each.batch_key) for each in outcomes} == {
        ("failed", d.at(1), None)
    }


def test_claims_leave_room_for_full_calls_and_then_pass_over_batches():
    budget = FollowerBudget()
    assert budget.allow(50, held={}, sizes=SIZES) == Allowance(50, 4_000)
    budget.record_result(claim_request(batch_sizes=SIZES), d.claimed(call(1, 2)).answer)
    assert budget.allow(50, held={"shop.pack": 3_000}, sizes=SIZES) == Allowance(5, 1_000)
    assert budget.allow(50, held={"shop.pack": 3_900}, sizes=SIZES) == Allowance(
        50, 0, ("shop.pack",)
    )


def test_full_pump_passes_over_only_the_types_that_have_used_their_reserve():
    budget, sizes = FollowerBudget(), {"shop.pack": 200, "shop.embed": 1_000}
    held = {"shop.embed": 3_996, "shop.pack": 796}
    assert budget.allow(50, held=held, sizes=sizes) == Allowance(50, 204, ("shop.embed",))
    request = claim_request(batch_sizes=sizes, passed_over=("shop.embed",))
    for found, jobs in [(call(1, 2), 1), (d.job(3), 50)]:
        budget.record_result(request, d.claimed(found).answer)
        assert budget.allow(50, held=held, sizes=sizes).jobs == jobs
    held["shop.pack"] += 199
    assert budget.allow(50, held=held, sizes=sizes) == Allowance(50, 0, tuple(sizes))


def test_claim_in_a_backlog_asks_for_as_many_jobs_as_the_last_has_brought_full_calls():
    budget, request = FollowerBudget(), claim_request(batch_sizes=SIZES)
    full = call(*range(1, 201))
    for calls, jobs in [((full, full), 2), ((full, d.job(201)), 10), ((full,), 1), ((), 10)]:
        budget.record_result(request, d.claimed(*calls).answer)
        assert budget.allow(10, held={}, sizes=SIZES).jobs == jobs


def test_unused_type_with_large_batches_does_not_shrink_claims():
    budget, sizes = FollowerBudget(), {"shop.pack": 200, "shop.embed": 1_000}
    budget.record_result(claim_request(batch_sizes=sizes), d.claimed(call(1, 2)).answer)
    assert budget.allow(16, held={}, sizes=sizes).jobs == 16


def test_full_pump_claims_a_plain_job_as_soon_as_it_hears_of_it():
    calls = [call(*range(first, first + 200)) for first in range(1, 4_000, 200)]
    pump = start(*calls, d.job(9_000, wire_name="shop.mail"))
    pump.send(d.attempt_succeeded(9_000), 1)
    pump.send(d.TICK, 1.1)
    before = len(pump.sent(c.Claim))
    pump.send(e.JobsDueHinted(queue="default", priority=0, jobs=1), 1.3)
    (claim,) = pump.sent(c.Claim)[before:]
    assert claim.request.passed_over == ("shop.pack",)


def test_snooze_gives_all_jobs_one_due_time():
    snooze = e.AttemptSnoozed(
        lease_id=d.lease(1), started_at=d.T0, finished_at=d.T0, delay=5 * d.SECOND
    )
    pump = start(call(1, 2), call(3))
    pump.send(e.AttemptsEnded((snooze, d.attempt_succeeded(3))), 1)
    pump.send(d.TICK, 2)
    assert [(each.kind, each.due_at, each.leader) for each in list_outcomes(pump)] == [
        ("snoozed", d.at(6), d.job(1).job_id),
        ("snoozed", d.at(6), d.job(1).job_id),
        ("succeeded", None, None),
    ]


def test_commit_of_an_atomic_call_ends_all_its_leases():
    pump = start(call(1, 2, 3), call(4, 5))
    pump.send(d.attempt_committed(1), 1)
    pump.send(d.TICK, 20)
    assert pump.sent(c.Heartbeat)[-1].leases == (d.lease(4), d.lease(5))
    assert list_outcomes(pump) == []


def test_timeout_of_a_shared_call_is_not_written_into_its_leaders_lease():
    pump = start(call(1, 2), call(3), timeouts={"shop.pack": d.SECOND})
    for second in range(1, 21):
        pump.send(d.TICK, second)
    pending = {each.job_id.int for beat in pump.sent(c.Heartbeat) for each in beat.timeouts}
    assert pending == {3}
    assert [job_id.int for job_id in pump.driver.unrecorded_job_ids] == [1, 2, 3]


def test_job_with_a_key_runs_alone_if_the_pump_knows_no_batch():
    pump = Pump(call(1))
    pump.send(d.attempt_failed(1), 1)
    pump.send(d.TICK, 2)
    assert [(each.kind, each.batch_key) for each in list_outcomes(pump)] == [("failed", None)]


def test_locked_row_whose_outcome_is_gone_is_not_reported_again():
    held = HeldLeases(pool_size=1)
    held.end_reported(d.report_busy(1).answer.rows)
    assert held.outcomes() == ()


def test_atomic_call_gives_each_job_its_success_and_only_the_leader_the_log():
    outcomes = repeat_for_each_job(call(1, 2), d.success(1)._replace(log="counted"))
    assert [(each.job_id.int, each.kind, each.log) for each in outcomes] == [
        (1, "succeeded", "counted"),
        (2, "succeeded", None),
    ]
