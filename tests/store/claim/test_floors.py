"""While reads are slow, a pump skips the dead rows, and still finds and counts everything."""

import random  # noqa: TID251 - seeded
from collections import Counter
from datetime import timedelta
from itertools import count
from uuid import UUID

import pytest
from django.db import connection

from backwave_django.core.claim.tuning import ClaimTuning
from backwave_django.core.housekeeping import Housekeeping
from backwave_django.core.limits.buckets import RateBucket
from backwave_django.core.limits.keys import LimitSpec, join_keys, queue_and_limit_keys
from backwave_django.core.limits.subqueues import Subqueue
from backwave_django.models import Job, Lease
from backwave_django.store import default_store
from backwave_django.store.claim.buckets import save_buckets
from backwave_django.store.claim.capacity import SELECT_LIMIT_USAGE, LimitUsage
from backwave_django.store.claim.floors import SurveyPace
from backwave_django.store.claim.lease_census import _Census
from backwave_django.store.claim.subqueues import LIST_SUBQUEUES, list_first_jobs
from backwave_django.store.sql.statements import Statement
from tests.support.builders import (
    ACTOR,
    DAY,
    MINUTE,
    SECOND,
    T0,
    claim_request,
    heartbeat_request,
    make_declared_limits,
    new_job,
    released,
    succeeded,
    uid,
)
from tests.support.store import production

pytestmark = [pytest.mark.slow, pytest.mark.database("postgresql")]

MS = timedelta(milliseconds=1)
#: Pumps wait up to this long for a complete survey, if a busy machine has made two of them slow.
LONGEST_PAUSE = 30 * SECOND
MANY_QUEUES = ("default", *(f"q{number}" for number in range(199)))
LIMITS = {"vendor": 3, "one": 1, "stopped": 0, "queue:q1": 2}
DECLARED = make_declared_limits({key: LimitSpec(number) for key, number in LIMITS.items()})
KINDS = {"plain": {}, "limited": {"limit_key": "wide"}, "shared": {"share": "tenant"}}
numbers = count(1)


class Pump:
    """A pump for which every survey counts as slow."""

    def __init__(self, store, queues=("default",), **tuning):
        self.store, self.queues, self.id = store, queues, uid(next(numbers))
        store.tuning = ClaimTuning(slow_survey=timedelta(0), slow_census=MINUTE, **tuning)

    def request(self, **options):
        defaults = {"pump_id": self.id, "declared": DECLARED, "may_overlook_for": SECOND}
        return claim_request(*self.queues, **defaults | options)

    def claim(self, now, **options):
        return self.store.claim(self.request(**options), now=now)

    def poll(self, now, **options):
        jobs = []
        for _ in range(200):
            result = self.claim(now, **options)
            jobs += result.jobs
            if result.exhausted:
                return jobs
        pytest.fail("the pump spins")

    def settle(self, now=T0):
        """Let the pump measure its surveys."""
        assert self.poll(now - MINUTE) == self.poll(now) == []
        return self


def enqueue(due_at, times=1, **options):
    jobs = [new_job(next(numbers), due_at=due_at, **options) for _ in range(times)]
    default_store().enqueue(jobs)
    return [job.id for job in jobs]


def ids(jobs):
    return [job.job_id for job in jobs]


@pytest.fixture
def snapshot(transactional_db):
    """Keep the dead rows of this test. Those of earlier tests go, or its reads would count them."""
    production.truncate()
    other = connection.copy()
    other.cursor().execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT pg_current_xact_id()")
    yield
    other.close()


def count_reads(store, action, counter="tuples_returned"):
    """Return how many index entries of jobs and leases an action reads, dead ones included."""
    statement = Statement(
        f"SELECT sum(pg_stat_get_xact_{counter}(indexrelid))::int FROM pg_index"  # noqa: S608 - constants
        " WHERE indrelid IN ('{job}'::regclass, '{lease}'::regclass)"
    )
    total, fetch = 0, store.executor.fetch

    def measure(*query):
        nonlocal total
        if not store.executor.in_transaction:
            with store.executor.transaction():
                return measure(*query)
        before, rows, after = fetch(statement, {}), fetch(*query), fetch(statement, {})
        total += after[0][0] - before[0][0]
        return rows

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(store.executor, "fetch", measure)
        action()
    return total


