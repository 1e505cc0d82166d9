"""Jobs that cannot start cost other jobs nothing, by each database's own count of what it reads."""

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count, product
from typing import NamedTuple

import pytest
from django.db import connection

from backwave_django import models
from backwave_django.core.limits.kept import add_slot_request
from backwave_django.core.limits.keys import DeclaredLimits, LimitSpec, LimitTable, join_keys
from backwave_django.core.limits.rates import Rate
from backwave_django.models.queue import Hold
from backwave_django.store import default_store
from backwave_django.store.sql.statements import Statement
from tests.support.builders import (
    ACTOR,
    DAY,
    HOUR,
    SECOND,
    T0,
    claim_request,
    new_job,
    succeeded,
    uid,
)
from tests.support.factories import JobFactory

pytestmark = pytest.mark.slow

DAILY = LimitSpec(rate=Rate.parse("1/day"))
DECLARED = DeclaredLimits(
    LimitTable(
        {
            "kept:*": LimitSpec(1),
            "vendor": LimitSpec(1),
            "quota": DAILY,
            "daily:*": DAILY,
            "customer:*": LimitSpec(2),
            "mail:*": LimitSpec(2),
        },
        kept=frozenset({"kept:*"}),
    )
)
#: The keys of a job under each kind of block. ``{}`` is its customer's number, or its own.
BLOCKS = {
    "full key": ("vendor", "customer:{}"),
    "shared quota": ("quota", "customer:{}"),
    "rate per key": ("daily:{}",),
    "hold": ("customer:{}",),
    "paused type": ("shipping:{}",),
    "sleeping keeper": ("kept:{}",),
}
SPREADS = {
    "one key": lambda _number: 0,
    "key per customer": lambda number: number // 4,
    "key per job": lambda number: number,
}
#: The keys sort before and after those of the blocked jobs.
OTHER_JOBS = {
    "plain": {},
    "keyed": {"limit_key": "mail:1"},
    "keyed, first": {"limit_key": "a"},
    "shared": {"share": "ada"},
}
SIZES = (200, 600)
#: Each kind of block, and each spread with one priority and with many.
BACKLOGS_IN_CI = {
    ("full key", "one key", 100),
    ("shared quota", "key per job", 100),
    ("rate per key", "key per job", 1),
    ("hold", "one key", 1),
    ("sleeping keeper", "key per job", 1),
    ("paused type", "key per customer", 100),
}


class Cost(NamedTuple):
    rows: int
    statements: int


class Pump:
    """Claims and reports as a pump does, in virtual time."""

    def __init__(self, store):
        self.store = store
        self.now = T0 + HOUR
        self.numbers = count(1)

    def poll(self, **options):
        """Run jobs until none can start, and return them."""
        started, outcomes = [], []
        for _ in range(200):
            request = claim_request(declared=DECLARED, lease_duration=DAY, **options)
            result = (
                self.store.report_and_claim(outcomes, request, now=self.now)[1]
                if outcomes
                else self.store.claim(request, now=self.now)
            )
            started += result.jobs
            outcomes, options = [succeeded(job, at=self.now) for job in result.jobs], {}
            if result.exhausted and not outcomes:
                return started
        pytest.fail("the pump spins")

    def cost_of_job(self, *, commit_takes=0 * SECOND, before=lambda: None, **options):
        """Return what it costs to run one new job, if the job before it was of the same kind."""
        for _ in range(2):
            self.now += SECOND / 20
            job = new_job(next(self.numbers), due_at=self.now - commit_takes, **options)
            default_store().enqueue([job])
            before()
            _remove_dead_rows()
            with _counting(self.store) as costs:
                started = self.poll(hinted=(("default", 0),))
            assert [each.job_id for each in started] == [job.id]
        return costs[0]

    def block(self, kind, spread, numbers, *, priorities=1):
        """Enqueue jobs that cannot start, and let the pump find that out."""
        keys = {
            number: [key.format(SPREADS[spread](number)) for key in BLOCKS[kind]]
            for number in numbers
        }
        self._close({each[-1] for each in keys.values()}, kind)
        default_store().enqueue(
            [
                new_job(
                    10**6 + number,
                    wire_name="shop.blocked",
                    limit_key=_stored_key(keys[number]),
                    priority=number % priorities - priorities // 2,
                    due_at=self.now - 30 * SECOND,
                )
                for number in numbers
            ]
        )
        for _ in range(2):
            self.now += 11 * SECOND
            assert self.poll() == []

    def _close(self, keys, kind):
        if kind == "full key" and not models.Lease.objects.exists():
            default_store().enqueue([new_job(next(self.numbers), limit_key="vendor")])
            request = claim_request(declared=DECLARED, lease_duration=DAY)
            assert len(self.store.claim(request, now=self.now).jobs) == 1
        elif kind == "paused type":
            self.store.pause_job_type("shop.blocked", until=None, actor=ACTOR, now=self.now)
        elif kind == "sleeping keeper":
            new_keys = keys - set(models.Job.objects.values_list("kept_key", flat=True))
            # An update would leave dead rows, which a vacuum cannot always remove.
            models.Job.objects.bulk_create(
                JobFactory.build(
                    id=uid(next(self.numbers)), limit_key=key, kept_key=key, due_at=T0 + 2 * DAY
                )
                for key in new_keys
            )
        elif kind == "hold":
            holds = [Hold(key=key, until=T0 + DAY, job_id=uid(1)) for key in keys]
            Hold.objects.bulk_create(holds, ignore_conflicts=True)
        else:
            used = {"quota"} if kind == "shared quota" else keys
            buckets = [models.Bucket(key=key, full_at=T0 + DAY) for key in used]
            models.Bucket.objects.bulk_create(buckets, ignore_conflicts=True)


