from datetime import datetime
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread
from types import SimpleNamespace
from unittest.mock import Mock
from zoneinfo import ZoneInfo

import pytest

import backwave_django as backwave
from backwave_django.testing import Harness
from tests.system.docs.pages import Guide, assert_shows, manage

GUIDE = Guide("write/limits.md")

pytestmark = pytest.mark.django_db


@pytest.fixture
def charge(project):
    project.module("orders", gateway=Mock())
    return project.run(GUIDE.block("def charge")).charge


@pytest.fixture
def imports(project):
    project.module("imports", files=Mock())
    project.run(GUIDE.block("def import_file"))
    return project.run(GUIDE.block("def import_row"))


@pytest.fixture
def plain(project):
    return backwave.job("docs.plain")(lambda: None)


def test_ten_start_immediately_and_ten_more_a_second_later(charge, harness):
    *_, last = charge.enqueue_many([(pk,) for pk in range(30)])
    assert harness.run_until_idle() == 10
    command = GUIDE.command("backwave_why")
    assert_shows(command.shown, manage(command, replace={"JOB_ID": last.id}))
    assert harness.advance(seconds=1.09) == 10


def test_limit_of_the_code_applies_again_after_none(charge, harness):
    manage(GUIDE.command("--key payment-gateway"), replace={"none --rate none": "0"})
    charge.enqueue_many([(pk,) for pk in range(6)])
    assert harness.run_until_idle() == 0
    manage(GUIDE.command("--key payment-gateway"))
    assert harness.crash_pump() == 5


def test_each_tenant_runs_two_imports_under_an_operators_rate(imports, harness):
    assert "100/minute" in manage(GUIDE.command("tenant:*"))
    imports.import_file.enqueue_many([(1, "a.csv"), (2, "b.csv")] * 3)
    assert harness.crash_pump() == 4


@pytest.fixture
def billing(project):
    project.module("billing", vendor=Mock())
    project.run(GUIDE.block("def bill"))
    return project.run(GUIDE.block("def send_webhook"))


@pytest.mark.parametrize(("customers", "running"), [(1, 2), (9, 10)])
def test_vendor_and_customer_limit_the_same_jobs(billing, settings, customers, running):
    settings.BACKWAVE = {"GROUPS": {"default": {"POOL_SIZE": 20}}}
    with Harness() as harness:
        billing.bill.enqueue_many([(n % customers, n) for n in range(30)])
        assert harness.crash_pump() == running


def test_quota_is_strict(billing):
    assert str(billing.QUOTA.cap.rate) == "10000/day strict"


def test_operator_sets_a_strict_rate():
    assert "Rate limit: 5000/day strict." in manage(GUIDE.command("--strict"))


@pytest.fixture
def customer_site():
    """A server that gives the next of its ``answers``, and notes the key of each request."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            self.rfile.read(int(self.headers["Content-Length"]))
            site.keys.append(self.headers["Idempotency-Key"])
            status, wait = site.answers.pop(0)
            self.send_response(status)
            if wait:
                self.send_header("Retry-After", wait)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        site = SimpleNamespace(url=f"http://127.0.0.1:{server.server_port}/", answers=[], keys=[])
        Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        yield site
        server.shutdown()


def test_webhook_is_retried_until_it_is_accepted(billing, harness, customer_site):
    harness.raises = False
    date = "Wed, 21 Oct 2015 07:28:00 GMT"
    customer_site.answers = [(500, ""), (429, ""), (429, date), (302, ""), (204, "")]
    job = billing.send_webhook.enqueue(7, customer_site.url, {"paid": 1}).wait(3600)
    assert (job.state, customer_site.keys) == ("succeeded", [str(job.id)] * 5)


def test_429_stops_one_customer_until_an_operator_lifts_the_hold(billing, harness, customer_site):
    customer_site.answers = [(429, "600")]
    billing.send_webhook.enqueue(7, customer_site.url, {})
    harness.run_until_idle()
    billing.bill.enqueue_many([(7, 2), (7, 3), (8, 4)])
    assert harness.advance(seconds=500) == 1
    manage(GUIDE.command("--lift-hold"))
    assert harness.run_until_idle() == 2


def test_limits_of_queues(project, settings, plain):
    groups = {"GROUPS": {"default": {"QUEUES": ["mail", "crawl"]}}}
    settings.BACKWAVE = project.run(GUIDE.block('"LIMITS"'), BACKWAVE=groups).BACKWAVE
    with Harness() as harness:
        manage(GUIDE.command("--queue mail"))
        for queue in ("mail", "crawl"):
            plain.options(queue=queue).enqueue_many([()] * 11)
        assert harness.crash_pump() == 10 + 5


def test_window_and_an_operators_window(project, settings, plain):
    groups = {"GROUPS": {"default": {"QUEUES": ["reports"]}}}
    settings.BACKWAVE = project.run(GUIDE.block('"WINDOWS"'), BACKWAVE=groups).BACKWAVE
    saturday = datetime(2025, 3, 1, 19, tzinfo=ZoneInfo("Europe/Zurich"))
    with Harness(now=saturday) as harness:
        plain.options(queue="reports").enqueue()
        assert (harness.advance(minutes=59), harness.advance(minutes=1)) == (0, 1)
        harness.advance(hours=16)
        plain.options(queue="reports").enqueue()
        assert harness.run_until_idle() == 0
        manage(GUIDE.command("backwave_window"))
        assert harness.run_until_idle() == 1


def test_small_customer_does_not_wait_for_the_large_one(imports, harness):
    imports.import_row.enqueue_many([(1, row) for row in range(40)] + [(2, 0)])
    harness.run_until_idle()
    customers = [each.args[0] for each in imports.files.load_row.mock_calls]
    assert customers.index(2) < 20