@pytest.mark.usefixtures("snapshot")
@pytest.mark.parametrize("blocked", [0, 1, 100])
@pytest.mark.parametrize("kind", KINDS)
def test_new_job_is_claimed_without_reading_the_dead_rows(store, kind, blocked):
    pump = Pump(store)
    enqueue(T0 - MINUTE, blocked, limit_key="stopped")
    enqueue(T0, 500, **KINDS[kind])
    store.report(list(map(succeeded, pump.poll(T0, limit=500))), now=T0)
    now = T0 + 2 * MINUTE
    pump.settle(now)
    store.get_state(_Census).taken_at = None  # It goes by the server's clock.

    def run_one(**options):
        expected = enqueue(now, **KINDS[kind])
        assert ids(pump.poll(now, **options)) == expected

    run_one()
    assert count_reads(store, run_one) < 100
    assert count_reads(store, lambda: run_one(may_overlook_for=timedelta(0))) >= 500


@pytest.mark.usefixtures("snapshot")
def test_purge_goes_on_without_reading_the_jobs_that_it_has_deleted(store):
    pump = Pump(store).settle()
    enqueue(T0, 500)
    jobs = pump.poll(T0, limit=500)
    for first in range(0, 500, 10):
        store.report(list(map(succeeded, jobs[first : first + 10])), now=T0 + first * MS)
    now = T0 + 400 * DAY
    assert [store.purge(limit=limit, now=now).count for limit in (450, 10)] == [450, 10]
    assert count_reads(store, lambda: store.purge(limit=10, now=now)) < 450
    assert store.purge(limit=500, now=now).count == 30


def test_job_in_one_of_many_queues_is_claimed_without_a_look_at_the_others(store):
    pump = Pump(store, MANY_QUEUES).settle()
    expected = enqueue(T0, queue="q77", priority=5)

    def claim():
        assert ids(pump.poll(T0, announced=(("q77", 5),))) == expected

    assert count_reads(store, claim, "numscans") < 50


@pytest.mark.parametrize("queues", [("default",), MANY_QUEUES[::-1]], ids=["one", "many"])
@pytest.mark.parametrize("kind", KINDS)
def test_slow_commit_starts_when_the_pump_was_told_to_claim_again(store, kind, queues):
    pump = Pump(store, queues).settle()
    expected = enqueue(T0 - MINUTE, priority=3, **KINDS[kind])
    early = pump.claim(T0)
    assert (early.jobs, early.may_have_overlooked) == ((), True)
    assert T0 + SECOND <= early.next_due <= T0 + LONGEST_PAUSE
    assert ids(pump.poll(early.next_due)) == expected


def test_notification_of_a_slow_commit_brings_the_complete_survey_forward(store):
    pump = Pump(store, survey_every=2 * MINUTE)
    pump.poll(T0, may_overlook_for=2 * MINUTE)
    expected = enqueue(T0 - MINUTE)
    assert pump.poll(T0 + MINUTE) == []
    assert ids(pump.claim(T0 + MINUTE, hinted=(("default", 0),)).jobs) == expected


def test_claim_that_may_overlook_nothing_finds_a_slow_commit(store):
    pump = Pump(store).settle()
    expected = enqueue(T0 - MINUTE, limit_key="one")
    result = pump.claim(T0, may_overlook_for=timedelta(0))
    assert (ids(result.jobs), result.may_have_overlooked) == (expected, False)


def test_clock_that_is_set_back_hides_no_job(store):
    pump = Pump(store).settle()
    expected = enqueue(T0 - 10 * MINUTE)
    assert ids(pump.poll(T0 - 10 * MINUTE)) == expected


def test_future_job_in_one_of_many_queues_starts_on_time(store):
    expected = enqueue(T0 + 300 * MS, queue="q9", priority=2)
    pump = Pump(store, MANY_QUEUES).settle()
    assert pump.claim(T0).next_due == T0 + 300 * MS
    assert ids(pump.poll(T0 + 300 * MS)) == expected


