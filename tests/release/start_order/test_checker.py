"""Each rule rejects a log that breaks it, and accepts the log that stops just short of that."""

from datetime import timedelta

import pytest

from tests.release.start_order.checker import broken_rules
from tests.release.start_order.generator import generate
from tests.release.start_order.log import Arrived, Claimed, Ended
from tests.release.start_order.rules import BACKLOG_PAGE, MAX_EMPTY_CLAIMS
from tests.release.start_order.workloads import (
    MILLISECOND,
    SECOND,
    START,
    WEEK,
    Group,
    HoldLifted,
    Job,
    Limit,
    LimitSet,
    Rate,
    Workload,
)

#: With one slot in each pump, the spare batches of each bound are two starts.
GROUPS = (Group(("default",), slots=1), Group(("web",), slots=1))


def broken(*log, **limits):
    workload = Workload(jobs=(), lasts_for=WEEK, limits=limits, groups=GROUPS)
    return set(broken_rules(workload, log))


def jobs(how_many, *, first=1, **options):
    return [Job(number=first + n, **options) for n in range(how_many)]


def arrive(*jobs):
    return [Arrived(job.at, job) for job in jobs]


def run_in_turn(jobs, *, at=START, every=MILLISECOND):
    """Start each job when the one before it has ended."""
    for n, job in enumerate(jobs):
        yield Claimed(at + n * every, (job,))
        yield Ended(at + (n + 1) * every, job)


def test_start_beyond_a_concurrency_limit_is_rejected():
    calls = jobs(2, keys=("api",))
    log = (*arrive(*calls), Claimed(START, tuple(calls)))
    assert broken(*log, api=Limit(2)) == set()
    assert broken(*log, api=Limit(1)) == {"limits"}


def test_start_beyond_the_limit_of_a_queue_or_a_pattern_is_rejected():
    calls = jobs(2, keys=("customer:7",))
    log = (*arrive(*calls), Claimed(START, tuple(calls)))
    assert broken(*log, **{"customer:*": Limit(1)}) == {"limits"}
    assert broken(*log, **{"queue:default": Limit(1)}) == {"limits"}


def test_start_beyond_a_rate_is_rejected():
    calls = jobs(3, keys=("api",))
    log = (*arrive(*calls), *run_in_turn(calls, every=250 * MILLISECOND))
    assert broken(*log, api=Limit(rate=Rate(2))) == set()
    assert broken(*log, api=Limit(rate=Rate(1))) == {"limits"}
    assert broken(*log, api=Limit(rate=Rate(2, strict=True))) == {"limits"}


def test_start_under_a_hold_is_rejected():
    refused, second = jobs(2, keys=("api",), holds_for=WEEK)
    held = (*arrive(refused, second), *run_in_turn([refused]))
    assert broken(*held, HoldLifted(SECOND, "api"), Claimed(SECOND, (second,))) == set()
    assert broken(*held, Claimed(SECOND, (second,))) == {"limits"}


@pytest.mark.parametrize(("blocked", "allowed"), [(BACKLOG_PAGE - 1, 0), (BACKLOG_PAGE, 1)])
def test_lower_priority_may_start_first_only_while_a_backlog_is_read(blocked, allowed):
    backlog = jobs(blocked, first=10, priority=10, keys=("stopped",))
    urgent, lower = Job(number=9, priority=10), jobs(2)
    workload = Workload(jobs=backlog, lasts_for=WEEK, limits={"stopped": Limit(0)}, groups=GROUPS)
    for starts in (allowed, allowed + 1):
        log = (*arrive(urgent, *lower), *run_in_turn(lower[:starts]))
        assert ("priority" in broken_rules(workload, log)) == (starts > allowed)


def test_start_before_the_due_time_is_rejected():
    (job,) = jobs(1, delay=SECOND)
    assert broken(*arrive(job), Claimed(SECOND, (job,))) == set()
    assert broken(*arrive(job), Claimed(SECOND - MILLISECOND, (job,))) == {"limits"}


def test_second_start_of_a_job_is_rejected():
    (job,) = jobs(1)
    with pytest.raises(AssertionError, match="started twice"):
        broken(*arrive(job), *run_in_turn([job, job]))


def test_lower_priority_may_start_only_while_the_higher_one_cannot():
    bulk, urgent = Job(number=1), Job(number=2, priority=1, keys=("api",))
    log = (*arrive(bulk, urgent), Claimed(START, (bulk,)))
    assert broken(*log, api=Limit(0)) == set()
    assert broken(*log, api=Limit(1)) == {"priority"}


def test_lower_priority_may_not_take_the_last_slot_of_a_common_key():
    bulk = Job(number=1, keys=("vendor", "customer:1"))
    urgent = Job(number=2, priority=1, keys=("vendor", "customer:2"))
    log = (*arrive(bulk, urgent), Claimed(2 * SECOND, (bulk,)))
    assert broken(*log, vendor=Limit(1)) == {"priority"}


