import re
from unittest.mock import Mock

import pytest
from django.utils import timezone

import backwave_django as backwave
from backwave_django.testing import Harness
from tests.release.docs.pages import Guide, assert_shows

GUIDE = Guide("write/inside-a-job.md")


@pytest.fixture
def jobs(project):
    project.module("orders", carrier=Mock())
    project.run(GUIDE.block("def fetch_label"))
    return project.run(GUIDE.block("def ship"))


def test_job_snoozes_succeeds_and_gives_up(jobs, harness, customer, caplog):
    harness.raises = False
    jobs.carrier.label_url.side_effect = [None, "label.pdf"]
    order = customer.orders.create(number="A-1", placed_at=timezone.now())
    assert jobs.fetch_label.enqueue(order.pk).wait(30).output == "label.pdf"
    assert jobs.fetch_label.enqueue(order.pk + 1).wait(1).cause == "gave_up"
    assert_shows(GUIDE.block("fetch_label", "text"), caplog.text)


def test_output_is_kept_after_a_failure(jobs, harness):
    harness.raises = False
    jobs.carrier.register.return_value = "P-1"
    jobs.carrier.request_pickup.side_effect = ConnectionError
    job = jobs.ship.options(max_attempts=2).enqueue(7).wait(60)
    assert (job.state, job.output) == ("dead_lettered", {"parcel": "P-1"})
    assert (jobs.carrier.register.call_count, jobs.carrier.request_pickup.call_count) == (1, 2)


@pytest.mark.django_db
def test_each_attempt_gets_a_new_service(project, settings):
    made = []

    class PaymentGateway:
        def __init__(self):
            made.append(self)

        def charge(self, order_id, *, idempotency_key):
            assert idempotency_key == f"order-{order_id}"
            return f"charged {order_id}"

    project.module("payments.gateway", PaymentGateway=PaymentGateway)
    project.run(GUIDE.block("def register"))
    settings.BACKWAVE = project.run(GUIDE.block('"SERVICES"')).BACKWAVE
    charge = project.run(GUIDE.block("def charge")).charge
    with Harness():
        assert [charge.enqueue(pk).wait(1).output for pk in (1, 2)] == ["charged 1", "charged 2"]
    assert len(made) == 2


@pytest.mark.django_db
def test_middleware_times_plain_and_async_jobs(project, settings, caplog):
    async def other():
        return 2

    caplog.set_level("INFO", logger="orders")
    project.run(GUIDE.block("def timed"))
    settings.BACKWAVE = project.run(GUIDE.block('"MIDDLEWARE"')).BACKWAVE
    job_types = backwave.job("orders.plain")(lambda: 1), backwave.job("orders.other")(other)
    with Harness():
        assert [each.enqueue().wait(1).output for each in job_types] == [1, 2]
    assert re.findall(r"(\S+) took [\d.]+ s", caplog.text) == ["orders.plain", "orders.other"]