def test_pause_and_limit_of_a_queue_apply_between_complete_surveys(store):
    pump = Pump(store, MANY_QUEUES).settle()
    store.pause("q2", until=None, actor=ACTOR, now=T0)
    store.set_limit("queue:q3", number=1, actor=ACTOR, now=T0)
    levels = tuple((queue, 0) for queue in ("q1", "q2", "q3"))
    for queue, _priority in levels:
        enqueue(T0, 4, queue=queue)
    jobs = pump.poll(T0, hinted=levels, announced=levels)
    assert Counter(job.queue for job in jobs) == {"q1": 2, "q3": 1}


def test_list_of_subqueues_begins_at_the_lowest_floor_of_any_priority(store):
    enqueue(T0 - 5 * MINUTE, limit_key="stopped", priority=4)
    enqueue(T0 - 3 * MINUTE, limit_key="stopped")
    Pump(store, MANY_QUEUES).claim(T0, housekeeping=Housekeeping.NONE)
    found = list_first_jobs(store, LIST_SUBQUEUES, "default", limit=9, with_shelved=False)
    assert len(found) == 2


def take_census(pump):
    pump.store.get_state(_Census).taken_at = None
    statement, _parameters = SELECT_LIMIT_USAGE.bind(pump.store, {})
    assert statement is SELECT_LIMIT_USAGE.of_ranges


@pytest.mark.parametrize(
    "lease", ["old", "new", "uncommitted", "of 1.2", "with a high ID", "of another server"]
)
def test_limit_counts_every_lease_of_another_pump(open_store, lease):
    pump, other = Pump(open_store(), MANY_QUEUES).settle(), open_store()
    take_census(pump)
    enqueue(T0, 2, limit_key="one")
    with other.executor.transaction():
        request = claim_request(lease_duration=MS)
        subqueue = Subqueue("default", 0, "", "one")
        assert other.database.lease(other, request, {subqueue: 1}, limit=1, now=T0)
        enqueue(T0, queue="unserved")  # A newer transaction ends first.
        if lease == "uncommitted":
            take_census(pump)
    if lease == "old":
        take_census(pump)
    elif lease == "of 1.2":
        Lease.objects.update(id=UUID("00000001-5c1e-4f7a-9d3b-8e2a6c4f0b17"))
    elif lease == "with a high ID":
        Lease.objects.update(id=UUID("ffffffff-5c1e-4f7a-9d3b-8e2a6c4f0b17"))
    elif lease == "of another server":
        Lease.objects.update(id=uid(1))
        pump.store.drop()
    assert pump.poll(T0, announced=(("default", 0),)) == []
    Lease.objects.all().delete()
    assert len(pump.poll(T0)) == 1


def test_heartbeat_and_sweeps_see_all_leases(store):
    pump = Pump(store, MANY_QUEUES).settle()
    enqueue(T0, 3)
    kept, expired, orphaned = pump.poll(T0, announced=(("default", 0),))
    take_census(pump)
    assert store.expire_leases(limit=9, now=T0).count == 0
    Lease.objects.filter(pk=orphaned.lease_id).delete()
    beat = store.heartbeat(heartbeat_request(kept.lease_id, pump_id=pump.id), now=T0 + 50 * SECOND)
    assert beat.unlisted == (expired.lease_id,)
    counts = [store.expire_leases(limit=9, now=T0 + MINUTE + n * SECOND).count for n in range(12)]
    assert (counts[0], sum(counts)) == (1, 2)
    assert Job.objects.get(state="leased").pk == kept.job_id


def test_a_short_lived_pump_finds_a_job_without_a_lease_at_its_first_sweep(store):
    pump = Pump(store).settle()
    enqueue(T0)
    pump.poll(T0)
    Lease.objects.all().delete()
    assert store.expire_leases(limit=9, now=T0 + MINUTE).count == 1


