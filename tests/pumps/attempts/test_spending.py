"""``ctx.spend`` in the harness and in a real pump."""

import threading
from decimal import Decimal
from fractions import Fraction

import pytest
from django.db import connection
from django.urls import reverse

import backwave_django as backwave
from backwave_django import monitor
from backwave_django.monitor.limits import read_limit_views
from backwave_django.testing import Harness
from tests.support.pumps.running import RunningNode
from tests.support.pumps.spending import wait_for_idle_writer  # noqa: F401 - a fixture
from tests.support.waiting import PATIENCE_SECONDS, until

TOKENS = backwave.Limit("tokens:*", rate="24/day", by="customer", strict=False)


@pytest.fixture
def harness(db):
    with Harness(raises=False) as opened:
        yield opened


def declare(*, limit=TOKENS, spends_from=None, then=lambda: None, **options):
    @backwave.job("spending.ask", limit=limit, retry=backwave.Retry(1), **options)
    def ask(customer, amount, ctx=backwave.context()):
        ctx.spend(spends_from or limit, amount)
        then()

    return ask


def debt():
    return read_limit_views(["tokens:a"], clock=monitor.database_clock())["tokens:a"].debt


def error_of(handle):
    return handle.wait(1).history().attempts[0].failure.message


def test_debt_stops_only_its_own_key_and_is_explained(harness, admin_client):
    ask = declare()
    ask.enqueue("a", 30).wait(1)
    waiting, *others = ask.enqueue_many([("a", 0), ("b", 0), (None, 99)])
    assert {each.wait(1).state for each in others} == {"succeeded"}
    assert "a debt of 7 tokens" in waiting.explain()[0].text
    page = admin_client.get(reverse("admin:backwave_limit_changelist")).content.decode()
    assert "a debt of 7 tokens" in page
    assert "tokens:b" not in page
    assert (harness.advance(minutes=479), harness.advance(minutes=2)) == (0, 1)


def test_new_rate_repays_the_debt_at_its_own_pace(harness):
    ask = declare()
    ask.enqueue("a", 123).wait(1)
    ask.enqueue("a", 0)
    backwave.operations.set_limit("tokens:a", rate="1/second", actor="maria")
    assert (harness.advance(seconds=99), harness.advance(seconds=3)) == (0, 1)


def test_atomic_job_spends_despite_its_rollback_except_on_sqlite(harness):
    error = error_of(declare(atomic=True, then=lambda: 1 / 0).enqueue("a", 30))
    expected = (True, 0) if connection.vendor == "sqlite" else (False, 7)
    assert ("SQLite allows only one writer" in error, debt()) == expected


@pytest.mark.parametrize(
    ("options", "amount", "message"),
    [
        *(({}, amount, "must be a finite number, 0 or more") for amount in (-1, "9", None, True)),
        ({}, 10**15, "days to repay"),
        ({"spends_from": "other"}, 1, "must be the key of a limit of spending.ask ('tokens:*')"),
        ({"limit": backwave.Limit("tokens", 1)}, 1, "give it a rate="),
        ({"limit": backwave.Limit("tokens", rate="9/s", strict=True)}, 1, "has a strict rate"),
    ],
)
def test_mistake_is_refused(harness, options, amount, message):
    assert message in error_of(declare(**options).enqueue("a", amount))


@pytest.mark.parametrize("amount", [30.0, 29.01, Decimal("29.5"), Fraction(59, 2)])
def test_fraction_is_rounded_up(harness, amount):
    @backwave.job("spending.fraction", limit=TOKENS, retry=backwave.Retry(1))
    def ask(customer, ctx=backwave.context()):
        ctx.spend(TOKENS, amount)

    assert (ask.enqueue("a").wait(1).state, debt()) == ("succeeded", 7)


@pytest.mark.parametrize(
    "amount", [-0.5, float("nan"), float("inf"), Decimal("sNaN"), Decimal("1e999999"), 1j]
)
def test_number_that_counts_nothing_is_refused(amount):
    with pytest.raises(backwave.InvalidOption, match="0 or more"):
        declare()("a", amount)


@pytest.mark.parametrize("declared", ["100,000/minute", None])
@pytest.mark.parametrize("rate", ["100000/minute strict", "1/hour", "1/366 days"])
def test_operators_rate_counts_the_tokens_and_refuses_no_call(harness, declared, rate):
    ask = declare(limit=backwave.Limit("tokens", 9, rate=declared, strict=False))
    backwave.operations.set_limit("tokens", rate=rate, actor="maria")
    assert ask.enqueue("a", 10**7).wait(1).state == "succeeded"
    ask.enqueue("a", 0)
    assert (harness.advance(seconds=59), harness.advance(hours=2)) == (0, "strict" in rate)


def test_async_job_must_await_its_spending(harness):
    @backwave.job("spending.async", limit=TOKENS, retry=backwave.Retry(1))
    async def ask(customer, ctx=backwave.context()):
        await ctx.aspend(TOKENS, 30)
        ctx.spend(TOKENS, 30)

    assert "await ctx.aspend" in error_of(ask.enqueue("a"))
    assert debt() == 7


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(
    "atomic", [False, pytest.param(True, marks=pytest.mark.database("postgresql", "mysql"))]
)
def test_concurrent_spending_counts_at_once_and_outlasts_failure(atomic):
    gate = threading.Event()
    ask = declare(atomic=atomic, then=lambda: gate.wait(PATIENCE_SECONDS) / 0)
    handles = ask.enqueue_many([("a", 100)] * 4)
    with RunningNode():
        until(lambda: debt() == 4 * 101 - 24)
        gate.set()
        assert {each.wait(PATIENCE_SECONDS).state for each in handles} == {"dead_lettered"}
        blocked, free = ask.enqueue_many([("a", 0), ("b", 0)])
        free.wait(PATIENCE_SECONDS)
    assert (blocked.refresh().record.run, debt()) == (0, 380)
