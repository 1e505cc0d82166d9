"""A due job has no blocker exactly when a claim starts it."""

from collections import Counter
from random import Random  # noqa: TID251 - seeded

import pytest

from backwave_django import models
from backwave_django.core.bounds import ALL_QUEUES
from backwave_django.core.limits.holds import HoldRequest
from backwave_django.core.limits.keys import join_keys, queue_and_limit_keys, queue_key
from backwave_django.core.limits.rates import Rate
from backwave_django.monitor.blockers import BlockerFinder, BlockerKind
from backwave_django.store import default_store
from tests.support.builders import (
    ACTOR,
    DAY,
    MINUTE,
    T0,
    claim_request,
    new_job,
    snoozed,
    succeeded,
)
from tests.support.scale import IS_SCALED, SCALE

pytestmark = [pytest.mark.django_db, pytest.mark.slow]

QUEUES = ("default", "mail")
TYPES = ("shop.pack", "shop.ship")
#: No job type declares these keys.
KEYS = ("forge", "smith:1", "smith:2")
RATES = (None, Rate.parse("1/5 minutes"), Rate.parse("2/5 minutes strict"))


class Shop:
    """Changes at random what may block jobs."""

    def __init__(self, random):
        self.random, self.store = random, default_store()
        self.now = T0
        self.running = []
        self.seen = Counter()

    def soon(self):
        return self.now + self.random.choice((1, 2, 4)) * MINUTE

    def pause_queue(self):
        queue = self.random.choice((*QUEUES, ALL_QUEUES))
        self.store.pause(queue, until=self.soon(), actor=ACTOR, now=self.now)

    def pause_type(self):
        name = self.random.choice(TYPES)
        self.store.pause_job_type(name, until=self.soon(), actor=ACTOR, now=self.now)

    def close_queue(self):
        hours = f"{self.soon():%H:%M}-{self.now:%H:%M} UTC"
        self.store.set_window(self.random.choice(QUEUES), hours, actor=ACTOR, now=self.now)

    def set_limit(self):
        choice = self.random.choice
        key = choice((*KEYS, "smith:*", queue_key("mail")))
        change = {"number": choice((None, None, 0, 1, 2)), "rate": choice(RATES)}
        self.store.set_limit(key, **change, actor=ACTOR, now=self.now)

    def finish_jobs(self):
        self.store.report([succeeded(job, at=self.now) for job in self.running], now=self.now)
        self.running = []

    def hold_key(self):
        if self.running:
            is_outage = len(self.running) % 2 == 1
            holds = (HoldRequest(self.random.choice(KEYS), self.soon() - self.now, is_outage),)
            outcome = snoozed(self.running.pop(), due_at=T0 + DAY, at=self.now, holds=holds)
            self.store.report([outcome], now=self.now)

    def try_a_job(self):
        random = self.random
        job = new_job(
            self.seen.total() + 1,
            wire_name=random.choice(TYPES),
            queue=random.choice(QUEUES),
            limit_key=join_keys(random.sample(KEYS, random.randint(0, 2))),
            due_at=self.now,
            deadline=random.choice((*[None] * 8, self.now, self.soon())),
        )
        self.store.enqueue([job])
        keys = queue_and_limit_keys(job.queue, job.limit_key)
        finder = BlockerFinder(queues=[job.queue], keys=keys, clock=self.now)
        blockers = list(
            finder.find(deadline=job.deadline, wire_name=job.wire_name, queue=job.queue, keys=keys)
        )
        started = self.poll()
        assert [each.job_id for each in started] == ([] if blockers else [job.id]), blockers
        assert all(each.describe().endswith(".") for each in blockers)
        self.seen[blockers[0].kind if len(blockers) == 1 else bool(blockers)] += 1
        self.running += started
        # The next job must be the only one that waits, and no slot must be kept for this one.
        models.Job.objects.filter(pk=job.id, state="scheduled").delete()
        models.queue.Reservation.objects.all().delete()

    def poll(self):
        jobs = []
        for _ in range(20):
            result = self.store.claim(claim_request(*QUEUES, lease_duration=DAY), now=self.now)
            jobs += result.jobs
            if result.exhausted:
                return jobs
        pytest.fail("the pump spins")


def test_due_job_has_no_blocker_exactly_when_a_claim_starts_it(seed):
    shop = Shop(Random(seed if IS_SCALED else 1))  # noqa: S311 - no secret
    weights = {
        shop.pause_queue: 1,
        shop.pause_type: 1,
        shop.close_queue: 2,
        shop.set_limit: 3,
        shop.finish_jobs: 2,
        shop.hold_key: 2,
        shop.try_a_job: 20,
    }
    for step in shop.random.choices(list(weights), weights.values(), k=200 * SCALE):
        shop.now += shop.random.choice((0, 0, 0, 1)) * MINUTE
        step()
    assert {*BlockerKind, False} <= shop.seen.keys(), "each kind was once the only blocker"
