"""What an order sets off. Each body may run more than once and has its effect once."""

import asyncio
import csv
import io
import logging
import os
from datetime import timedelta
from importlib import import_module
from itertools import batched

from django.core.mail import EmailMessage
from django.template.loader import render_to_string
from django.utils import timezone

import backwave_django as backwave
from testproject.shop import carrier, search
from testproject.shop.gateway import CardDeclined, PaymentGateway
from testproject.shop.models import Customer, Order, OrderLine, Payment
from testproject.shop.replies import Complaint, Reply, Verdict

logger = logging.getLogger(__name__)

SOON = backwave.Retry(
    max_attempts=5, initial=timedelta(seconds=1), multiplier=2, maximum=timedelta(seconds=5)
)
TIME_TO_PAY = timedelta(days=3)
CARRIER = backwave.Limit("parcel-carrier", 8, rate="5/second", strict=True, margin=0.25)


def about_order(order_id: int) -> Order:
    """Say which order a job is about: the order's page of the admin shows the job."""
    return Order(pk=order_id)


def customer_of_order(order_id: int) -> Customer | None:
    """Say whose work a job is: closing that customer stops the job."""
    return Customer.objects.filter(orders=order_id).first()


@backwave.job(
    "shop.charge", queue="critical", retry=SOON, about=about_order, owner=customer_of_order
)
def charge(
    order_id: int,
    ctx: backwave.JobContext = backwave.context(),
    gateway: PaymentGateway = backwave.service(),
) -> dict[str, str]:
    """Charge the order's total; the order's number is the reference that makes it idempotent."""
    order = order_of(order_id)
    try:
        paid = gateway.charge(reference=order.number, amount=order.total, attempt=ctx.attempt)
    except CardDeclined as refusal:
        Order.objects.filter(pk=order_id, pay_by=None).update(pay_by=timezone.now() + TIME_TO_PAY)
        raise backwave.GiveUp(str(refusal)) from refusal
    Payment.objects.get_or_create(
        reference=order.number,
        defaults={
            "order": order,
            "transaction": paid.transaction,
            "amount": paid.amount,
            "charged_at": timezone.now(),
        },
    )
    return {"transaction": paid.transaction, "amount": str(paid.amount)}


@backwave.job(
    "shop.send_receipt",
    queue="mail",
    retry=SOON,
    about=about_order,
    owner=customer_of_order,
    schedulable=True,
)
def send_receipt(order_id: int) -> None:
    """Mail the receipt, unless an earlier attempt came as far as noting that it did."""
    order = order_of(order_id)
    if order.receipt_sent_at is not None:
        return
    EmailMessage(
        subject=f"Your order {order.number}",
        body=render_to_string("shop/receipt.txt", {"order": order}),
        to=[order.customer.email],
    ).send()
    Order.objects.filter(pk=order.pk).update(receipt_sent_at=timezone.now())


@backwave.job("shop.approve_and_ship", retry=SOON, about=about_order, owner=customer_of_order)
def approve_and_ship(order_id: int, ctx: backwave.JobContext = backwave.context()) -> int:
    """Wait for the approval of a large order, then ship its lines. Return how many were shipped."""
    order = order_of(order_id)
    question = EmailMessage(f"Approve order {order.number}?", to=["approvals@example.com"])
    ctx.remember("ask", question.send)
    try:
        verdict = ctx.wait_for("approval", timeout="3 days", choices=["approved", "refused"])
    except backwave.WaitTimeout:
        verdict = "refused"
    if verdict != "approved":
        return 0
    parts = ctx.gather("shipments", (ship.s(line.pk) for line in order.lines.all()))
    return sum(part.state == "succeeded" for part in parts)


def about_order_of_line(line_id: int) -> Order:
    """Say that a job is about the order that has this line."""
    return Order(pk=OrderLine.objects.get(pk=line_id).order_id)


def customer_of_line(line_id: int) -> Customer | None:
    """Say that a job is the work of the customer who has ordered this line."""
    return Customer.objects.filter(orders__lines=line_id).first()


@backwave.job(
    "shop.ship", retry=SOON, about=about_order_of_line, owner=customer_of_line, limit=CARRIER
)
def ship(line_id: int, ctx: backwave.JobContext = backwave.context()) -> str:
    """Hand a line to the carrier, and return its tracking number."""
    try:
        ctx.throttle(CARRIER)
        label = carrier.buy_label(f"line-{line_id}")
        ctx.throttle(CARRIER)
        tracking_number = carrier.book_pickup(label)
    except carrier.CarrierDown:
        raise backwave.Snooze("10 minutes", hold=CARRIER, outage=True) from None
    OrderLine.objects.filter(pk=line_id, shipped_at=None).update(shipped_at=timezone.now())
    return tracking_number


