"""Taking in orders: the rows and the jobs of an order commit together, or not at all."""

from typing import Any
from zlib import crc32

from django.db import transaction

from testproject.shop.jobs import approve_and_ship, charge, index_lines, send_receipt
from testproject.shop.models import Customer, Order, OrderLine, Product
from testproject.shop.order_file import Line
from testproject.shop.tasks import write_invoice

#: A larger order waits for an approval. The demo's orders are all smaller.
APPROVAL_ABOVE = 3_000
#: The file of orders has no time zones, so each new customer gets one of these.
ZONES = ("", "Europe/Lisbon", "America/New_York", "America/Los_Angeles", "Asia/Tokyo")


def take_in(lines: list[Line]) -> Order | None:
    """Store one order and enqueue its jobs. ``None`` when it was taken in before."""
    head = lines[0]
    with transaction.atomic():
        zone = ZONES[crc32(head.email.encode()) % len(ZONES)]
        customer, _ = Customer.objects.get_or_create(
            email=head.email, defaults={"name": head.customer, "timezone": zone}
        )
        order, is_new = Order.objects.get_or_create(
            number=head.order, defaults={"customer": customer, "placed_at": head.placed_at}
        )
        if not is_new:
            return None
        OrderLine.objects.bulk_create(
            OrderLine(
                order=order,
                product=_product(line),
                quantity=line.quantity,
                unit_price=line.unit_price,
            )
            for line in lines
        )
        for job in jobs_for(lines):
            job.enqueue(order.pk)
        index_lines.enqueue_many(([pk],) for pk in order.lines.values_list("pk", flat=True))
    return order


def jobs_for(lines: list[Line]) -> list[Any]:
    """Return the job types that an order sets off, besides the job for each of its lines."""
    is_large = sum(line.quantity * line.unit_price for line in lines) > APPROVAL_ABOVE
    return [charge, write_invoice, send_receipt, *([approve_and_ship] if is_large else [])]


def _product(line: Line) -> Product:
    known = {"name": line.product, "unit_price": line.unit_price}
    product, _ = Product.objects.get_or_create(sku=line.sku, defaults=known)
    return product
