from datetime import datetime
from unittest.mock import Mock
from zoneinfo import ZoneInfo

import pytest

import backwave_django as backwave
from backwave_django.testing import Harness
from tests.release.docs.pages import Guide, manage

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


def test_ten_start_immediately_and_ten_more_after_the_margin(charge, harness):
    charge.enqueue_many([(pk,) for pk in range(30)])
    assert [harness.advance(seconds=each) for each in (0, 1.25, 0.05)] == [10, 0, 10]


def test_carrier_gets_five_calls_in_a_second_and_its_margin(project, harness):
    calls = []

    def call(_order_id):
        calls.append(harness.now.timestamp())

    project.module("shipping", carrier=Mock(find=call, buy=call))
    project.run(GUIDE.block("def ship")).ship.enqueue_many([(1,)] * 10)
    harness.advance(seconds=5)
    assert len(calls) == 20
    assert min(sixth - first for first, sixth in zip(calls, calls[5:], strict=False)) > 1.25


def test_limit_of_the_code_applies_again_after_none(charge, harness):
    charge.enqueue_many([(pk,) for pk in range(6)])
    manage(GUIDE.command("payment-gateway 1"))
    assert harness.crash_pump() == 1
    manage(GUIDE.command("payment-gateway none"))
    assert harness.crash_pump() == 4 - 1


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


@pytest.mark.parametrize("estimate", [4000, 1000])
def test_tokens_use_most_of_the_budget_and_stay_within_it(project, harness, estimate):
    calls = []

    def summarize(_text):
        calls.append(harness.now.timestamp())
        return Mock(total_tokens=4000, text="short")

    project.module("support", llm=Mock(summarize=summarize, estimate_tokens=lambda _: estimate))
    handles = project.run(GUIDE.block("def summarize")).summarize.enqueue_many([("long",)] * 55)
    assert handles[-1].wait(90).output == "short"
    assert 190_000 <= 4000 * sum(at < calls[0] + 60 for at in calls) <= 200_000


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


def test_shop_has_two_exports_under_way(project, harness):
    files = Mock(write=Mock(return_value=None))
    project.module("exports", files=files)
    first, second, *others = project.run(GUIDE.block("def export")).export.enqueue_many([(1,)] * 4)
    harness.run_until_idle()
    assert files.write.call_count == 2
    first.send("approval", "approved")
    second.send("approval", "refused")
    harness.run_until_idle()
    assert (files.write.call_count, files.publish.call_count) == (4, 1)
    harness.advance(days=1)
    assert ({each.refresh().state for each in others}, files.publish.call_count) == (
        {"succeeded"},
        1,
    )


def test_retry_of_a_payment_has_the_same_idempotency_key(project, charge, harness):
    harness.raises = False
    call_gateway = project.module("orders").gateway.charge
    call_gateway.side_effect = [TimeoutError, None]
    charge.enqueue(7).wait(60)
    assert [each.kwargs for each in call_gateway.mock_calls] == [{"idempotency_key": "order-7"}] * 2


@pytest.mark.parametrize(("plans", "running"), [(["pro"], 5), (["pro", "free"], 2)])
def test_plan_decides_the_limit_of_a_customer(project, billing, harness, plans, running):
    change_plan = project.run(GUIDE.block("def change_plan")).change_plan
    for plan in plans:
        change_plan(Mock(pk=7), plan)
    billing.bill.enqueue_many([(7, number) for number in range(9)])
    assert harness.crash_pump() == running
