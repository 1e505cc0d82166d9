from django.core.management import call_command
from django.urls import reverse

from backwave_django.testing import Harness
from testproject.shop import jobs
from testproject.shop.models import OrderLine
from testproject.shop.outages import outage


def test_lines_wait_out_the_carriers_outage_which_the_limits_page_shows(
    admin_client, settings, tmp_path
):
    settings.VAR_DIR = tmp_path
    with Harness(raises=False, schedules=False) as harness:
        call_command("import_orders", orders=2)
        handles = jobs.ship.enqueue_many(OrderLine.objects.values_list("pk"))
        with outage("carrier"):
            harness.advance(minutes=1)
        page = admin_client.get(reverse("admin:backwave_limit_changelist"))
        assert "An outage began" in page.text
        assert not OrderLine.objects.exclude(shipped_at=None).exists()
        harness.advance(minutes=10)
    assert {(each.refresh().state, each.record.spent) for each in handles} == {("succeeded", 0)}
    assert not OrderLine.objects.filter(shipped_at=None).exists()
