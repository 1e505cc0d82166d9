"""Many of a kind at once: enqueuers and operators against pumps, and leases that expire."""

import logging
from collections.abc import Callable
from datetime import timedelta
from functools import partial
from itertools import count
from uuid import UUID

import pytest

import backwave_django as backwave
from backwave_django.core.lifecycle.job import LINE_POLICIES, IfDuplicate, LeasedJob, NewJob
from backwave_django.core.lifecycle.outcomes import Outcome as Ended
from backwave_django.core.lifecycle.retention import Retention
from backwave_django.core.lifecycle.retries import Retry
from backwave_django.core.store_settings import StoreSettings
from backwave_django.jobs.ids import new_id
from backwave_django.models import Job, Lease, Outcome
from backwave_django.monitor import database_clock
from backwave_django.pumps.clock import SystemClock
from backwave_django.store import default_store
from tests.conformance.subjects import locked_row
from tests.release.torture.actors.loops import Random, random_stream
from tests.release.torture.races.concurrency import (
    open_own_store,
    retry_while_busy,
    run_concurrently,
)
from tests.support.builders import ACTOR, claim_request, failed, new_job, succeeded
from tests.support.factories import JobFactory
from tests.support.pumps.running import RunningNode
from tests.support.scale import SCALE
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True)

STORM_SECONDS = 5 * SCALE
LAPSED = 5000 * SCALE
BULK = 200
#: Those under which a live holder answers.
POLICIES = tuple(each for each in IfDuplicate if each not in LINE_POLICIES)
AT_ONCE = Retention(
    succeeded=timedelta(0),
    cancelled=timedelta(0),
    expired=timedelta(0),
    dead_lettered=timedelta(seconds=1),
    quarantined=timedelta(0),
)
_clock = SystemClock()


class Storm:
    """Who takes part: each method is one of them, and works until the time is over."""

    def __init__(self) -> None:
        self._ends_at = _clock.monotonic() + STORM_SECONDS
        self._numbers = count(1)
        self.counts = dict.fromkeys(("enqueued", "reported", "purged", "operated"), 0)

    def member(self, act: Callable[[Random], None]) -> Callable[[], None]:
        """One more who does ``act`` over and over, with a random stream of its own."""
        rng = random_stream(38, str(next(self._numbers)))

        def work() -> None:
            while _clock.monotonic() < self._ends_at:
                act(rng)

        return work

    def enqueue_one(self, rng: Random) -> None:
        default_store().enqueue([self._draw(rng)])
        self.counts["enqueued"] += 1

    def enqueue_many(self, rng: Random) -> None:
        jobs = [self._draw(rng) for _ in range(BULK)]
        default_store().enqueue(jobs)
        self.counts["enqueued"] += BULK

    def _draw(self, rng: Random) -> NewJob:
        keyed = rng.random() < 0.1
        policy = rng.choice(POLICIES) if keyed else IfDuplicate.ALLOW_AFTER_FAILURE
        key = f"{policy}-{rng.randrange(30)}" if keyed else None
        return new_job(0, due_at=None, unique_key=key, if_duplicate=policy, id=new_id())

    def pump(self) -> None:
        rng = random_stream(38, f"pump {next(self._numbers)}")
        request = claim_request(pump_id=new_id(), limit=20, retry=Retry(max_attempts=2))
        with open_own_store() as store:
            while _clock.monotonic() < self._ends_at:
                now = _clock.now()
                jobs = retry_while_busy(partial(store.claim, request, now=now)).jobs
                outcomes = [self._end(rng, job) for job in jobs]
                retry_while_busy(partial(store.report, outcomes, now=now))
                retry_while_busy(partial(store.settle, limit=100, now=now))
                self.counts["reported"] += len(jobs)

    @staticmethod
    def _end(rng: Random, job: LeasedJob) -> Ended:
        now = _clock.now()
        return failed(job, at=now) if rng.random() < 0.3 else succeeded(job, at=now)

    def purge(self) -> None:
        with open_own_store(StoreSettings(retention=AT_ONCE)) as store:
            while _clock.monotonic() < self._ends_at:
                purged = retry_while_busy(lambda: store.purge(limit=500, now=_clock.now()))
                self.counts["purged"] += purged.count

    def operate(self, rng: Random) -> None:
        ids: list[UUID] = list(Job.objects.order_by("-id").values_list("id", flat=True)[:2000])
        chosen = rng.sample(ids, min(len(ids), 100))
        store = default_store()
        act = rng.choice((store.requeue, store.cancel, store.run_now))
        act(chosen, actor=ACTOR, now=database_clock())
        self.counts["operated"] += len(chosen)


