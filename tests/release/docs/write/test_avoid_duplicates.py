from datetime import UTC, datetime
from decimal import Decimal
from itertools import pairwise
from threading import Barrier
from unittest.mock import Mock, call

import pytest
from django.core.management import call_command
from django.db import connection, transaction

import backwave_django as backwave
from backwave_django.testing import Harness
from testproject.bench.models import Row
from tests.release.docs.pages import Guide
from tests.support.store.races import in_threads

GUIDE = Guide("write/avoid-duplicates.md")


@pytest.fixture
def accounts(project):
    project.module("accounts", ledger=Mock(), bank=Mock())
    project.run(GUIDE.block("def book"))
    return project.run(GUIDE.block("def transfer"))


@pytest.fixture
def catalog(project):
    project.module("catalog", search=Mock())
    project.run(GUIDE.block("def reindex"))
    return project.run(GUIDE.block("def raise_price"))


def test_second_enqueue_returns_the_first_job(project, harness, mailoutbox):
    project.run(GUIDE.block("def send_receipt"))
    project.type_in(GUIDE.block("second.created", "pycon"))
    harness.run_until_idle()
    assert len(mailoutbox) == 1


def test_success_blocks_the_key_unless_duplicates_are_allowed(project, harness):
    send_receipt = project.run(GUIDE.block("def send_receipt")).send_receipt
    assert send_receipt.enqueue(42, "ada@example.com").wait(1).state == "succeeded"
    assert not send_receipt.enqueue(42, "ada@example.com").created
    allowed = send_receipt.options(if_duplicate="allow")
    assert [allowed.enqueue(42, "ada@example.com").created for _ in range(2)] == [True, False]


def test_retry_holds_up_only_its_own_account(accounts, harness):
    harness.raises = False
    harness.fail_next(accounts.book)
    accounts.book.enqueue_many([(1, 10), (1, 11), (2, 20)])
    harness.advance(minutes=1)
    assert accounts.ledger.book.mock_calls == [
        call(account, entry, idempotency_key=f"entry-{entry}")
        for account, entry in [(2, 20), (1, 10), (1, 11)]
    ]


def test_burst_is_one_job_that_waits_a_minute_at_most(catalog, harness):
    for _ in range(15):
        catalog.search.update.assert_not_called()
        catalog.reindex.enqueue(7)
        harness.advance(seconds=4)
    catalog.search.update.assert_called_once_with(7)


@pytest.mark.database("postgresql", "mysql")
@pytest.mark.django_db(transaction=True)
def test_requests_that_share_a_key_neither_take_turns_nor_deadlock(project, catalog):
    save_review = project.run(GUIDE.block("def save_review")).save_review
    shared, all_have_saved = Row.objects.create(), Barrier(4, timeout=20)

    def request(_number):
        try:
            with transaction.atomic():
                save_review(Mock(save=Row().save, product_id=7))
                all_have_saved.wait()
                save_review(Mock(save=shared.save, product_id=7))
        finally:
            connection.close()

    in_threads(4, request)
    assert (Row.objects.count(), len(backwave.find_jobs(type=catalog.reindex))) == (5, 1)


def test_atomic_job_raises_the_price_once(catalog, harness, products):
    tea, _ = products
    job = catalog.raise_price.enqueue(tea.pk, Decimal("0.50"))
    harness.crash_pump()
    assert job.wait(120).state == "succeeded"
    tea.refresh_from_db()
    assert tea.unit_price == Decimal("1.50")


def test_transfer_is_not_started_again(accounts, harness):
    killed = accounts.transfer.enqueue(1)
    harness.crash_pump()
    assert (killed.wait(120).state, killed.cause) == ("dead_lettered", "interrupted")
    assert accounts.transfer.enqueue(2).wait(1).state == "succeeded"
    accounts.bank.transfer.assert_called_once_with(2)


@pytest.fixture
def stock(project):
    project.module("stock", supplier=Mock(**{"sync.return_value": None}))
    return project.run(GUIDE.block("def sync_stock"))


def test_clicks_during_a_sync_cause_one_more_sync_after_it(stock, harness):
    states = []

    def click_twice():
        stock.supplier.sync.side_effect = None
        states.extend(stock.sync_stock.enqueue().refresh().state for _click in range(2))

    stock.supplier.sync.side_effect = click_twice
    stock.sync_stock.enqueue()
    harness.advance(minutes=1)
    assert (stock.supplier.sync.call_count, states) == (2, ["awaiting"] * 2)


@pytest.mark.django_db(transaction=True)
def test_stock_is_synced_every_four_hours(stock):
    call_command("migrate", verbosity=0)
    with Harness(now=datetime(2025, 3, 1, 0, 30, tzinfo=UTC)) as harness:
        harness.advance(days=1)
    assert stock.supplier.sync.call_count == 6


def test_throttle_holds_after_a_retry(harness):
    starts = []
    limit = backwave.Limit("index:*", rate="1/5 seconds", strict=True, by="product_id")
    options = {"debounce": 5, "max_wait": 5, "limit": limit}

    @backwave.job("stock.throttled", unique=lambda product_id: f"index:{product_id}", **options)
    def throttled(product_id):
        starts.append(harness.now)
        if len(starts) == 1:
            raise backwave.RetryAfter(8)

    for _ in range(30):
        throttled.enqueue(7)
        harness.advance(seconds=1)
    gaps = [(later - first).total_seconds() for first, later in pairwise(starts)]
    assert len(gaps) >= 3
    assert min(gaps) >= 5
