"""Limited work is found by its keys, however many limits there are and whatever was planned."""

from collections.abc import Iterator
from typing import Any
from unittest.mock import patch

import pytest
from django.db import connection

from backwave_django import models
from backwave_django.core.claim.tuning import ClaimTuning
from backwave_django.core.limits.keys import LimitTable
from backwave_django.core.limits.spending import Expense
from backwave_django.store import PumpStore, default_store
from backwave_django.store.claim.capacity import SELECT_LIMIT_USAGE, SELECT_LIMIT_USAGE_WITH_KEEPERS
from backwave_django.store.claim.freed_slots import SELECT_ENDED_KEEPERS
from backwave_django.store.claim.pages import (
    SELECT_DUE_JOBS_PAGE,
    SELECT_NEWEST_PAGE,
    SELECT_SHELVES_PAGE,
    SELECT_UNSHELVED_PAGE,
)
from backwave_django.store.claim.partial_survey import SELECT_LANES
from backwave_django.store.claim.paused_types import SELECT_DUE_KEYED_PAGE, SELECT_SHELVED_PAGE
from backwave_django.store.claim.postgresql import LEASE_JOBS_PER_SUBQUEUE, LEASE_UNLIMITED_JOBS
from backwave_django.store.claim.shelves import SELECT_EARLY_IDS, SELECT_NEWEST_IDS
from backwave_django.store.claim.spending import _SELECT_RATES, read_rates
from backwave_django.store.claim.subqueues import (
    LIST_SHARES,
    LIST_SUBQUEUES,
    SELECT_CLAIMABLE_JOBS,
    SELECT_FIRST_JOBS_OF_KEY,
)
from backwave_django.store.claim.survey import SELECT_QUEUE_LEVELS
from backwave_django.store.sql.session import _TRY_LOCK_LIMIT_KEYS
from backwave_django.store.sql.statements import Statement
from tests.support.builders import ACTOR, DAY, MINUTE, T0, claim_request, new_job
from tests.support.store.kept_limits import ask, job_needing_slot
from tests.support.store.plans import indexes, kept_plan, sqlite_steps, unbounded
from tests.support.store.reads import Recorder, analyze_beside, visited

LIMITS = "backwave_limit"
MANY = 10_000


def pages(store: PumpStore, statement: Statement[Any], parameters: Any) -> int:
    """Return how many pages the statement looks at when it is carried out once more."""
    explain = Statement("EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) " + statement.text)
    ((found,),) = store.executor.fetch(explain, parameters)
    plan = found[0]["Plan"]
    return int(plan["Shared Hit Blocks"] + plan["Shared Read Blocks"])


def limit(keys: Iterator[str]) -> None:
    """Let operators have limited all of these, as a script would."""
    models.Limit.objects.bulk_create(
        models.Limit(key=key, limit=2, source="operator") for key in keys
    )


@pytest.mark.database("postgresql")
@pytest.mark.parametrize("pattern", [False, True])
def test_ten_thousand_limited_keys_cost_the_claim_of_another_nothing(
    store: PumpStore,
    pattern: bool,  # noqa: FBT001 - parametrized
) -> None:
    if pattern:
        store.set_limit("own*", number=1, actor=ACTOR, now=T0)
    reads = []
    for number, keys in ((1, range(10)), (2, range(10, MANY))):
        limit(f"key-{key}" for key in keys)
        with connection.cursor() as cursor:
            cursor.execute("VACUUM ANALYZE backwave_limit")
        key = f"own-{number}"
        limit(iter([key]))
        default_store().enqueue([new_job(number, limit_key=key)])
        with Recorder(store) as recorder:
            answer = store.claim(claim_request(), now=T0)
        assert [job.job_id.int for job in answer.jobs] == [number]
        models.Lease.objects.all().delete()
        reads.append([visited(store, *each) for each in recorder.kept])
        models.Job.objects.all().delete()
    few, many = reads
    # The same statements, and the same rows in each.
    assert few == many
    assert max(many) < 10


