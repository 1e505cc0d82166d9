"""``ctx.throttle`` and ``margin`` in the harness and in a real pump."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import timedelta
from unittest import mock

import pytest
from asgiref.sync import sync_to_async
from django.db import connection, connections, transaction

import backwave_django as backwave
from backwave_django.core.limits.throttling import CallRequest, TokenRequest
from backwave_django.jobs.declare.registry import declared_limits
from backwave_django.models.queue import Hold
from backwave_django.monitor import database_clock
from backwave_django.monitor.limits import read_limit_views
from backwave_django.pumps.attempts import expense_writer
from backwave_django.pumps.attempts.throttling import AttemptThrottle
from backwave_django.testing import Harness
from tests.support.builders import uid
from tests.support.pumps.running import RunningNode
from tests.support.pumps.spending import wait_for_idle_writer  # noqa: F401 - a fixture
from tests.support.waiting import PATIENCE_SECONDS, until

CARRIER = backwave.Limit("carrier", 8, rate="5/second", strict=True, margin=0.25)
TOKENS = backwave.Limit("llm", 50, rate="100/second", strict=False)
SHOP = backwave.Limit("shop:*", 2, rate="1/minute", strict=True, by="shop")
ONCE = backwave.Retry(1)


@pytest.fixture
def harness(db):
    with Harness(raises=False) as opened:
        yield opened


def declare(function, limit=CARRIER, **options):
    name = f"throttling.{function.__name__.strip('<>')}"
    return backwave.job(name, limit=limit, retry=ONCE, **options)(function)


def declare_caller(kind, note_call, *, limit=CARRIER, amount=None, calls=2):
    """Declare a job type that makes some throttled calls."""

    def call_in_turn(ctx=backwave.context()):
        for _ in range(calls):
            ctx.throttle(limit, amount)
            note_call()

    def call_from_threads(ctx=backwave.context()):
        def call(_number):
            with closing(connections["default"]):
                ctx.throttle(limit, amount)
                note_call()

        with ThreadPoolExecutor(calls) as threads:
            list(threads.map(call, range(calls)))

    async def call_from_tasks(ctx=backwave.context()):
        async def call():
            await ctx.athrottle(limit, amount)
            note_call()

        await asyncio.gather(*(call() for _ in range(calls)))

    if kind == "atomic" and connection.vendor == "sqlite":
        pytest.skip("SQLite has one writer")
    function = {"threads": call_from_threads, "async": call_from_tasks}.get(kind, call_in_turn)
    return declare(function, limit, atomic=kind == "atomic")


def most_within(times, seconds):
    return max(sum(0 <= other - first < seconds for other in times) for first in times)


def hold(key, *, until):
    Hold.objects.get_or_create(key=key, defaults={"until": until, "job_id": uid(1)})


def error_of(handle):
    return handle.wait(1).history().attempts[0].failure.message


@pytest.mark.parametrize("kind", ["plain", "async", "atomic"])
def test_calls_and_the_starts_of_other_jobs_share_a_strict_rate(harness, kind):
    calls = []

    def call_once():
        calls.append(harness.now.timestamp())

    for job in [declare(call_once), declare_caller(kind, call_once)] * 10:
        job.enqueue()
    harness.advance(seconds=20)
    assert (len(calls), most_within(calls, 1.25)) == (30, 5)
    assert calls[-1] - calls[0] < 8


@pytest.mark.parametrize("seconds_before", [0, 10])
def test_first_call_replaces_the_start(harness, seconds_before):
    def sync(shop, ctx=backwave.context()):
        began_at = harness.now
        ctx.wait(seconds_before)
        waits = []
        for _ in range(2):
            ctx.throttle("shop:*")
            waits.append(int((harness.now - began_at).total_seconds()) - seconds_before)
        return waits

    job = declare(sync, SHOP)
    outputs = [job.enqueue(shop).wait(600).output for shop in (7, 8, None)]
    assert outputs == [[0, 61], [0, 61], [0, 0]]


def test_margin_makes_starts_count_longer(harness):
    declare(lambda: None).enqueue_many([()] * 15)
    started = [
        harness.run_until_idle(),
        harness.advance(seconds=1.27),
        harness.advance(seconds=0.02),
    ]
    assert started == [5, 0, 5]


@pytest.mark.parametrize("kind", ["plain", "async", "atomic"])
@pytest.mark.parametrize(("amount", "seconds"), [(1000, [9, 19]), (None, [0, 0]), (0, [0, 0])])
def test_job_waits_until_its_tokens_are_repaid(harness, kind, amount, seconds):
    began_at, waits = harness.now, []

    def note_call():
        waits.append((harness.now - began_at).seconds)

    declare_caller(kind, note_call, limit=TOKENS, amount=amount).enqueue().wait(60)
    assert waits == seconds


def test_operators_rate_applies_with_the_declared_margin(harness):
    calls = []
    job = declare_caller("plain", lambda: calls.append(harness.now.timestamp()), calls=6)
    backwave.operations.set_limit("carrier", rate="2/second", actor="maria")
    job.enqueue().wait(60)
    assert (len(calls), most_within(calls, 1.25)) == (6, 2)


def test_calls_count_although_the_job_rolls_back_except_on_sqlite(harness):
    def fail(shop, ctx=backwave.context()):
        with transaction.atomic():
            ctx.throttle(SHOP)
            ctx.throttle(SHOP)
            raise ConnectionError("lost")

    handle = declare(fail, SHOP).enqueue(7)
    if connection.vendor == "sqlite":
        assert "ctx.throttle() commits on its own" in error_of(handle)
        return
    assert error_of(handle) == "lost"
    failed_at = harness.now

    def measure_wait(shop):
        return (harness.now - failed_at).seconds

    assert declare(measure_wait, SHOP).enqueue(7).wait(99).output >= 60


@pytest.mark.parametrize("kind", ["plain", "async"])
@pytest.mark.parametrize(
    ("limit", "amount", "cure"),
    [
        (TOKENS, -1, "must be a finite number, 0 or more"),
        (TOKENS, 10**15, "check its unit"),
        (CARRIER, 1, "pass no amount"),
        (backwave.Limit("key", 8), None, "give it a rate="),
        (backwave.Limit("key", rate="9/s", strict=True), None, "give it a number"),
        (backwave.Limit("key", 8, rate="900/day", strict=False), None, "ctx.spend()"),
    ],
)
def test_mistake_is_refused_even_if_the_job_need_not_wait(harness, kind, limit, amount, cure):
    job = declare_caller(kind, lambda: None, limit=limit, amount=amount, calls=1)
    assert cure in error_of(job.enqueue())


@pytest.mark.parametrize("limit", [None, TOKENS])
def test_limit_must_be_the_jobs_own(harness, limit):
    job = declare(lambda ctx=backwave.context(): ctx.throttle(CARRIER), limit)
    assert "add the limit to the job type's limit=" in error_of(job.enqueue())


def test_async_job_is_told_to_await(harness):
    async def block(ctx=backwave.context()):
        ctx.throttle(CARRIER)

    assert "await ctx.athrottle" in error_of(declare(block).enqueue())


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"rate": "5/s", "strict": True, "margin": 1.01}, "margin"),
        ({"rate": "5/s", "strict": True, "margin": -0.1}, "margin"),
        ({"rate": "5/s", "strict": False, "margin": 0.5}, "only to a strict rate"),
        ({"margin": 0.5}, "only to a strict rate"),
    ],
)
def test_invalid_margin_is_refused(options, message):
    with pytest.raises(backwave.InvalidOption, match=message):
        backwave.Limit("key", 8, **options)


def test_job_types_must_agree_on_the_margin():
    declare_caller("plain", lambda: None)
    with pytest.raises(backwave.InvalidDeclaration, match=r"margin 0\.25 s"):
        declare(lambda: None, backwave.Limit("carrier", 8, rate="5/second", strict=True))


def test_direct_call_waits_only_inside_a_job(harness):
    began_at = harness.now
    inner = declare_caller("plain", lambda: None, calls=6)
    inner()
    assert harness.now == began_at

    def outer():
        inner()

    declare(outer).enqueue().wait(60)
    assert (harness.now - began_at).seconds == 1


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("limit", [CARRIER, TOKENS], ids=["strict", "average"])
def test_statements_and_commits_of_a_throttle_that_need_not_wait(limit):
    declare(lambda: None, limit)
    values = {"key": limit.key, "declared": declared_limits().limits}
    if limit.strict:
        request = CallRequest(lease_id=uid(1), **values)
    else:
        request = TokenRequest(amount=1, queue="default", **values)
    # MySQL needs a statement of its own to lock the key.
    expected = {"postgresql": 2, "sqlite": 2, "mysql": 3}[connection.vendor]
    with closing(expense_writer._open_store()) as store:
        store.clock()
        executor = store.executor
        for _ in ("without a bucket", "with one"):
            with (
                mock.patch.object(executor, "fetch", wraps=executor.fetch) as reads,
                mock.patch.object(executor, "execute_many", wraps=executor.execute_many) as writes,
                mock.patch.object(executor, "execute_raw", wraps=executor.execute_raw) as others,
            ):
                assert store.try_spend(lambda: [request])[request].is_counted
            assert reads.call_count + writes.call_count == expected
            assert [each.args[0] for each in others.mock_calls] == [executor.begin, "COMMIT"]


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
class TestInARealPump:
    @pytest.mark.parametrize("kind", ["plain", "threads", "async", "atomic"])
    def test_two_pumps_never_exceed_a_strict_rate(self, kind):
        calls = []
        job = declare_caller(kind, lambda: calls.append(time.perf_counter()), calls=3)
        handles = job.enqueue_many([()] * 4)
        with RunningNode(POOL_SIZE=2, PUMPS=1 if connection.vendor == "sqlite" else 2):
            assert {each.wait(PATIENCE_SECONDS).state for each in handles} == {"succeeded"}
        assert len(calls) == 12
        assert most_within(calls, 1) <= 5

    @pytest.mark.parametrize("kind", ["plain", "async"])
    def test_new_job_starts_beside_one_that_has_many_calls_to_make(self, kind):
        calls = []
        limit = backwave.Limit("carrier", 8, rate="1/second", strict=True)
        greedy = declare_caller(kind, lambda: calls.append(1), limit=limit, calls=200).enqueue()
        count_calls = declare(lambda: len(calls), limit)
        with RunningNode():
            until(lambda: calls)
            assert count_calls.enqueue().wait(PATIENCE_SECONDS).output < 10
            greedy.cancel(actor="maria")
            assert greedy.wait(PATIENCE_SECONDS).state == "cancelled"

    def test_new_job_starts_beside_loops_that_keep_an_average_rate_in_debt(self):
        calls = []
        loop = declare_caller("plain", lambda: calls.append(1), limit=TOKENS, amount=20, calls=999)
        loops = loop.enqueue_many([()] * 3)
        count_calls = declare(lambda: len(calls), TOKENS)
        with RunningNode():
            until(lambda: len(calls) > 6)
            assert count_calls.enqueue().wait(PATIENCE_SECONDS, raises=True).output < 100
            for handle in loops:
                handle.cancel(actor="maria")

    def test_job_makes_its_calls_beside_a_backlog_of_starts(self):
        limit = backwave.Limit("carrier", 8, rate="2/second", strict=True)
        started = []
        caller = declare_caller("plain", lambda: None, limit=limit, calls=3).enqueue()
        declare(lambda: started.append(1), limit).enqueue_many([()] * 200)
        with RunningNode(POOL_SIZE=8):
            assert caller.wait(PATIENCE_SECONDS).state == "succeeded"
            assert len(started) < 30

    @pytest.mark.parametrize("kind", ["plain", "async"])
    @pytest.mark.parametrize("end", ["cancel", "timeout", "shutdown"])
    def test_wait_ends_without_a_call_and_leaves_only_its_own_debt(self, kind, end):
        calls = []
        job = declare_caller(kind, lambda: calls.append(1), limit=TOKENS, amount=90_000, calls=3)
        handle = job.options(timeout=1 if end == "timeout" else 600).enqueue()
        with RunningNode(SHUTDOWN_TIMEOUT=10):
            until(debt)
            if end == "cancel":
                handle.cancel(actor="maria")
            if end != "shutdown":
                handle.wait(PATIENCE_SECONDS)
        states = {"cancel": "cancelled", "timeout": "dead_lettered", "shutdown": "scheduled"}
        assert (handle.refresh().state, calls) == (states[end], [])
        assert debt() <= 90_000


def debt():
    return read_limit_views(["llm"], clock=database_clock())["llm"].debt


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("order", ["requests tokens", "tokens requests", "tokens"])
def test_wait_for_tokens_does_not_bunch_the_calls_of_a_strict_rate(harness, order, is_async):
    requests = backwave.Limit("requests", 8, rate="1/second", strict=True)
    times = []

    def list_waits(tokens):
        waits = {"requests": (requests, None), "tokens": (TOKENS, tokens)}
        return [waits[name] for name in order.split()]

    def ask(tokens, ctx=backwave.context()):
        for limit, amount in list_waits(tokens):
            ctx.throttle(limit, amount)
        times.append(harness.now.timestamp())

    async def ask_on_loop(tokens, ctx=backwave.context()):
        for limit, amount in list_waits(tokens):
            await ctx.athrottle(limit, amount)
        times.append(harness.now.timestamp())

    job = declare(ask_on_loop if is_async else ask, [requests, TOKENS])
    job.enqueue_many([(tokens,) for tokens in (100, 190, 1, 1)])
    harness.advance(minutes=1)
    assert (len(times), most_within(times, 1)) == (4, 1)


def test_tasks_behind_one_that_waits_for_tokens_keep_to_a_strict_rate(harness):
    times = []

    async def ask_all(ctx=backwave.context()):
        async def ask(tokens):
            await ctx.athrottle(TOKENS, tokens)
            times.append(harness.now.timestamp())

        await asyncio.gather(ask(1_000), *(ask(0) for _ in range(9)))

    declare(ask_all, [CARRIER, TOKENS]).enqueue().wait(60, raises=True)
    assert (len(times), most_within(times, 1)) == (10, 5)


def test_slow_answers_about_tokens_do_not_bunch_the_calls_of_a_strict_rate(harness):
    times = []
    ask_store = AttemptThrottle._ask

    def call_often(ctx=backwave.context()):
        def answer_tokens_late(throttle, request):
            if isinstance(request, TokenRequest) and not times:
                ctx.wait(10)
            return ask_store(throttle, request)

        with mock.patch.object(AttemptThrottle, "_ask", answer_tokens_late):
            for _ in range(10):
                ctx.throttle(CARRIER)
                ctx.throttle(TOKENS)
                times.append(harness.now.timestamp())

    declare(call_often, [CARRIER, TOKENS]).enqueue().wait(60, raises=True)
    assert (len(times), most_within(times, 1)) == (10, 5)


@pytest.mark.parametrize(("limit", "amount"), [(CARRIER, None), (TOKENS, 10)])
def test_throttle_waits_out_a_hold_of_its_key(harness, limit, amount):
    times = []

    def call_while_another_job_is_refused():
        times.append(harness.now)
        hold(limit.key, until=harness.now + timedelta(seconds=60))

    declare_caller("sync", call_while_another_job_is_refused, limit=limit, amount=amount).enqueue()
    harness.run_until_idle()
    assert 60 <= (times[1] - times[0]).total_seconds() < 61


@pytest.mark.parametrize("kind", ["plain", "async"])
@pytest.mark.parametrize(("limit", "amount"), [(CARRIER, None), (TOKENS, 10)])
@pytest.mark.parametrize(
    ("held_seconds", "timeout", "waited_seconds"),
    [(120, 3600, 120), (121, 3600, 0), (600, 3600, 0), (29, 60, 29), (31, 60, 0)],
)
def test_throttle_goes_by_the_rate_alone_if_the_hold_is_long(
    harness, *, kind, limit, amount, held_seconds, timeout, waited_seconds
):
    times = []

    def call():
        times.append(harness.now)

    def refuse(ctx=backwave.context()):
        hold(limit.key, until=harness.now + timedelta(seconds=held_seconds))
        ctx.wait(0.001)
        call()

    def call_plainly(ctx=backwave.context()):
        refuse(ctx)
        ctx.throttle(limit, amount)
        call()

    async def call_from_a_task(ctx=backwave.context()):
        await sync_to_async(refuse)(ctx)
        await ctx.athrottle(limit, amount)
        call()

    function = call_plainly if kind == "plain" else call_from_a_task
    handle = declare(function, limit, timeout=timeout).enqueue()
    harness.run_until_idle()
    assert handle.refresh().state == "succeeded"
    assert round((times[1] - times[0]).total_seconds()) == waited_seconds


def test_time_that_the_job_has_used_shortens_the_hold_that_it_waits_for(harness):
    def work_and_call(ctx=backwave.context()):
        ctx.wait(50)
        began_at = harness.now
        hold("llm", until=began_at + timedelta(seconds=20))
        ctx.throttle(TOKENS)
        return (harness.now - began_at).total_seconds()

    assert declare(work_and_call, TOKENS, timeout=60).enqueue().wait(600).output == 0


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("kind", ["plain", "async"])
@pytest.mark.parametrize("shutdown_timeout", [10, 600])
def test_job_that_runs_at_most_once_stops_waiting_for_a_hold_at_a_shutdown(kind, shutdown_timeout):
    def hold_key():
        hold("llm", until=database_clock() + timedelta(seconds=110))

    def pay(ctx=backwave.context()):
        hold_key()
        ctx.throttle(TOKENS)

    async def pay_from_a_task(ctx=backwave.context()):
        await sync_to_async(hold_key)()
        await ctx.athrottle(TOKENS)

    job = backwave.job("throttling.pay", limit=TOKENS, at_most_once=True)
    handle = job(pay if kind == "plain" else pay_from_a_task).enqueue()
    with RunningNode(SHUTDOWN_TIMEOUT=shutdown_timeout):
        until(Hold.objects.exists)
        threading.Event().wait(0.3)
        assert handle.refresh().state == "leased"
    assert handle.refresh().state == "succeeded"
