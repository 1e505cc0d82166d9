"""An order's page in the admin, beside the jobs that work on the order."""

import pytest
from django.core.management import call_command
from django.urls import reverse

from backwave_django.models import Job
from backwave_django.testing import Harness
from testproject.shop import scenes, search
from testproject.shop.jobs import ship
from testproject.shop.models import Order, OrderLine
from tests.support.admin.forms import Form

pytestmark = pytest.mark.django_db


@pytest.fixture(autouse=True)
def _place(settings, tmp_path):
    settings.VAR_DIR = tmp_path


def test_page_lists_the_shipments_and_keeps_what_jobs_wrote(admin_client):
    call_command("import_orders", orders=1)
    order = Order.objects.get()
    url = reverse("admin:shop_order_change", args=[order.pk])
    context = admin_client.get(url).context
    (lines,) = (inline.formset for inline in context["inline_admin_formsets"])
    fields = [
        field
        for form in (context["adminform"].form, lines.management_form, *lines)
        for field in form
    ]
    values = {field.html_name: field.value() for field in fields if field.value() is not None}
    with Harness() as harness:
        ship.enqueue_many([(line.pk,) for line in order.lines.all()])
        harness.run_until_idle()
    assert "shop.ship" in admin_client.get(url).content.decode()
    placed = {"placed_at_0": "2026-01-01", "placed_at_1": "12:00"}
    assert admin_client.post(url, values | placed).status_code == 302
    assert Order.objects.get().receipt_sent_at is not None
    assert not order.lines.filter(shipped_at=None).exists()


def test_page_leads_to_the_rejected_line_which_can_be_sent_again(admin_client):
    with Harness(raises=False) as harness:
        scenes.reject_line()
        Job.objects.exclude(wire_name="shop.index_lines").delete()
        harness.run_until_idle()
        first, rejected, *others = OrderLine.objects.order_by("pk").values_list("pk", flat=True)
        assert others
        assert search.read_requests() == [[first, *others]]
        failed = Job.objects.get(state="dead_lettered")
        page = admin_client.get(reverse("admin:shop_order_change", args=[Order.objects.get().pk]))
        assert reverse("admin:backwave_job_change", args=[failed.pk]) in page.text
        OrderLine.objects.update(quantity=12)
        form = Form(admin_client, reverse("admin:backwave_jobtype_run", args=[failed.wire_name]))
        form.send(**{"argument-line_ids": f"[{rejected}]"}, reason="It was a dozen.")
        harness.advance(seconds=5)
    assert search.read_requests()[-1] == [rejected]
