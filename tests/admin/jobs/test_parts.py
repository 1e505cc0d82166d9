"""The parts on the page of the job that has gathered them."""

import pytest
from django.urls import reverse

import backwave_django as backwave
from backwave_django.testing import Harness
from tests.admin.conftest import checked_html

pytestmark = pytest.mark.django_db


@backwave.job("tests.parts.refund", retry=backwave.Retry(max_attempts=2))
def refund(order, api_key):
    if order == "order-11":
        raise ConnectionError(f"the bank has refused {api_key}")


@backwave.job("tests.parts.refund_all")
def refund_all(ctx=backwave.context()):
    ctx.gather("refunds", [refund.s(f"order-{n}", api_key="hunter2-hunter2") for n in range(12)])


def parts_section(client, *, hours=1):
    with Harness(raises=False, schedules=False) as harness:
        handle = refund_all.enqueue()
        harness.advance(hours=hours)
    page = checked_html(client.get(reverse("admin:backwave_job_change", args=[handle.id])))
    return page.partition('id="bw-parts"')[2].partition("</section>")[0]


@pytest.mark.parametrize("hours", [0, 1], ids=["retrying", "dead-lettered"])
def test_failed_part_comes_first_with_its_arguments_and_its_error(admin_client, hours):
    section = parts_section(admin_client, hours=hours)
    first = section.partition("</li>")[0]
    assert "order-11" in first
    assert "ConnectionError</strong> the bank has refused" in first
    assert section.count("order-") == 10
    assert "hunter2" not in section


def test_arguments_and_messages_need_the_permission_for_sensitive_data(login_with):
    section = parts_section(login_with())
    assert "ConnectionError" in section
    assert "order-" not in section
    assert "the bank" not in section
