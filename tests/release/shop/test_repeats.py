"""The shop's jobs pass the harness with both of its checks switched on."""

from django.core.management import call_command

import backwave_django as backwave
from backwave_django.testing import Harness
from testproject.shop import jobs
from testproject.shop.models import Order, Payment


def test_each_effect_of_an_order_happens_once(db, mailoutbox):
    with Harness(run_twice=True, strict=True, raises=False, schedules=False) as harness:
        call_command("import_orders", orders=1)
        order = Order.objects.get()
        approval = jobs.approve_and_ship.enqueue(order.pk)
        jobs.write_report.enqueue(order.customer_id, 1)
        harness.advance(minutes=1)
        approval.send("approval", "approved")
        assert approval.wait(60, raises=True).output == order.lines.count()
    assert not backwave.find_jobs(state="dead_lettered")
    assert Payment.objects.count() == 1
    subjects = [mail.subject for mail in mailoutbox]
    assert len(subjects) == len(set(subjects)) >= 2
