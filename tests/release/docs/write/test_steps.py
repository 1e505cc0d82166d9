from unittest.mock import Mock

import pytest

import backwave_django as backwave
from testproject.shop.models import Product
from tests.release.docs.pages import Guide

GUIDE = Guide("write/steps.md")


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