@backwave.job(
    "shop.index_lines",
    batch=backwave.Batch(200, wait=1),
    about=lambda line_ids: about_order_of_line(line_ids[0]),
    owner=backwave.NOBODY,
    schedulable=True,
)
def index_lines(line_ids: list[int], ctx: backwave.JobContext = backwave.context()) -> None:
    """Send the lines of many orders to the search service, in as few requests as it allows."""
    logger.info("indexing %d order lines", len(line_ids))
    for some in batched(line_ids, search.MAX_DOCUMENTS, strict=False):
        ctx.raise_if_cancelled()
        lines = OrderLine.objects.filter(pk__in=some).select_related("product")
        documents = {line.pk: (line.product.name, line.quantity) for line in lines}
        try:
            rejected = search.bulk_index(documents)
        except search.TooManyRequests as error:
            raise backwave.RetryAfter(error.retry_after) from error
        for line_id, reason in rejected.items():
            ctx.fail(line_id, backwave.GiveUp(reason))
        ctx.done(*(line_id for line_id in some if line_id not in rejected))


@backwave.job(
    "shop.track_parcel",
    timeout=20,
    retry=backwave.Retry(2),
    about=about_order,
    owner=customer_of_order,
)
async def track_parcel(order_id: int) -> None:
    """Ask a carrier that never answers, so that the admin has a stack to show."""
    logger.info("asking the carrier about order %d", order_id)
    await ask_carrier()


async def ask_carrier() -> None:
    response = asyncio.Event()
    await response.wait()


@backwave.job("shop.export_orders", queue="default", owner=backwave.NOBODY)
def export_orders(ctx: backwave.JobContext = backwave.context()) -> str:
    """Return all orders as CSV, and report how far that is.

    An output has at most 1 MiB, or about 35,000 orders. A larger shop would write a file instead.
    """
    file = io.StringIO()
    rows = csv.writer(file)
    rows.writerow(["number", "placed", "total"])
    # Without iterator(), all orders would be loaded before the first one is counted.
    orders = Order.objects.prefetch_related("lines")
    for order in ctx.track(orders.iterator(chunk_size=500), total=orders.count()):
        # A spreadsheet would run "=1+1" as a formula, and turn "007" into 7.
        number = order.number if order.number[:1].isalpha() else f"'{order.number}"
        rows.writerow([number, order.placed_at.date(), order.total])
    return file.getvalue()


@backwave.job(
    "shop.draft_reply",
    queue="default",
    owner=backwave.NOBODY,  # A visitor need not be a customer.
    limit=backwave.Limit("replies:*", 2, by="visitor_id", until="finished"),
)
def draft_reply(
    complaint: Complaint,
    visitor_id: int | None = None,  # noqa: ARG001 - for the limit
    ctx: backwave.JobContext = backwave.context(),
) -> Reply:
    """Draft a reply word by word, as a language model would, and wait for its review.

    A visitor has at most two replies waiting. A third is drafted once one of them is decided.
    """

    def write() -> str:
        text = f"Dear {complaint.customer}, we are sorry. A new {complaint.product} is on its way."
        words = text.split()
        for count in range(1, len(words) + 1):
            ctx.wait(0.2)
            ctx.progress(count, len(words), data=" ".join(words[:count]))
        return text

    text = ctx.remember("draft", write)
    try:
        return Reply(text, ctx.wait_for("review", timeout="1 hour", choices=Verdict))
    except backwave.WaitTimeout:
        return Reply(text, Verdict.DISCARDED)


@backwave.job(
    "shop.write_report",
    owner=lambda customer_id: Customer(pk=customer_id),
    limit=backwave.Limit("customer-reports:*", 2, by=lambda customer_id: customer_id),
)
def write_report(customer_id: int, day: int, ctx: backwave.JobContext = backwave.context()) -> str:
    """Pretend to write a customer's report of one day, which takes 3 s."""
    for _page in ctx.track(range(3), message="pages"):
        ctx.wait(1)
    return f"day {day} of {Customer.objects.get(pk=customer_id)}"


def order_of(order_id: int) -> Order:
    found = Order.objects.select_related("customer").prefetch_related("lines__product")
    return found.get(pk=order_id)


# These would walk in every test that opens a harness, so only ``demo --serve`` declares them.
if os.environ.get("SHOP_SCHEDULES"):
    import_module("testproject.shop.schedules")
