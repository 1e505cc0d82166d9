import pytest
from django.contrib.auth.models import User
from django.core.management import call_command
from django.db.models.signals import post_init

import backwave_django as backwave
from backwave_django.models import Job
from backwave_django.testing import Harness
from testproject.shop.jobs import export_orders
from testproject.shop.models import Customer, Order
from tests.support.factories import T0

pytestmark = pytest.mark.django_db


def test_user_starts_an_export_follows_it_and_gets_the_file(admin_client):
    call_command("import_orders", orders=3)
    Job.objects.all().delete()
    with Harness() as harness:
        page = admin_client.post("/export/").url
        assert admin_client.post("/export/").url == page
        assert f'data-url="{page}progress"' in admin_client.get(page).content.decode()
        assert admin_client.get(f"{page}orders.csv").status_code == 404
        harness.run_until_idle()
    assert admin_client.get(f"{page}progress").json()["percent"] == 100
    assert f'href="{page}orders.csv"' in admin_client.get(page).content.decode()
    assert len(admin_client.get(f"{page}orders.csv").content.splitlines()) == 4
    admin_client.force_login(User.objects.create(username="eve"))
    for view in ("", "progress", "orders.csv"):
        assert admin_client.get(page + view).status_code == 404


def test_export_has_all_orders():
    customer = Customer.objects.create()
    Order.objects.bulk_create(
        Order(number=f"W-{number}", customer=customer, placed_at=T0) for number in range(831)
    )
    with Harness():
        assert len(export_orders.enqueue().wait(60).output.splitlines()) == 1 + 831


def test_export_that_is_too_large_says_so(admin_client):
    page = admin_client.post("/export/").url
    Job.objects.update(
        state="dead_lettered", cause="output_refused", terminal_at=T0, unique_live=None
    )
    assert "too many orders" in admin_client.get(f"{page}progress").json()["message"]


def test_export_loads_orders_only_as_it_counts_them():
    customer = Customer.objects.create()
    Order.objects.bulk_create(
        Order(number=f"W-{number}", customer=customer, placed_at=T0) for number in range(831)
    )
    loaded = []

    def note(**_arguments):
        loaded.append(backwave.current()._progress.stored)

    post_init.connect(note, sender=Order)
    try:
        with Harness():
            export_orders.enqueue().wait(60)
    finally:
        post_init.disconnect(note, sender=Order)
    assert loaded[-1] is not None
    assert (loaded[-1].done, loaded[-1].total) == (500, 831)
