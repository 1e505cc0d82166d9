"""Whatever happens to blocked jobs, a poll leaves none that could start.

The pages are so small that a few dozen jobs are shelved, forgotten and parked.
"""

from datetime import timedelta
from random import Random  # noqa: TID251 - seeded

import pytest
from msgspec.structs import replace

from backwave_django import models
from backwave_django.core.claim.tuning import ClaimTuning
from backwave_django.core.housekeeping import Housekeeping
from backwave_django.core.lifecycle.job import Debounce, IfDuplicate
from backwave_django.core.limits.keys import join_keys, split_keys
from backwave_django.store import default_store
from backwave_django.store.claim.rekeying import set_limit_keys
from backwave_django.store.counters import try_take_next_number
from tests.support.builders import (
    ACTOR,
    DAY,
    HOUR,
    MINUTE,
    SECOND,
    T0,
    claim_request,
    new_job,
    released,
    succeeded,
    uid,
)
from tests.support.scale import IS_SCALED, SCALE
from tests.support.variants import long_except

TINY = ClaimTuning(small_page=2, page=4, lookahead=2, keys_always_measured=1, refresh_every=DAY)
KEYS = ("a", "b", "c:1", "c:2", "c:3", "c:4")
TYPES = ("shop.pack", "shop.ship")


def poll(store, now=T0):
    """Claim until the claim is exhausted, and return the jobs."""
    jobs = []
    for _ in range(300):
        result = store.claim(claim_request(lease_duration=DAY), now=now)
        jobs += result.jobs
        if result.exhausted:
            return jobs
    pytest.fail("the pump spins")


class Shop:
    """Changes jobs and limits at random, and knows which jobs can start."""

    def __init__(self, random, open_store):
        self.random, self.open_store = random, open_store
        self.now = T0
        self.count = 0
        self.stopped, self.paused = set(), set()
        self.pumps = [self.new_pump(), self.new_pump()]
        for key in random.sample(KEYS, 4):
            self.toggle_limit(key)

    def new_pump(self):
        store, choice = self.open_store(), self.random.choice
        store.tuning = ClaimTuning(
            small_page=choice((1, 2, 4)),
            page=choice((2, 5)),
            lookahead=choice((1, 4)),
            max_subqueues=choice((3, 6, 100)),
            keys_always_measured=choice((0, 2)),
            rescan_every=choice((0 * SECOND, DAY)),
            refresh_every=DAY,
        )
        return store

    def enqueue(self):
        random = self.random
        jobs = []
        for _ in range(random.randint(1, 11)):
            self.count += 1
            keys = random.sample(KEYS, random.choice((0, 1, 1, 1, 2, 2)))
            jobs.append(
                new_job(
                    self.count,
                    wire_name=random.choice(TYPES),
                    limit_key=join_keys(keys),
                    share=random.choice(("", "", "x", "y")),
                    priority=random.choice((0, 0, 5)),
                    due_at=self.now + random.choice((0, 0, -1, -500, 2)) * SECOND,
                )
            )
        default_store().enqueue(jobs)

    def toggle_limit(self, key=None):
        key = key or self.random.choice(KEYS)
        self.stopped ^= {key}
        number = 0 if key in self.stopped else None
        default_store().set_limit(key, number=number, actor=ACTOR, now=self.now)

    def toggle_pause(self):
        name, store = self.random.choice(TYPES), default_store()
        self.paused ^= {name}
        if name in self.paused:
            store.pause_job_type(name, until=None, actor=ACTOR, now=self.now)
        else:
            store.resume_job_type(name, actor=ACTOR, now=self.now)

    def act_on_jobs(self):
        random, store = self.random, default_store()
        ids = [uid(random.randint(1, self.count)) for _ in range(4)]
        match random.choice(("cancel", "requeue", "move", "run now")):
            case "move":
                priority = random.choice((0, 5, 9))
                store.move(ids, queue=None, priority=priority, actor=ACTOR, now=self.now)
            case name:
                getattr(store, name.replace(" ", "_"))(ids, actor=ACTOR, now=self.now)

    def restart_a_pump(self):
        self.pumps[self.random.randrange(2)].forget_state()

    def claim_once(self):
        pump = self.random.choice(self.pumps)
        jobs = pump.claim(claim_request(limit=2, lease_duration=DAY), now=self.now).jobs
        pump.report([released(job, at=job.due_at) for job in jobs], now=self.now)

    def poll_and_check(self):
        pump = self.random.choice(self.pumps)
        jobs = poll(pump, self.now)
        assert all(self.is_unblocked(job) for job in jobs)
        pump.report([succeeded(job, at=self.now) for job in jobs], now=self.now)
        waiting = models.Job.objects.filter(state="scheduled").exclude(
            due_at__range=(self.now + timedelta(microseconds=1), self.now + HOUR)
        )
        assert [job.id.int for job in waiting if self.is_unblocked(job)] == []

    def is_unblocked(self, job):
        keys = split_keys(job.limit_key) if job.limit_key else ()
        return job.wire_name not in self.paused and self.stopped.isdisjoint(keys)