@pytest.mark.usefixtures("snapshot")
@pytest.mark.parametrize(
    "seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 16))]
)
def test_random_arrivals_all_start_within_their_limits(open_store, seed):
    draw, now, running = random.Random(seed), T0, []  # noqa: S311 - a test
    tuning = {"small_page": 3, "page": 8, "lookahead": 2, "refresh_every": 1000 * MINUTE}
    pumps = [
        Pump(open_store(), MANY_QUEUES[:3], queues_always_surveyed=always, **tuning)
        for always in (1, 16)
    ]
    keys = [None, "vendor", "one", "stopped", "wide", join_keys(["one", "vendor"])]
    for _ in range(120):
        now += draw.choice([1, 1, 50, 400]) * MS
        enqueue(
            now + draw.choice([0, 0, 500, -400, -60_000]) * MS,
            draw.choice([0, 0, 1, 3]),
            queue=draw.choice(MANY_QUEUES[:3]),
            priority=draw.choice([0, 0, 4]),
            limit_key=draw.choice(keys),
            share=draw.choice(["", "", "a"]),
        )
        pump = draw.choice(pumps)
        running += pump.claim(now, limit=draw.randint(1, 4)).jobs
        used = Counter(
            key for job in running for key in queue_and_limit_keys(job.queue, job.limit_key)
        )
        assert all(used[key] <= number for key, number in LIMITS.items())
        draw.shuffle(running)
        ended, running = running[:1], running[1:]
        pump.store.report([draw.choice([succeeded, released])(job) for job in ended], now=now)
    for _ in range(300):
        now += LONGEST_PAUSE
        pump.store.report(list(map(succeeded, running)), now=now)
        if not (running := pump.poll(now) or pump.poll(now + SECOND)):
            break
    assert not Job.objects.exclude(state="succeeded").exclude(limit_key="stopped").exists()


@pytest.mark.parametrize("priority", [-100, 3, 100])
@pytest.mark.parametrize("kind", ["limited", "shared"])
def test_priority_that_no_notification_has_named_keeps_its_place(store, kind, priority):
    pump = Pump(store).settle()
    for each in (0, 7, priority):
        enqueue(T0, priority=each, **KINDS[kind])
    jobs = pump.poll(T0, announced=(("default", 7),))
    assert [-job.priority for job in jobs] == sorted((0, 7, priority), reverse=True)


@pytest.mark.usefixtures("snapshot")
def test_rate_is_charged_without_reading_the_dead_versions_of_its_bucket(store):
    bucket = RateBucket(T0, "10/second", T0, "q" * 100, ())
    with store.executor.transaction():
        for _ in range(1_000):
            save_buckets(store, {"wide": bucket})

    def charge():
        save_buckets(store, {"wide": bucket._replace(queue="last")})
        usage = LimitUsage(store, ["wide"])
        capacities = usage.build_capacities(usage.resolve_limits(DECLARED.limits), now=T0)
        assert capacities["wide"].bucket.queue == "last"

    pages = Statement("SELECT pg_stat_get_xact_blocks_fetched('{bucket}'::regclass)")
    with store.executor.transaction():
        ((before,),) = store.executor.fetch(pages, {})
        for _ in range(10):
            charge()
        ((after,),) = store.executor.fetch(pages, {})
    assert after - before < 150


@pytest.mark.usefixtures("snapshot")
def test_limit_is_counted_without_reading_the_dead_leases_of_an_earlier_release(store):
    with connection.cursor() as cursor:
        cursor.execute(
            "INSERT INTO backwave_lease (id, job_id, pump_id, queue, run, acquired_at, expires_at,"
            " cancel_requested, retry) SELECT gen_random_uuid(), gen_random_uuid(), %s, '', 1,"
            " now(), now(), false, '' FROM generate_series(1, 10000); DELETE FROM backwave_lease",
            [uid(1)],
        )
    store.get_state(SurveyPace).cost = MS
    for _ in range(2):
        store.get_state(_Census).taken_at = None
        LimitUsage(store, ["one"])
    assert count_reads(store, lambda: LimitUsage(store, ["one"])) < 100


@pytest.mark.usefixtures("snapshot")
def test_session_without_a_census_reads_only_the_leases_of_its_key(store):
    pump = Pump(store).settle()
    enqueue(T0, 300)
    store.report(list(map(succeeded, pump.poll(T0, limit=300))), now=T0)
    take_census(pump)
    store.drop()
    assert count_reads(store, lambda: LimitUsage(store, ["one"])) < 100