@pytest.mark.database("postgresql")
def test_throttle_reads_few_rows_beside_ten_thousand_keys(store: PumpStore) -> None:
    limit(f"key-{key}" for key in range(MANY))
    models.Bucket.objects.bulk_create(
        models.Bucket(key=f"key-{key}", full_at=T0) for key in range(MANY)
    )
    with connection.cursor() as cursor:
        cursor.execute("VACUUM ANALYZE backwave_limit, backwave_bucket")
    request = Expense(key="key-7", amount=1, queue="default", declared=LimitTable())
    with Recorder(store) as recorder:
        assert list(read_rates(store, [request]).buckets) == ["key-7"]
    (statement,) = recorder.kept
    assert visited(store, *statement) < 10


@pytest.mark.database("postgresql")
def test_limits_are_read_by_keys_though_planned_over_empty_tables(store: PumpStore) -> None:
    store.set_limit("queue:default", number=5, actor=ACTOR, now=T0)
    store.set_limit("a", number=5, actor=ACTOR, now=T0)
    with connection.cursor() as cursor:
        models.Limit.objects.all().delete()
        cursor.execute("VACUUM ANALYZE backwave_limit, backwave_queue, backwave_lease")
    store.set_limit("a", number=5, actor=ACTOR, now=T0)
    store.enqueue([new_job(1, limit_key="a")])
    assert len(store.claim(claim_request(), now=T0).jobs) == 1
    scans = [
        node for node in kept_plan(store, SELECT_LIMIT_USAGE.of_table) if "Relation Name" in node
    ]
    assert [node for node in scans if "Index Cond" in node]
    # Patterns have an index of their own, which holds nothing else.
    rest = {node["Index Name"] for node in scans if "Index Cond" not in node}
    assert rest <= {"backwave_limit_pattern"}


def _use_each_read_of_blocked_jobs(store: PumpStore) -> None:
    """Shelve and forget blocked jobs, and then change a limit and pause a type beside them."""
    store.tuning = ClaimTuning(small_page=4, page=8, lookahead=2, max_subqueues=4)
    store.set_limit("stopped:*", number=0, actor=ACTOR, now=T0)
    default_store().enqueue(
        [new_job(n, queue="q", limit_key=f"stopped:{n}") for n in range(100, 130)]
    )
    while not store.claim(claim_request("q"), now=T0).exhausted:
        continue
    store.set_limit("stopped:129", number=0, actor=ACTOR, now=T0)
    store.pause_job_type("other", until=None, actor=ACTOR, now=T0)
    for _ in range(2):
        store.claim(claim_request("q", "default", limit=100), now=T0 + DAY)


HISTORIES = {
    "empty": list,
    "plain jobs": lambda: [new_job(n) for n in range(10_000, 10_400)],
    "one key": lambda: [new_job(n, limit_key="k") for n in range(10_000, 10_400)],
    "many keys": lambda: [new_job(n, limit_key=f"k{n}") for n in range(10_000, 10_400)],
}