def test_new_priority_without_a_hint_may_be_overlooked_for_a_second():
    bulk, urgent = Job(number=1), Job(number=2, priority=1)
    arrivals = (Arrived(START, bulk), Arrived(START, urgent, hinted=False))
    assert broken(*arrivals, Claimed(SECOND, (bulk,))) == set()
    assert broken(*arrivals, Claimed(2 * SECOND, (bulk,))) == {"priority"}


def test_short_claim_may_not_leave_a_job_that_a_change_has_freed():
    (job,) = jobs(1, keys=("api",))
    poll = Claimed(SECOND, (), exhausted=True)
    raised = LimitSet(SECOND, "api", Limit(1))
    assert broken(*arrive(job), poll, api=Limit(0)) == set()
    assert broken(*arrive(job), raised, poll, api=Limit(0)) == {"nothing left"}


@pytest.mark.parametrize("strict", [False, True])
def test_short_claim_may_not_leave_a_job_that_a_raised_rate_allows(strict):
    first, second = jobs(2, keys=("api",))
    used_up = (*arrive(first, second), *run_in_turn([first]))
    raised = LimitSet(SECOND, "api", Limit(rate=Rate(100, strict=strict)))
    poll, hourly = Claimed(4 * SECOND, (), exhausted=True), Limit(rate=Rate(1, timedelta(hours=1)))
    assert broken(*used_up, poll, api=hourly) == set()
    assert broken(*used_up, raised, poll, api=hourly) == {"nothing left"}


def test_short_claim_may_leave_only_one_slot_for_another_queue():
    log = (*arrive(*jobs(1, keys=("api",)), *jobs(1, first=2, queue="web", keys=("api",))),)
    poll = Claimed(2 * SECOND, (), exhausted=True)
    assert broken(*log, poll, api=Limit(1)) == set()
    assert broken(*log, poll, api=Limit(2)) == {"nothing left"}


def test_claims_may_not_stay_empty_without_being_short():
    log = (*arrive(*jobs(1)), *[Claimed(START, ())] * MAX_EMPTY_CLAIMS)
    assert broken(*log) == set()
    assert broken(*log, Claimed(START, ())) == {"nothing left"}


def test_jobs_of_one_key_must_start_in_the_order_of_their_due_times():
    older, younger = jobs(2, keys=("api",))
    assert broken(*arrive(older, younger), *run_in_turn([older, younger])) == set()
    assert broken(*arrive(older, younger), *run_in_turn([younger, older])) == {"due order"}


def test_younger_jobs_may_overtake_for_the_spare_batches_only():
    (charge,), plain = jobs(1, keys=("gateway",)), jobs(3, first=2)
    assert broken(*arrive(charge, *plain), *run_in_turn(plain[:2])) == set()
    assert broken(*arrive(charge, *plain), *run_in_turn(plain)) == {"overtaking"}


def test_each_older_limited_job_lets_one_more_younger_job_overtake():
    older, waiting, plain = jobs(2, keys=("a",)), Job(number=3, keys=("b",)), jobs(5, first=4)
    arrivals = arrive(*older, waiting, *plain)
    assert broken(*arrivals, *run_in_turn(older + plain[:4])) == set()
    assert broken(*arrivals, *run_in_turn(older + plain)) == {"overtaking"}


@pytest.mark.parametrize("keys", [(), ("small",)])
def test_limited_backlog_must_give_others_a_turn(keys):
    backlog = jobs(20, keys=("large",))
    arrivals = arrive(*backlog, Job(number=21, keys=keys))
    assert broken(*arrivals, *run_in_turn(backlog[:6])) == set()
    assert broken(*arrivals, *run_in_turn(backlog[:7])) == {"key turns"}


def test_plain_backlog_need_not_give_a_limited_job_a_turn():
    backlog = jobs(20)
    assert broken(*arrive(*backlog, Job(number=21, keys=("api",))), *run_in_turn(backlog)) == set()


@pytest.mark.parametrize("share", ["", "small"])
def test_large_share_must_give_others_a_turn(share):
    backlog = jobs(20, share="large")
    arrivals = arrive(*backlog, Job(number=21, share=share))
    assert broken(*arrivals, *run_in_turn(backlog[:4])) == set()
    assert broken(*arrivals, *run_in_turn(backlog[:5])) == {"share turns"}


@pytest.mark.parametrize(("priority", "allowed"), [(0, 4), (1, 8)])
def test_queue_may_not_keep_a_key_for_which_another_queue_waits(priority, allowed):
    bulk = jobs(10, keys=("api",), priority=priority)
    log = arrive(*bulk, Job(number=11, queue="web", keys=("api",)))
    for n, job in enumerate(bulk):
        poll = Claimed(n * SECOND, (), exhausted=True, queues=("web",))
        log += [Claimed(n * SECOND, (job,)), poll, Ended((n + 1) * SECOND, job)]
        assert broken(*log, api=Limit(1)) == (set() if n < allowed else {"shared keys"})


def test_seed_decides_the_workload():
    first, again, other = (
        generate(seed, customers=5, blocked=5, lasts_for=2 * SECOND) for seed in (1, 1, 2)
    )
    assert first == again != other