@pytest.mark.smoke
@pytest.mark.database("postgresql", "mysql")
def test_enqueuers_operators_pumps_and_purges_never_deadlock(
    caplog: pytest.LogCaptureFixture,
) -> None:
    storm = Storm()
    with caplog.at_level(logging.WARNING, logger="backwave"):
        raised = run_concurrently(
            *(storm.member(storm.enqueue_one) for _ in range(3)),
            *(storm.member(storm.enqueue_many) for _ in range(2)),
            *(storm.pump for _ in range(3)),
            *(storm.member(storm.operate) for _ in range(2)),
            storm.purge,
        )
    assert raised == []
    # What a pump's store can leave to the sweep, it does not raise.
    assert [record.getMessage() for record in caplog.records] == []
    assert all(storm.counts.values()), storm.counts


@pytest.mark.database("postgresql", "mysql")
def test_a_purge_does_not_wait_for_a_locked_job_with_the_key_of_a_success() -> None:
    now, keyed = database_clock(), {"unique_key": "order-7", "if_duplicate": "allow"}
    dead = JobFactory(state="dead_lettered", terminal_at=now - timedelta(minutes=2), **keyed)
    done = JobFactory(state="succeeded", terminal_at=now - timedelta(minutes=1), **keyed)
    JobFactory(state="succeeded", terminal_at=now - timedelta(minutes=1))
    with open_own_store(StoreSettings(retention=Retention(succeeded=timedelta(0)))) as store:
        with locked_row(Job, id=dead.pk):
            store.purge(limit=10, now=now)
            assert set(Job.objects.all()) == {dead, done}
        store.purge(limit=10, now=now)
    assert list(Job.objects.values_list("pk", "key_has_succeeded")) == [(dead.pk, True)]


RAN: list[int] = []


@backwave.job("torture.fresh")
def fresh(number: int) -> None:
    RAN.append(number)


@pytest.fixture
def _lapsed_leases() -> None:
    """Leases that have lapsed, of a pump that nobody knows; a fifth is lost for the tenth time.

    The others are lost for the fourth time, and wait; earlier ones would not.
    """
    RAN.clear()
    now, pump = database_clock(), new_id()
    later = Retry(max_attempts=5, initial=timedelta(hours=1))
    call = fresh.s(0).new_job()
    jobs = [
        Job(
            id=new_id(),
            wire_name=call.wire_name,
            queue="default",
            state="leased",
            payload=call.payload,
            run=2,
            lost=9 if number < LAPSED // 5 else 3,
            due_at=now,
            created_at=now,
        )
        for number in range(LAPSED)
    ]
    Job.objects.bulk_create(jobs, batch_size=500)
    Lease.objects.bulk_create(
        [
            Lease(
                id=new_id(),
                job=job,
                queue="default",
                pump_id=pump,
                run=2,
                acquired_at=now - timedelta(hours=1),
                expires_at=now - timedelta(minutes=1),
                retry=later.encode(),
            )
            for job in jobs
        ],
        batch_size=500,
    )


@pytest.mark.smoke
@pytest.mark.usefixtures("_lapsed_leases")
def test_leases_that_lapse_together_are_swept_while_new_jobs_run() -> None:
    with RunningNode(MAINTENANCE_INTERVAL=0.2, HEARTBEAT_INTERVAL=0.3, LEASE_DURATION=20):
        number = 0
        left = LAPSED
        while left:
            number += 1
            fresh.enqueue(number)
            until(partial(RAN.__contains__, number), what=f"new job {number} runs")
            now_left = Lease.objects.filter(expires_at__lt=database_clock()).count()
            assert now_left <= left
            left = now_left
        until(lambda: Job.objects.filter(state="succeeded").count() == number)
    assert Job.objects.filter(state="dead_lettered", cause="lapsed").count() == LAPSED // 5
    assert Job.objects.filter(state="scheduled", lost=4).count() == LAPSED - LAPSED // 5
    lapses = Outcome.objects.filter(kind="lapsed", run=2)
    assert lapses.count() == lapses.values("job").distinct().count() == LAPSED
    assert number > 1