@pytest.mark.database("postgresql")
@pytest.mark.parametrize("history", HISTORIES)
@pytest.mark.parametrize("share_length", [1, 100], ids=["short shares", "long shares"])
def test_each_read_of_keyed_jobs_has_its_own_index_whatever_the_statistics_say(
    store: PumpStore, history: str, share_length: int
) -> None:
    analyze_beside(HISTORIES[history]())
    default_store().enqueue([new_job(1)])
    assert len(store.claim(claim_request(limit=1), now=T0).jobs) == 1
    default_store().enqueue([new_job(n, share=f"{n % 3}" * share_length) for n in range(2, 100)])
    assert len(store.claim(claim_request(), now=T0).jobs) == 10
    _use_each_read_of_blocked_jobs(store)
    store.tuning = ClaimTuning(slow_survey=0 * DAY)
    for _ in range(2):
        store.claim(claim_request(may_overlook_for=MINUTE), now=T0 + DAY)
    by_shelf = (
        *(SELECT_NEWEST_PAGE, SELECT_UNSHELVED_PAGE, SELECT_SHELVES_PAGE),
        *(SELECT_NEWEST_IDS, SELECT_EARLY_IDS, SELECT_DUE_KEYED_PAGE, SELECT_SHELVED_PAGE),
    )
    expected = {statement: {"claim_shelf"} for statement in by_shelf} | {
        SELECT_QUEUE_LEVELS: {"claim", "claim_shelf"},
        SELECT_LANES: {"claim", "claim_shelf"},
        SELECT_DUE_JOBS_PAGE: {"claim_due"},
        SELECT_FIRST_JOBS_OF_KEY: {"claim_keyed"},
        LIST_SUBQUEUES: {"claim_shares"},
        LIST_SHARES: {"claim_shares"},
        SELECT_CLAIMABLE_JOBS: {"claim", "claim_shares"},
        LEASE_UNLIMITED_JOBS: {"claim", "claim_due"},
        LEASE_JOBS_PER_SUBQUEUE: {"claim", "claim_shares"},
    }
    for statement, names in expected.items():
        plan = kept_plan(store, statement)
        # This is about the reads. The UPDATE of the picked jobs is the same as for plain ones.
        updated = {node["Alias"] for node in plan if node.get("Operation") == "Update"}
        found = [node for node in plan if node.get("Alias") not in updated]
        assert (indexes(found), unbounded(found)) == ({f"backwave_job_{n}" for n in names}, [])


@pytest.mark.database("postgresql")
@pytest.mark.parametrize("history", HISTORIES)
def test_keepers_are_read_in_their_own_index(store: PumpStore, history: str) -> None:
    analyze_beside(HISTORIES[history]())
    default_store().enqueue([job_needing_slot(1, priority=9)])
    assert ask(store).jobs
    for statement in (SELECT_LIMIT_USAGE_WITH_KEEPERS.of_table, SELECT_ENDED_KEEPERS):
        plan = kept_plan(store, statement)
        of_jobs = [node for node in plan if node.get("Relation Name") == "backwave_job"]
        assert (indexes(of_jobs), unbounded(of_jobs)) == ({"backwave_job_kept"}, [])


@pytest.mark.database("sqlite")
def test_sqlite_reads_limits_by_their_keys(store: PumpStore) -> None:
    steps = sqlite_steps(store, SELECT_LIMIT_USAGE.of_table) + sqlite_steps(store, _SELECT_RATES)
    scans = [step for step in steps if step.startswith(("SCAN c", "SCAN b", "SCAN l"))]
    assert [step for step in scans if "backwave_limit_pattern" not in step] == []


def test_claim_takes_the_same_number_of_statements_for_any_number_of_limited_keys(
    store: PumpStore,
) -> None:
    counts = []
    for number, keys in ((1, range(5)), (2, range(5, 500))):
        limit(f"key-{key}" for key in keys)
        default_store().enqueue([new_job(number, limit_key="key-1")])
        with Recorder(store) as recorder:
            assert len(store.claim(claim_request(), now=T0).jobs) == 1
        counts.append(len(recorder.kept))
    assert counts[0] == counts[1]


@pytest.mark.database("postgresql")
def test_unlimited_work_asks_for_no_limits(store: PumpStore) -> None:
    store.set_limit("tenant:*", number=1, actor=ACTOR, now=T0)
    # Queues whose limits were lifted have nothing left of them.
    for number in (1, None):
        store.set_limit("queue:default", number=number, actor=ACTOR, now=T0)
    default_store().enqueue([new_job(1), new_job(2, queue="mail")])
    with Recorder(store) as recorder:
        assert len(store.claim(claim_request("default", "mail"), now=T0).jobs) == 2
    asked = {statement for statement, _parameters in recorder.kept}
    assert asked.isdisjoint({SELECT_LIMIT_USAGE.of_table, _TRY_LOCK_LIMIT_KEYS})


