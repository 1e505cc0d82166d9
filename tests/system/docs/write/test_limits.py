from datetime import datetime
from unittest.mock import Mock
from zoneinfo import ZoneInfo

import pytest

import backwave_django as backwave
from backwave_django.testing import Harness
from tests.system.docs.pages import Guide, manage

GUIDE = Guide("write/limits.md")

pytestmark = pytest.mark.django_db


@pytest.fixture
def charge(project):
    project.module("orders", gateway=Mock())
    return project.run(GUIDE.block("def charge")).charge


@pytest.fixture
def imports(project):
    project.module("imports", files=Mock())
    return project.run(GUIDE.block("def import_row"))


@pytest.fixture
def plain(project):
    return backwave.job("docs.plain")(lambda: None)


def test_eight_start_immediately_and_eight_more_a_second_later(charge, harness):
    charge.enqueue_many([(pk,) for pk in range(30)])
    assert harness.run_until_idle() == 8
    assert harness.advance(seconds=1.09) == 8


def test_gateway_sees_ten_calls_in_a_second_if_all_running_requests_are_delayed(charge, harness):
    charge.enqueue_many([(pk,) for pk in range(30)])
    # These jobs have started, but their requests arrive only just before those of the next jobs.
    delayed = harness.crash_pump()
    while not (started := harness.advance(seconds=1)):
        pass
    assert delayed + started == 10


def test_limit_of_the_code_applies_again_after_none(charge, harness):
    charge.enqueue_many([(pk,) for pk in range(6)])
    manage(GUIDE.command("payment-gateway 1"))
    assert harness.crash_pump() == 1
    manage(GUIDE.command("payment-gateway none"))
    assert harness.crash_pump() == 2 - 1


@pytest.fixture
def billing(project):
    project.module("billing", vendor=Mock())
    project.run(GUIDE.block("def bill"))
    return project.run(GUIDE.block("def refund"))


@pytest.mark.parametrize(("customers", "running"), [(1, 2), (9, 10)])
def test_vendor_and_customer_limit_the_same_jobs(billing, settings, customers, running):
    settings.BACKWAVE = {"GROUPS": {"default": {"POOL_SIZE": 20}}}
    with Harness() as harness:
        billing.bill.enqueue_many([(n % customers, n) for n in range(30)])
        assert harness.crash_pump() == running


@pytest.mark.parametrize(("header", "seconds"), [("600", 600), ("999999", 3600)])
def test_429_stops_all_calls_to_the_vendor_for_at_most_an_hour(billing, harness, header, seconds):
    refusal = Mock(status_code=429, headers={"Retry-After": header})
    billing.vendor.refund.side_effect = [refusal, Mock(status_code=200)]
    refund = billing.refund.enqueue(1)
    harness.run_until_idle()
    billing.bill.enqueue_many([(7, 2), (8, 3)])
    assert harness.advance(seconds=seconds - 1) == 0
    assert harness.advance(seconds=2) == 3
    assert refund.refresh().state == "succeeded"


def test_vendor_that_is_down_gets_one_call_a_minute(project, billing, harness):
    billing.vendor.Down = billing.vendor.capture.side_effect = ConnectionError
    handles = project.run(GUIDE.block("def capture")).capture.enqueue_many([(1,)] * 12)
    harness.run_until_idle()
    assert harness.advance(minutes=5) == 5
    billing.vendor.capture.side_effect = None
    harness.advance(minutes=1)
    assert {each.refresh().state for each in handles} == {"succeeded"}


def test_limits_of_queues(project, settings, plain):
    groups = {"GROUPS": {"default": {"QUEUES": ["mail", "crawl"], "POOL_SIZE": 50}}}
    settings.BACKWAVE = project.run(GUIDE.block('"LIMITS"'), BACKWAVE=groups).BACKWAVE
    with Harness() as harness:
        for queue in ("mail", "crawl"):
            plain.options(queue=queue).enqueue_many([()] * 21)
        assert harness.crash_pump() == 20 + 5


def test_reports_start_only_at_night(project, settings, plain):
    groups = {"GROUPS": {"default": {"QUEUES": ["reports"]}}}
    settings.BACKWAVE = project.run(GUIDE.block('"WINDOWS"'), BACKWAVE=groups).BACKWAVE
    saturday = datetime(2025, 3, 1, 19, tzinfo=ZoneInfo("Europe/Zurich"))
    with Harness(now=saturday) as harness:
        plain.options(queue="reports").enqueue()
        assert (harness.advance(minutes=59), harness.advance(minutes=1)) == (0, 1)
        harness.advance(hours=16)
        plain.options(queue="reports").enqueue()
        assert harness.run_until_idle() == 0


def test_small_customer_does_not_wait_for_the_large_one(imports, harness):
    imports.import_row.enqueue_many([(1, row) for row in range(40)] + [(2, 0)])
    harness.run_until_idle()
    customers = [each.args[0] for each in imports.files.load_row.mock_calls]
    assert customers.index(2) < 20


def test_tokens_stay_within_the_documented_overshoot(project, harness):
    llm = project.module("support", llm=Mock()).llm
    llm.summarize.return_value = Mock(total_tokens=2000, text="short")
    project.run(GUIDE.block("def summarize")).summarize.enqueue_many([("long",)] * 75)
    assert 110_000 <= harness.advance(seconds=6) * 2000 <= 110_000 + 8 * 2000


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"limit": backwave.Limit("sync", 1)}, "((()))"),
        ({"unique": "sync", "if_duplicate": "wait"}, "()()()"),
    ],
)
def test_waiting_job_gives_up_its_limit_but_not_its_place_in_line(harness, options, expected):
    marks: list[str] = []

    @backwave.job("docs.sync", **options)
    def sync(ctx=backwave.context()):
        ctx.remember("begin", marks.append, "(")
        ctx.snooze("pause", 5)
        marks.append(")")

    sync.enqueue_many([()] * 3)
    harness.advance(seconds=20)
    assert "".join(marks) == expected


@pytest.mark.parametrize(
    ("rate", "vendors_period", "most_calls"),
    [("4/second", 1, 8), ("4/2 seconds", 1, 4), ("100/61 seconds", 60, 100)],
)
def test_longer_period_absorbs_delayed_requests(project, rate, vendors_period, most_calls):
    number, arrivals = int(rate.partition("/")[0]), []

    @backwave.job("docs.call", limit=backwave.Limit("vendor", rate=rate, strict=True))
    def call():
        delay = 0.99 if len(arrivals) < number else 0
        arrivals.append(harness.now.timestamp() + delay)

    with Harness() as harness:
        call.enqueue_many([()] * 2 * number)
        assert harness.advance(seconds=3 * vendors_period) == 2 * number
    seen = (sum(0 <= at - start < vendors_period for at in arrivals) for start in arrivals)
    assert max(seen) == most_calls
