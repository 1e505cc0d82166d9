"""The scenes of ``demo --serve``. Each leaves something to look at, or to act on, in the admin."""

import threading
from dataclasses import replace
from decimal import Decimal

import backwave_django as backwave
from testproject.shop.generate_orders import CSV_PATH
from testproject.shop.jobs import (
    charge,
    export_orders,
    send_receipt,
    ship,
    track_parcel,
    write_report,
)
from testproject.shop.models import Customer, Order
from testproject.shop.order_file import read_orders
from testproject.shop.orders import take_in
from testproject.shop.outages import outage

ORDERS_IN_OUTAGE = 25
REPORTS_OF_LARGE_CUSTOMER = 1000
WAIT_SECONDS = 120


def await_approval() -> None:
    """Take in an order that is large enough to need an approval."""
    for lines in read_orders(CSV_PATH.with_name("large_order.csv")):
        take_in(lines)


def reject_line() -> None:
    """Take in an order with several lines, of which the search service rejects the second."""
    first, second, *others = max(read_orders(CSV_PATH)[:ORDERS_IN_OUTAGE], key=len)
    lines = [first, replace(second, quantity=1_440, unit_price=Decimal("0.50")), *others]
    take_in([replace(line, order="S-00001") for line in lines])


def fulfil_order() -> None:
    """Charge the newest order, ship its lines side by side, and send its receipt, as a workflow."""
    order = Order.objects.latest("pk")
    with backwave.workflow(f"fulfil {order.number}") as flow:
        paid = flow.add(charge.s(order.pk), name="charge")
        shipped = [
            flow.add(ship.s(line.pk), after=paid, name=f"ship line {number}")
            for number, line in enumerate(order.lines.all(), start=1)
        ]
        flow.add(send_receipt.s(order.pk), after=shipped, name="send receipt")


def schedule_export() -> None:
    """Export the orders each minute."""
    backwave.save_schedule("export", "* * * * *", job=export_orders.s(), no_overlap=True)


def reach_limit() -> None:
    """Enqueue more reports for one customer than their limit allows, then one for five others."""
    large, *others = Customer.objects.order_by("pk")[:6]
    calls = [(large.pk, day) for day in range(REPORTS_OF_LARGE_CUSTOMER)]
    write_report.enqueue_many([*calls, *((customer.pk, 0) for customer in others)])


def hang() -> None:
    """Start a job that hangs until its timeout."""
    track_parcel.enqueue(Order.objects.latest("pk").pk)


def lose_carrier() -> None:
    """Ship the oldest order while the carrier is down, which puts all shipping on hold.

    A pump must be running. The carrier is back when this returns, so the hold can be lifted.
    """
    lines = Order.objects.earliest("pk").lines.all()
    with outage("carrier"):
        first, *_ = ship.enqueue_many(lines.values_list("pk"))
        for _ in range(WAIT_SECONDS):
            if first.history().attempts:
                return
            threading.Event().wait(1)
    raise TimeoutError("no pump has tried to ship the order")


def suffer_outage() -> None:
    """Take in orders while the gateway is down, until their charges have used all attempts.

    The last order also gets a workflow, which fails at its charge. A pump must be running. The
    gateway is back when this returns, so a requeue succeeds.
    """
    with outage("gateway"):
        orders = [
            take_in([replace(line, order=f"L-{number:05}") for line in lines])
            for number, lines in enumerate(read_orders(CSV_PATH)[:ORDERS_IN_OUTAGE], start=1)
        ]
        fulfil_order()
        for order in filter(None, orders):
            for job in backwave.find_jobs(type=charge.wire_name, about=f"shop.order:{order.pk}"):
                job.wait(WAIT_SECONDS)