def _stored_key(keys):
    stored = join_keys(keys)
    return add_slot_request(stored, keys[0]) if keys[0].startswith("kept:") else stored


def _remove_dead_rows():
    """Vacuum, because a scan counts dead rows while any database has an older transaction."""
    if connection.vendor == "postgresql":
        with connection.cursor() as cursor:
            names = connection.introspection.table_names(cursor)
            tables = ", ".join(name for name in names if name.startswith("backwave_"))
            cursor.execute(f"VACUUM (INDEX_CLEANUP ON) {tables}")


_COUNT_ON_POSTGRESQL = Statement(
    "SELECT sum(pg_stat_get_xact_tuples_returned(oid)) FROM pg_class"
    " WHERE starts_with(relname, 'backwave')"
)
_COUNT_ON_MYSQL = Statement("SHOW SESSION STATUS WHERE Variable_name RLIKE '^Handler_(read|icp_a)'")
#: SQLite counts only instructions, and needs about this many for a row.
_INSTRUCTIONS_PER_ROW = 10


@contextmanager
def _counting(store) -> Iterator[list[Cost]]:
    """Yield a list that gets the cost of the block."""
    executor, costs, statements, steps = store.executor, [], [], []
    fetch = executor.fetch

    def count_rows():
        if connection.vendor == "postgresql":
            return int(fetch(_COUNT_ON_POSTGRESQL, {})[0][0])
        if connection.vendor == "mysql":
            return sum(int(number) for _name, number in fetch(_COUNT_ON_MYSQL, {}))
        return len(steps)

    def counting_fetch(statement, parameters):
        statements.append(statement)
        return fetch(statement, parameters)

    if connection.vendor == "sqlite":
        executor._ensure_connection().set_progress_handler(
            lambda: steps.append(None), _INSTRUCTIONS_PER_ROW
        )
    # PostgreSQL resets its counters between transactions.
    with executor.transaction():
        before, executor.fetch = count_rows(), counting_fetch
        try:
            yield costs
        finally:
            executor.fetch = fetch
        costs.append(Cost(count_rows() - before, len(statements)))


@pytest.fixture
def pump(store):
    if connection.vendor == "postgresql":
        store.executor.execute(Statement("SET enable_seqscan = off"), {})
    return Pump(store)


def assert_flat(small, large):
    assert large.statements <= small.statements
    assert large.rows <= 1.2 * small.rows + 10


@pytest.mark.parametrize(
    ("kind", "spread", "priorities"),
    [
        case if case in BACKLOGS_IN_CI else pytest.param(*case, marks=pytest.mark.long)
        for case in product(BLOCKS, SPREADS, (1, 100))
    ],
)
def test_other_jobs_cost_the_same_beside_any_number_of_blocked_ones(pump, kind, spread, priorities):
    def costs():
        return [pump.cost_of_job(**options) for options in OTHER_JOBS.values()]

    alone = costs()
    pump.block(kind, spread, range(SIZES[0]), priorities=priorities)
    beside_few = costs()
    pump.block(kind, spread, range(*SIZES), priorities=priorities)
    beside_many = costs()
    for empty, small, large in zip(alone, beside_few, beside_many, strict=True):
        assert_flat(small, large)
        assert large.rows <= 3 * empty.rows, (alone, beside_many)


@pytest.mark.parametrize("seconds", [1, 29, 3_000])
def test_job_of_a_slow_transaction_starts_at_the_next_poll(pump, seconds):
    pump.block("shared quota", "key per job", range(SIZES[1]))
    usual = pump.cost_of_job(limit_key="mail:1")
    assert_flat(usual, pump.cost_of_job(limit_key="mail:1", commit_takes=seconds * SECOND))


def test_other_operator_actions_cost_the_claim_nothing(pump):
    def cancel_a_job():
        job = new_job(next(pump.numbers), queue="other")
        default_store().enqueue([job])
        default_store().cancel([job.id], actor=ACTOR, now=pump.now)

    pump.block("rate per key", "key per job", range(SIZES[1]))
    assert_flat(pump.cost_of_job(), pump.cost_of_job(before=cancel_a_job))


def test_changed_limit_costs_the_claim_only_its_own_key(pump):
    def change_a_limit():
        default_store().set_limit("daily:7", number=next(pump.numbers), actor=ACTOR, now=pump.now)

    pump.block("rate per key", "key per job", range(SIZES[0]))
    small = pump.cost_of_job(before=change_a_limit)
    pump.block("rate per key", "key per job", range(*SIZES))
    assert_flat(small, pump.cost_of_job(before=change_a_limit))


@pytest.mark.database("postgresql")
def test_claim_that_parks_jobs_reads_as_much_beside_any_number_of_them(store):
    pump, rows = Pump(store), []
    for name, size in (("shop.few", 4_000), ("shop.many", 12_000)):
        store.pause_job_type(name, until=None, actor=ACTOR, now=pump.now)
        jobs = [
            new_job(next(pump.numbers), wire_name=name, limit_key="shipping", priority=number % 2)
            for number in range(size)
        ]
        default_store().enqueue(jobs)
        with _counting(store) as costs:
            store.claim(claim_request(declared=DECLARED), now=pump.now)
        rows.append(costs[0].rows)
        assert pump.poll() == []
        _remove_dead_rows()
    assert rows[1] < 1.2 * rows[0]
