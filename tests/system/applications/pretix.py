"""pretix: a rush for the last tickets, with carts, orders, their mails and an export."""

# ruff: noqa: PLC0415 - Only the environment of the application has its modules.

from datetime import timedelta

from tests.system.applications.scripting import (
    IS_PREFORK,
    print_step,
    read_received_mails,
    run_command_in_background,
    run_system_check,
    until_all_jobs_have_ended,
)

PACKAGE = "pretix==2026.8.0"
MANAGE = "pretix"
ENVIRON = {
    "PRETIX_CONFIG_FILE": "/dev/null",
    "PRETIX_PRETIX_DATADIR": "{home}/data",
    "PRETIX_PRETIX_URL": "http://localhost",
    "PRETIX_DATABASE_BACKEND": "postgresql",
    "PRETIX_DATABASE_NAME": "pretix",
    "PRETIX_DATABASE_USER": "postgres",
    "PRETIX_DATABASE_HOST": "127.0.0.1",
    "PRETIX_DATABASE_PORT": "{postgres}",
    "PRETIX_REDIS_LOCATION": "{redis}",
    "PRETIX_MAIL_HOST": "127.0.0.1",
    "PRETIX_MAIL_PORT": "{smtp}",
    "PRETIX_CELERY_BROKER": "backwave://",
    "PRETIX_CELERY_BACKEND": "backwave://",
}
SETTINGS = """
from pretix.settings import *

METRICS_ENABLED = True
CELERY_WORKER_CONCURRENCY = 2
# The guide
QUEUES = {queue.name: 1 for queue in CELERY_TASK_QUEUES}
BACKWAVE = {"GROUPS": {"default": {"QUEUES": QUEUES}}}
# The filter of its log handlers only adds a request ID.
SILENCED_SYSTEM_CHECKS = [*globals().get("SILENCED_SYSTEM_CHECKS", ()), "backwave.E102"]
"""
TICKETS, BUYERS = 5, 12


def create_event():
    from django.utils.timezone import now
    from pretix.base.models import Organizer

    organizer = Organizer.objects.create(name="Club", slug="club")
    begins = now() + timedelta(days=30)
    event = organizer.events.create(name="Ball", slug="ball", date_from=begins, live=True)
    item = event.items.create(name="Ticket", default_price=0)
    event.quotas.create(name="Seats", size=TICKETS).items.add(item)
    return event, item


def sell_tickets(event, item):
    from pretix.base.models import CartPosition
    from pretix.base.services.cart import CartError, add_items_to_cart
    from pretix.base.services.orders import perform_order

    items = [{"item": item.pk, "variation": None, "count": 1, "price": None}]
    carts = [add_items_to_cart.delay(event.pk, items, f"cart{each}") for each in range(BUYERS)]
    answers = [each.get(240, propagate=False) for each in carts]
    assert sum(isinstance(each, CartError) for each in answers) == BUYERS - TICKETS, answers
    print_step(f"{TICKETS} of {BUYERS} carts get a ticket, and the others get pretix's own error")
    free = {"id": "1", "provider": "free", "max_value": None, "min_value": None}
    free |= {"multi_use_supported": False, "info_data": {}}
    orders = [
        perform_order.delay(event.pk, [free], [each.pk], f"{each.cart_id}@example.com", "en")
        for each in CartPosition.objects.all()
    ]
    assert len({each.get(240)["order_id"] for each in orders}) == TICKETS


def export_orders(event):
    from pretix.base.models import CachedFile, User
    from pretix.base.services import export

    user = User.objects.create_user("ada@example.com", is_staff=True)
    file, form = CachedFile.objects.create(), {"_format": "orders:default"}
    result = export.export.delay(
        event.pk, user.pk, None, None, str(file.pk), "orderlist", form, staff_session=True
    )
    assert result.get(240) == str(file.pk)
    file.refresh_from_db()
    return file.file.read().decode()


def exercise_application():
    from pretix.base.metrics import metric_values
    from pretix.base.settings import GlobalSettingsObject

    GlobalSettingsObject().settings.update_check_perform = False
    event, item = create_event()
    with run_command_in_background(MANAGE, "runpumps"):
        names, text = run_system_check(MANAGE)
        # Only prefork sends after_setup_task_logger, for which pretix has a receiver.
        # Its shutdown is also long enough for tasks without a time limit.
        assert names == (set() if IS_PREFORK else {"W041", "I041"}), text
        sell_tickets(event, item)
        table = export_orders(event)
        until_all_jobs_have_ended()
    orders = list(event.orders.order_by("email"))
    assert [each.code in table for each in orders] == [True] * TICKETS, table
    assert read_received_mails() == [(each.email, f"Your order: {each.code}") for each in orders], (
        read_received_mails()
    )
    print_step("each order is in the export, and its mail has arrived once")
    assert metric_values()["pretix_task_runs_total"]
    print_step("its metrics count the tasks")


if __name__ == "__main__":
    import django
    from django_scopes import scopes_disabled

    django.setup()
    with scopes_disabled():
        exercise_application()
