from types import SimpleNamespace
from unittest.mock import Mock

import pytest

import backwave_django as backwave
from testproject.shop.models import Product
from tests.system.docs.pages import Guide, assert_shows

GUIDE = Guide("write/long-jobs.md")


@pytest.fixture
def jobs(project):
    def page(token):
        number = 1 if token == "first" else int(token)  # noqa: S105 - not a secret
        following = str(number + 1) if number < 3 else None
        return SimpleNamespace(next_page=following, products=[Product(sku=number, unit_price=1)])

    project.module("catalog", supplier=Mock(**{"products.side_effect": page}))
    project.run(GUIDE.block("def import_products"))
    project.run(GUIDE.block("def add_products"))
    return project.run(GUIDE.block("def fetch_products"))


def test_interrupted_import_writes_each_row_once(jobs, harness, settings, tmp_path, caplog):
    settings.MEDIA_ROOT = tmp_path
    rows = "".join(f"S{number},Thé,4.50\r\n" for number in range(600))
    (tmp_path / "products.csv").write_bytes(f"sku,name,unit_price\r\n{rows}".encode("utf-8-sig"))
    harness.stop_next(jobs.import_products)
    job = jobs.import_products.enqueue("products.csv").wait(1)
    assert (job.state, job.record.run, job.record.spent) == ("succeeded", 2, 0)
    assert Product.objects.filter(name="Thé").count() == 600
    assert_shows(GUIDE.block("import_products", "text"), caplog.text)


def test_only_the_bad_chunk_is_skipped(jobs, harness):
    products = [{"sku": str(number), "unit_price": 1} for number in range(210)]
    products[150]["sku"] = "0"
    assert jobs.add_products.enqueue(products).wait(1).state == "succeeded"
    assert Product.objects.count() == 110


def test_each_page_is_fetched_once(jobs, harness):
    harness.stop_next(jobs.fetch_products, after=2)
    assert jobs.fetch_products.enqueue().wait(1).record.run == 2
    assert (jobs.supplier.products.call_count, Product.objects.count()) == (3, 3)


def test_new_code_gets_the_converted_position(project, jobs, harness):
    harness.raises = False
    first = jobs.supplier.products("first")
    jobs.supplier.products.side_effect = [first, ConnectionError]
    job = jobs.fetch_products.enqueue()
    harness.run_until_idle()

    def fetch_products(ctx=backwave.context()):
        return ctx.position

    fetch_products.__module__, fetch_products.__qualname__ = "catalog.jobs", "fetch_products"
    project.run(GUIDE.block("upcast_position"), fetch_products=backwave.job(fetch_products))
    assert job.wait(60).output == {"page": "2"}


def test_retry_sends_the_mail_without_charging_again(project, harness):
    harness.raises = False
    project.module("orders", bank=Mock(**{"charge.return_value": "R-1"}))
    jobs = project.run(GUIDE.block("def pay"))
    jobs.send_mail = Mock(side_effect=[ConnectionError, 1])
    jobs.pay.enqueue(42, "ada@example.com").wait(60)
    assert [each.args[0] for each in jobs.send_mail.mock_calls] == ["Receipt R-1"] * 2
    jobs.bank.charge.assert_called_once_with(42, idempotency_key="order-42")


@pytest.mark.parametrize("state", ["succeeded", "dead_lettered", "cancelled"])
def test_cleanup_runs_once_after_any_end(project, harness, state):
    harness.raises = False
    ends = {"dead_lettered": backwave.GiveUp("no parts"), "cancelled": backwave.Snooze(60)}
    stock = Mock(**{"reserve.return_value": 1, "assemble.side_effect": [ends.get(state, 1)]})
    project.module("orders", bank=Mock(), stock=stock)
    project.run(GUIDE.block("def pay"))
    job = project.run(GUIDE.block("def assemble")).assemble.enqueue(42)
    stock.release.return_value = None
    harness.run_until_idle()
    job.cancel(actor="ada")
    harness.run_until_idle()
    assert (job.refresh().state, stock.release.call_count) == (state, 1)


def test_retry_issues_no_second_invoice(project, harness, mailoutbox):
    harness.raises = False
    project.module("orders", bank=Mock(**{"collect.side_effect": [ConnectionError, "paid"]}))
    invoices = Mock(create=lambda order_id: Product.objects.create(sku=order_id, unit_price=1))
    project.module("orders.models", Invoice=Mock(objects=invoices))
    project.run(GUIDE.block("def pay"))
    job = project.run(GUIDE.block("def bill")).bill.enqueue(42, "ada@example.com").wait(60)
    assert (job.state, Product.objects.count(), len(mailoutbox)) == ("succeeded", 1, 1)