@pytest.mark.slow
@pytest.mark.parametrize("number", long_except(range(4 * SCALE), *range(2 * SCALE)))
def test_poll_leaves_no_job_that_could_start(open_store, seed, number):
    shop = Shop(Random((seed if IS_SCALED else 0) + number), open_store)  # noqa: S311 - no secret
    steps = (
        *(shop.enqueue, shop.toggle_limit, shop.toggle_pause, shop.act_on_jobs),
        *(shop.restart_a_pump, shop.claim_once, shop.poll_and_check),
    )
    shop.enqueue()
    for step in shop.random.choices(steps, weights=(4, 2, 1, 3, 1, 3, 5), k=70):
        shop.now += shop.random.choice((0, 0, 1, 3)) * SECOND
        step()
    shop.poll_and_check()


@pytest.fixture
def blocked(store):
    """A pump beside six shelved jobs. The first is debounced."""
    store.tuning = TINY
    store.set_limit("stopped", number=0, actor=ACTOR, now=T0)
    default_store().enqueue([debounced(1, limit_key="stopped")])
    models.Job.objects.update(due_at=T0)
    default_store().enqueue([new_job(number, limit_key="stopped") for number in range(2, 7)])
    assert poll(store) == []
    assert not models.Job.objects.filter(shelf=None).exists()
    return store


def debounced(number, **options):
    debounce = Debounce(timedelta(seconds=1))
    return new_job(
        number, unique_key="k", if_duplicate=IfDuplicate.WAIT, debounce=debounce, **options
    )


def test_debounce_takes_a_job_off_its_shelf(blocked):
    default_store().enqueue([debounced(9, limit_key="free")])
    assert [job.job_id.int for job in poll(blocked, T0 + MINUTE)] == [1]


def test_new_limit_key_takes_a_job_off_its_shelf(blocked):
    set_limit_keys(blocked, {uid(3): "free"})
    assert [job.job_id.int for job in poll(blocked)] == [3]


def test_job_that_a_manual_edit_has_left_on_its_shelf_starts_after_a_refresh(blocked):
    models.Job.objects.filter(id=uid(3)).update(limit_key="free")
    models.Job.objects.filter(id=uid(4)).update(limit_key="free", due_at=T0 + DAY + MINUTE)
    assert [job.job_id.int for job in poll(blocked, T0 + DAY)] == [3]
    assert [job.job_id.int for job in poll(blocked, T0 + DAY + MINUTE)] == [4]


def test_job_whose_lease_an_earlier_release_has_lost_leaves_its_shelf(blocked):
    set_limit_keys(blocked, {uid(3): "free"})
    (job,) = poll(blocked)
    models.Job.objects.filter(id=job.job_id).update(shelf=1)
    blocked.expire_leases(limit=10, now=T0 + 2 * DAY)
    assert models.Job.objects.values_list("state", "shelf").get(id=uid(3)) == ("scheduled", None)


def test_shelved_jobs_of_a_paused_type_are_parked(blocked):
    blocked.pause_job_type("shop.pack", until=None, actor=ACTOR, now=T0)
    poll(blocked)
    assert not models.Job.objects.filter(due_at__lte=T0 + DAY).exists()


@pytest.mark.database("postgresql", "mysql")
def test_pump_that_is_frozen_while_it_shelves_holds_up_no_other(blocked, open_store):
    frozen = open_store()
    with frozen.executor.transaction():
        assert try_take_next_number(frozen, "shelves", now=T0)
        keys = ["stopped"] * 9 + ["free"] + ["stopped"] * 9
        default_store().enqueue([new_job(n, limit_key=key) for n, key in enumerate(keys, start=11)])
        assert [job.job_id.int for job in poll(blocked)] == [20]


@pytest.mark.database("postgresql", "mysql")
def test_limit_change_applies_although_later_ones_were_committed_first(blocked, open_store):
    default_store().enqueue([new_job(11, limit_key="a"), new_job(12, limit_key="b")])
    for key in "ab":
        blocked.set_limit(key, number=0, actor=ACTOR, now=T0)
    poll(blocked)
    slow = open_store()
    with slow.executor.transaction():
        slow.set_limit("a", number=1, actor=ACTOR, now=T0)
        blocked.set_limit("b", number=1, actor=ACTOR, now=T0)
        assert [job.limit_key for job in poll(blocked)] == ["b"]
    assert [job.limit_key for job in poll(blocked)] == ["a"]


@pytest.mark.parametrize("housekeeping", list(Housekeeping))
def test_a_lone_arrival_beside_a_backlog_does_not_hide_older_jobs_with_its_key(store, housekeeping):
    store.tuning = replace(TINY, page=32, rescan_every=DAY)
    default_store().set_limit("a", number=0, actor=ACTOR, now=T0)
    default_store().enqueue([new_job(n, limit_key="a", due_at=T0 - MINUTE) for n in range(1, 99)])
    request = claim_request(lease_duration=DAY, housekeeping=housekeeping)
    assert not store.claim(request, now=T0).jobs
    slow_commits = [new_job(n, limit_key="b", due_at=T0 - HOUR) for n in (101, 102)]
    default_store().enqueue([*slow_commits, new_job(103, limit_key="b", due_at=T0)])
    jobs = [*store.claim(request, now=T0).jobs, *poll(store)]
    assert [job.job_id for job in jobs] == [uid(101), uid(102), uid(103)]