def test_claim_that_finds_all_limits_full_locks_nothing_and_begins_no_transaction(
    store: PumpStore,
) -> None:
    store.set_limit("queue:default", number=1, actor=ACTOR, now=T0)
    default_store().enqueue([new_job(1), new_job(2)])
    assert len(store.claim(claim_request(), now=T0).jobs) == 1
    with Recorder(store) as recorder, patch.object(store.executor, "transaction", None):
        assert store.claim(claim_request(), now=T0).jobs == ()
    assert _TRY_LOCK_LIMIT_KEYS not in {statement for statement, _parameters in recorder.kept}


@pytest.mark.database("postgresql")
def test_claim_locks_no_more_keys_than_it_takes_jobs(store: PumpStore) -> None:
    """Each lock takes a place in a table that all sessions of the server share."""
    store.set_limit("tenant:*", number=1, actor=ACTOR, now=T0)
    default_store().enqueue([new_job(n, limit_key=f"tenant:{n:03}") for n in range(1, 201)])
    with Recorder(store) as recorder:
        assert len(store.claim(claim_request(limit=7), now=T0).jobs) == 7
    locked = [
        given["keys"] for statement, given in recorder.kept if statement is _TRY_LOCK_LIMIT_KEYS
    ]
    assert [len(keys) for keys in locked] == [7]


@pytest.mark.database("postgresql")
@pytest.mark.parametrize("kind", ["limit_key", "share"])
def test_a_backlog_of_one_key_or_share_is_stepped_over_in_one_step(
    store: PumpStore, kind: str
) -> None:
    store.set_limit("a-long-one", number=1, actor=ACTOR, now=T0)
    backlog = [new_job(number, **{kind: "a-long-one"}) for number in range(1, 20_001)]
    others = [new_job(20_000 + number, **{kind: f"name-{number:03}"}) for number in range(1, 101)]
    default_store().enqueue([*backlog, *others])
    with connection.cursor() as cursor:
        cursor.execute("VACUUM ANALYZE backwave_job")
    with Recorder(store) as recorder:
        store.claim(claim_request(), now=T0)
    looks = [each for each in recorder.kept if each[0] in {LIST_SUBQUEUES, SELECT_UNSHELVED_PAGE}]
    assert looks
    # Three or four pages for each of a hundred keys; the backlog alone has more than a hundred.
    assert max(pages(store, *look) for look in looks) < 1_500


@pytest.mark.database("sqlite")
@pytest.mark.parametrize("kind", ["limit_key", "share"])
def test_sqlite_steps_over_it_too(store: PumpStore, kind: str) -> None:
    backlog = [new_job(number, **{kind: "a"}) for number in range(1, 5_001)]
    default_store().enqueue([*backlog, new_job(5_001, **{kind: "b"})])
    parameters = {"queue": "default", "limit": 257}
    hundreds: list[None] = []
    sqlite = store.executor._ensure_connection()  # type: ignore[attr-defined]  # the only way to count
    sqlite.set_progress_handler(lambda: hundreds.append(None), 100)
    assert len(store.executor.fetch(LIST_SUBQUEUES, parameters)) == 2
    sqlite.set_progress_handler(None, 0)
    # A walk takes at least one instruction for each of the 5,000 jobs.
    assert len(hundreds) < 20


@pytest.mark.database("postgresql")
@pytest.mark.parametrize("history", ["empty", "plain jobs"])
def test_idle_claim_reads_the_same_beside_thousands_of_keys_that_are_due_later(
    store: PumpStore, history: str
) -> None:
    analyze_beside(HISTORIES[history]())
    costs = []
    for numbers in (range(1, 101), range(101, 3_001)):
        default_store().enqueue([new_job(n, limit_key=f"k{n}", due_at=T0 + DAY) for n in numbers])
        with Recorder(store) as recorder:
            answer = store.claim(claim_request(), now=T0 + MINUTE)
        assert (answer.jobs, answer.exhausted, answer.next_due) == ((), True, T0 + DAY)
        costs.append([visited(store, *each) for each in recorder.kept])
    assert costs[0] == costs[1]
