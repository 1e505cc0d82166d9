"""Situations that users meet. Each one keeps all rules, and has an outcome of its own to check."""

from itertools import count

import pytest

from tests.release.start_order.capacity import STRICT_RATE_MIN_FRACTION
from tests.release.start_order.checker import assert_order
from tests.release.start_order.log import starts_in
from tests.release.start_order.runner import run
from tests.release.start_order.workloads import (
    MILLISECOND,
    POLL_INTERVAL,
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

pytestmark = [
    pytest.mark.django_db(transaction=True),
]

SLOTS = Group().slots
LATER = 450 * MILLISECOND


@pytest.fixture
def jobs():
    """Make jobs, which arrive together or one after the other. Later calls make younger ones."""
    numbers = count(1)

    def make(how_many, *, at=START, every=START, **options):
        return [Job(number=next(numbers), at=at + n * every, **options) for n in range(how_many)]

    return make


def starts_of(*jobs, seconds, **options):
    """Run jobs, check all rules, and return when each job started, in the order of the starts."""
    workload = Workload(jobs=jobs, lasts_for=seconds * SECOND, **options)
    log = run(workload)
    assert_order(workload, log)
    return {job: at for at, job in starts_in(log)}


def started_before(job, starts):
    """Return the jobs that started while ``job`` waited."""
    assert job in starts, f"{job} never started"
    return [other for other, at in starts.items() if job.at <= at < starts[job]]


def test_job_under_an_idle_limit_starts_before_the_plain_jobs_behind_it(jobs):
    (charge,) = jobs(1, keys=("gateway",))
    plain = jobs(30) + jobs(60, every=20 * MILLISECOND)
    starts = starts_of(charge, *plain, seconds=1, limits={"gateway": Limit(5)})
    assert started_before(charge, starts) == []


def test_plain_job_starts_before_the_limited_jobs_behind_it(jobs):
    (plain,) = jobs(1)
    charges = jobs(60, keys=("gateway",))
    starts = starts_of(plain, *charges, seconds=1, limits={"gateway": Limit(50)})
    assert started_before(plain, starts) == []


def test_urgent_jobs_start_next_among_2000_customers(jobs):
    bulk = [job for n in range(2_000) for job in jobs(1, keys=("vendor", f"customer:{n}"))]
    urgent = [
        job
        for n in (7, 555, 999, 1_500, 1_999)
        for job in jobs(1, at=LATER, priority=100, keys=("vendor", f"customer:{n}"))
    ]
    limits = {"vendor": Limit(10), "customer:*": Limit(2)}
    starts = starts_of(*bulk, *urgent, seconds=1, limits=limits, groups=(Group(slots=20),))
    assert {other for job in urgent for other in started_before(job, starts)} <= set(urgent)


@pytest.mark.parametrize(("priority", "within_seconds"), [(50, 3), (0, 3), (-50, 7)])
def test_group_gets_the_slot_that_another_group_keeps_freeing(jobs, priority, within_seconds):
    bulk = jobs(120, queue="bulk", keys=("api",), runs_for=230 * MILLISECOND)
    (other,) = jobs(1, at=LATER, queue="web", keys=("api",), priority=priority)
    groups = (Group(("bulk",)), Group(("web",)))
    seconds = within_seconds + 1
    starts = starts_of(*bulk, other, seconds=seconds, limits={"api": Limit(1)}, groups=groups)
    assert starts[other] - other.at <= within_seconds * SECOND


def test_raised_rate_applies_at_the_next_poll(jobs):
    mails = jobs(30, keys=("mail",))
    raised = LimitSet(2 * SECOND + LATER, "mail", Limit(rate=Rate(100)))
    limits = {"mail": Limit(rate=Rate(10, 3_600 * SECOND))}
    starts = starts_of(*mails, seconds=6, limits=limits, changes=(raised,))
    assert len(starts) == 30
    assert raised.at <= starts[mails[10]] <= raised.at + POLL_INTERVAL


@pytest.mark.parametrize("common", [(), ("vendor",)], ids=["alone", "under a full vendor"])
def test_fifteen_customers_do_not_lock_out_the_sixteenth(jobs, common):
    backlogs = [job for n in range(15) for job in jobs(100, keys=(*common, f"customer:{n}"))]
    (sixteenth,) = jobs(1, at=LATER, keys=(*common, "customer:15"))
    limits = {"vendor": Limit(4), "customer:*": Limit(2)}
    starts = starts_of(*backlogs, sixteenth, seconds=2, limits=limits)
    assert len(started_before(sixteenth, starts)) <= 2 * 16 + 2 * SLOTS


def test_full_key_holds_up_no_other_job(jobs):
    blocked = jobs(2_000, keys=("export",), runs_for=WEEK)
    others = jobs(2, at=LATER) + jobs(2, at=LATER, keys=("gateway",))
    limits = {"export": Limit(1), "gateway": Limit(5)}
    starts = starts_of(*blocked, *others, seconds=1, limits=limits)
    assert starts == {blocked[0]: START, **dict.fromkeys(others, LATER)}


@pytest.mark.parametrize("keys", [(), ("vendor",)], ids=["alone", "under a common limit"])
def test_small_shares_take_turns_with_a_large_one(jobs, keys):
    large = jobs(200, share="large", keys=keys)
    small = jobs(3, at=LATER, share="small", keys=keys) + jobs(3, at=LATER, keys=keys)
    starts = starts_of(*large, *small, seconds=1.5, limits={"vendor": Limit(2)})
    assert max(len(started_before(job, starts)) for job in small) <= 3 * 3


def test_lifted_hold_applies_at_the_next_poll(jobs):
    (refused,) = jobs(1, keys=("api",), holds_for=WEEK)
    (waiting,) = jobs(1, keys=("api",))
    lifted = HoldLifted(2 * SECOND + LATER, "api")
    starts = starts_of(refused, waiting, seconds=4, limits={"api": Limit(1)}, changes=(lifted,))
    assert lifted.at <= starts[waiting] <= lifted.at + POLL_INTERVAL


def test_strict_rate_is_nearly_reached_under_a_backlog(jobs):
    calls = jobs(250, keys=("vendor",))
    limits = {"vendor": Limit(rate=Rate(20, strict=True))}
    starts = starts_of(*calls, seconds=10, limits=limits, groups=(Group(pumps=2, slots=20),))
    assert len(starts) >= STRICT_RATE_MIN_FRACTION * 20 * 10
