"""An enqueue in one query has the results, rows and locks of the general path."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from functools import partial
from random import Random  # noqa: TID251 - it is seeded

import pytest
from django.db import connection, transaction
from django.test.utils import CaptureQueriesContext

import backwave_django as backwave
from backwave_django.core.errors import KeyOfOtherJobType, StoreError, StoreUnavailable
from backwave_django.core.lifecycle.job import Debounce, IfDuplicate
from backwave_django.models import Dependency, Job, Outcome, SettleQueue
from backwave_django.store import default_store
from backwave_django.store.enqueue.enqueue import enqueue_in_transaction
from backwave_django.store.enqueue.postgresql import try_enqueue_in_one_query
from backwave_django.store.sql.statements import Statement
from backwave_django.testing import Harness
from tests.conformance.subjects import server_side_binding
from tests.support import builders
from tests.support.builders import ACTOR, MINUTE, SECOND, T0, claim_request, new_job, uid
from tests.support.scale import SCALE
from tests.support.store.plans import nodes
from tests.support.waiting import until

pytestmark = [pytest.mark.database("postgresql"), pytest.mark.django_db(transaction=True)]

unique = partial(new_job, unique_key="key")
debounced = partial(unique, if_duplicate=IfDuplicate.WAIT, debounce=Debounce(MINUTE), due_at=None)
of_both_kinds = pytest.mark.parametrize("build", [unique, debounced], ids=["unique", "debounced"])
BLOCKING = [
    IfDuplicate(p) for p in ("allow", "allow_after_failure", "reject", "reject_after_failure")
]
ENDINGS = [
    builders.succeeded,
    builders.failed,
    builders.cancelled,
    builders.released,
    builders.undecodable,
]


def enqueue(job):
    return default_store().enqueue([job])[0]


def read_rows():
    return (
        list(Job.objects.order_by("pk").values()),
        set(Dependency.objects.values_list("parent", "child", "mode", "settled", "kind")),
        sorted(Outcome.objects.values_list("job", "kind")),
        sorted(SettleQueue.objects.values_list("parent_id")),
    )


def generate_job(random, number):
    choice = random.choice
    debounce = Debounce(choice([1.000001, 5, 90_000]) * SECOND, choice([None, 3 * SECOND, MINUTE]))
    policy = choice([*BLOCKING, *IfDuplicate, *[None] * 5])
    return new_job(
        number,
        unique_key=choice(["a", "a", "é'; --%s\\"]),
        if_duplicate=policy or IfDuplicate.WAIT,
        debounce=None if policy else debounce,
        wire_name=choice(["shop.pack"] * 4 + ["shop.ship"]),
        payload=f'{{"args":[{number}]}}',
        tags=choice(["{}", '{"a": "b"}']),
        priority=choice([-5, 0, 5]),
        due_at=choice([None, T0]),
        deadline=choice([None, T0 + 60 * MINUTE]),
        share=choice(["", "acme"]),
        own_timeout_seconds=choice([None, 1.5]),
        workflow=choice([None] * 5 + [uid(1)]),
    )


def result_or_refusal(enqueue):
    try:
        return enqueue()
    except KeyOfOtherJobType as error:
        return str(error)


def compare_paths(store, job):
    """Enqueue ``job``, and return whether one query was enough."""
    before = read_rows()
    with transaction.atomic():
        result, rows = result_or_refusal(lambda: try_enqueue_in_one_query(store, job)), read_rows()
        transaction.set_rollback(True)
    expected = result_or_refusal(lambda: enqueue_in_transaction(store, [job])[0])
    assert (result, rows) == ((expected, read_rows()) if result else (None, before)), job
    return result is not None


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2 * SCALE))
def test_generated_enqueues_give_the_same_results_and_rows_on_both_paths(seed):
    random, store, now, hits = Random(seed), default_store(), T0, 0  # noqa: S311 - test data
    store.fixed_clock = lambda: now
    for _history in range(12):
        with transaction.atomic():
            running = []
            for number in random.sample(range(1, 100), 8):
                now += random.choice([0, 1, 3]) * SECOND
                hits += compare_paths(store, generate_job(random, number))
                if random.random() < 0.6:
                    running += store.claim(claim_request(), now=now).jobs
                if random.random() < 0.4:
                    store.cancel(
                        [job.job_id for job in running] or [uid(number)], actor=ACTOR, now=now
                    )
                while running and random.random() < 0.5:
                    store.report([random.choice(ENDINGS)(running.pop(), at=now)], now=now)
            transaction.set_rollback(True)
    assert hits > 30


@contextmanager
def in_another_session(work):
    """Open a transaction, and yield a function that runs ``work`` until that waits for it."""

    def run():
        try:
            return work()
        finally:
            connection.close()

    blocked = Statement(
        "SELECT 1 FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY(pg_blocking_pids(pid))"
    )

    def start():
        future = pool.submit(run)
        until(lambda: default_store().executor.fetch(blocked, {}), what="it waits for a lock")
        return future

    with ThreadPoolExecutor() as pool, transaction.atomic():
        yield start


@pytest.mark.parametrize("block", [nullcontext, transaction.atomic])
@pytest.mark.parametrize(
    ("policy", "ending"),
    [
        ("allow_after_failure", builders.succeeded),
        ("reject", builders.cancelled),
        ("reject_after_failure", builders.failed),
    ],
)
def test_a_holder_that_ends_while_the_insert_waits_still_blocks_the_key(policy, ending, block):
    def enqueue_rival():
        with block():
            return enqueue(unique(2, if_duplicate=IfDuplicate(policy)))

    store = default_store()
    with in_another_session(enqueue_rival) as start:
        enqueue(unique(1))
        rival = start()
        store.report([ending(store.claim(claim_request(), now=T0).jobs[0])], now=T0)
    assert rival.result()[:2] == (uid(1), False)
    assert Job.objects.get().pk == uid(1)


def test_a_debounce_that_misses_leaves_no_lock(store):
    def miss_and_find_unlocked_jobs():
        with transaction.atomic():
            assert try_enqueue_in_one_query(default_store(), debounced(2)) is None
            return store.executor.fetch(
                Statement("SELECT id FROM {job} FOR UPDATE SKIP LOCKED"), {}
            )

    enqueue(unique(1))
    with in_another_session(miss_and_find_unlocked_jobs) as start:
        default_store().claim(claim_request(), now=T0)
        unlocked = start()
    assert unlocked.result() == [(uid(1),)]


def test_a_debounced_job_cannot_start_before_the_commit(store):
    later = enqueue(debounced(1)).created_at + 60 * MINUTE
    with transaction.atomic():
        enqueue(debounced(2, payload="{}"))
        assert not store.claim(claim_request(), now=later).jobs
    assert [job.payload for job in store.claim(claim_request(), now=later).jobs] == ["{}"]


@pytest.mark.parametrize("count", [1, 2], ids=["one query", "general path"])
def test_the_quiet_period_begins_after_the_wait_for_the_lock(count):
    enqueue(debounced(1))
    jobs = [debounced(2), debounced(3)][:count]
    with in_another_session(lambda: default_store().enqueue(jobs)) as start:
        Job.objects.select_for_update().get()
        start()
        unlocked_at = default_store().clock()
    assert Job.objects.get().due_at > unlocked_at + MINUTE


@of_both_kinds
def test_the_transaction_survives_a_lock_timeout_and_refused_values(store, build):
    with store.executor.transaction(), transaction.atomic(), connection.cursor() as cursor:
        store.enqueue([build(1)])
        enqueue(build(2, unique_key="earlier"))
        cursor.execute("SET LOCAL lock_timeout = 20")
        with pytest.raises(StoreUnavailable):
            enqueue(build(3))
        cursor.execute("SET LOCAL lock_timeout = 0")
        for refused in ({"payload": "\0"}, {"tags": "no JSON"}):
            with pytest.raises(StoreError):
                enqueue(build(3, unique_key="refused", **refused))
        enqueue(build(4, unique_key="later"))
    assert {job.pk.int for job in Job.objects.all()} == {1, 2, 4}


def test_an_enqueue_with_a_stored_id_never_deletes_that_job(store):
    enqueue(unique(1))
    store.cancel([uid(1)], actor=ACTOR, now=T0)
    enqueue(unique(2))
    before = read_rows()
    assert enqueue(unique(2, if_duplicate=IfDuplicate.REJECT)).id == uid(2)
    assert read_rows() == before


@of_both_kinds
def test_a_wrapper_may_add_statements_and_skip_their_results(build):
    def add_context(execute, sql, parameters, many, context):
        result = execute(f"SELECT set_config('a.b', 'c', true); {sql}", parameters, many, context)
        while context["cursor"].nextset():
            pass
        return result

    with connection.execute_wrapper(add_context), transaction.atomic():
        results = [try_enqueue_in_one_query(default_store(), build(number)) for number in (1, 2)]
    assert [result and result[:2] for result in results] == [(uid(1), True), (uid(1), False)]


@of_both_kinds
def test_transaction_stays_usable_if_its_first_query_is_never_sent(build):
    def block_inserts(execute, sql, *rest):
        if "INSERT" in sql:
            raise PermissionError
        return execute(sql, *rest)

    with transaction.atomic():
        with connection.execute_wrapper(block_inserts), pytest.raises(PermissionError):
            enqueue(build(1))
        enqueue(build(2))
    assert Job.objects.get().pk == uid(2)


@of_both_kinds
def test_server_side_binding_takes_the_general_path(build):
    with server_side_binding():
        assert [enqueue(build(number)).created for number in (1, 2)] == [True, False]


@pytest.mark.parametrize("count", [1, 2])
@pytest.mark.parametrize("unique_key", [None, "key"])
def test_server_side_binding_enqueues_the_jobs_of_a_batch(count, unique_key):
    fields = {"batch_key": "500:k", "batch_items": 1, "due_at": None}
    jobs = [
        new_job(n, unique_key=unique_key and f"{unique_key} {n}", **fields) for n in range(count)
    ]
    with server_side_binding():
        default_store().enqueue(jobs)
    assert [job.due_at - job.created_at for job in Job.objects.all()] == [SECOND / 2] * count


@of_both_kinds
def test_a_driver_without_client_cursors_takes_the_general_path(build, monkeypatch):
    monkeypatch.delattr(connection.Database, "ClientCursor")  # as in psycopg2
    assert [enqueue(build(number)).created for number in (1, 2)] == [True, False]


@of_both_kinds
def test_a_lost_connection_fails_only_one_enqueue(store, build):
    ((pid,),) = default_store().executor.fetch(Statement("SELECT pg_backend_pid()"), {})
    store.executor.fetch(Statement("SELECT pg_terminate_backend(%(pid)s, 10000)"), {"pid": pid})
    try:
        with pytest.raises(StoreUnavailable):
            enqueue(build(1))
        assert enqueue(build(2)).created
    finally:
        connection.close()


def test_the_harness_notices_that_a_broken_transaction_has_lost_an_enqueue():
    @backwave.job("tests.store.breaks")
    def breaks():
        breaks.options(unique="key", if_duplicate="allow_after_failure", delay=3600).enqueue()
        Job.objects.update(run=-1)

    with transaction.atomic(), Harness() as harness:
        harness.raises = False
        breaks.enqueue()
        with pytest.raises(transaction.TransactionManagementError, match="writes are lost"):
            harness.run_until_idle()


@pytest.mark.slow
def test_scripts_read_few_rows_of_a_large_table():
    default_store().enqueue([unique(n, unique_key=f"key {n}") for n in range(1, 4000)])
    ended = {"state": "succeeded", "cause": "succeeded", "terminal_at": T0, "unique_live": None}
    Job.objects.filter(pk__lt=uid(2000)).update(unique_key="key", **ended)
    with connection.cursor() as cursor:
        cursor.execute("ANALYZE backwave_job")
        for job in [debounced(5000), *(unique(5001, if_duplicate=policy) for policy in BLOCKING)]:
            with CaptureQueriesContext(connection) as queries:
                enqueue(job)
            _isolation, *statements = queries[0]["sql"].split(";\n")
            assert len(statements) == 2
            for sql in statements:
                cursor.execute(f"EXPLAIN (ANALYZE, FORMAT JSON) {sql}")
                for node in nodes(cursor.fetchone()[0][0]["Plan"]):
                    assert node["Actual Rows"] + node.get("Rows Removed by Filter", 0) < 5, node
