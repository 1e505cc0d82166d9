"""Mail that follows the shop's rows. Only ``demo --serve`` turns these schedules on."""

from datetime import timedelta

from django.core.mail import send_mail
from django.db.models import F
from django.utils import timezone

import backwave_django as backwave
from testproject.shop.jobs import SOON, TIME_TO_PAY, about_order, customer_of_order
from testproject.shop.models import Customer, Order


@backwave.schedule("0 9 * * MON", each=Customer.objects.all, timezone=F("timezone"), spread="5 min")
@backwave.job("shop.weekly_summary", queue="mail", retry=SOON, owner=lambda pk: Customer(pk=pk))
def weekly_summary(customer_id: int, ctx: backwave.JobContext = backwave.context()) -> None:
    """Tell a customer what they have ordered, on their own Monday morning."""
    customer = Customer.objects.get(pk=customer_id)
    until = ctx.scheduled_for or timezone.now()
    orders = customer.orders.filter(placed_at__gt=until - timedelta(days=7), placed_at__lte=until)
    send_mail("Your week", f"You have placed {orders.count()} order(s).", None, [customer.email])


@backwave.schedule(each=lambda: Order.objects.filter(payment=None), at="pay_by", before=TIME_TO_PAY)
@backwave.job(
    "shop.remind_of_payment", queue="mail", retry=SOON, about=about_order, owner=customer_of_order
)
def remind_of_payment(order_id: int, ctx: backwave.JobContext = backwave.context()) -> None:
    """Ask for another card, but not at night. A new date gets a new reminder."""
    order = Order.objects.select_related("customer").get(pk=order_id)
    ctx.only_during("08:00-20:00", timezone=order.customer.timezone)
    text = f"Your card was declined. Please pay by {order.pay_by:%Y-%m-%d}."
    send_mail(f"Order {order.number}", text, None, [order.customer.email])
