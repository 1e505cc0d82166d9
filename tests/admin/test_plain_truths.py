"""Pages put what matters first, and say what an operator would otherwise have to guess."""

import re
from html import unescape

import pytest
from django.urls import reverse

import backwave_django as backwave
from backwave_django import operations
from backwave_django.models import OperatorAction
from testproject.shop.models import Customer
from tests.admin.conftest import checked_html
from tests.support.admin import dashboard, failures
from tests.support.admin.forms import Form
from tests.support.admin.job_list import LIST
from tests.support.exports import ADDRESS, deliver, export, fail, harness  # noqa: F401 - a fixture
from tests.support.factories import JobFactory, OutcomeFactory

# ruff: noqa: F811 - The tests take the imported fixture.
pytestmark = pytest.mark.usefixtures("harness")

LOG = reverse("admin:backwave_operatoraction_changelist")
OWNER_HINT = "as in shop.customer:15"


def read(client, url, **query):
    return unescape(checked_html(client.get(url, query)))


def test_outage_and_live_failure_come_before_older_problems(admin_client, harness):
    vendor = backwave.Limit("vendor", 5)

    @backwave.job("truths.call", limit=vendor)
    def call():
        raise backwave.Snooze("10 minutes", hold=vendor, outage=True)

    for number in range(11):
        old = backwave.job(f"truths.old{number}")(lambda to: deliver(to))  # noqa: PLW0108
        fail(old), fail(old)
    harness.advance(hours=1)
    fail()
    call.enqueue()
    harness.run_until_idle()
    first, second, *_ = admin_client.get(dashboard.PAGE).context["alerts"]
    assert (first.code, second.headline) == ("outage", "support.export is failing with GiveUp.")


def test_dashboard_says_that_there_are_other_messages(admin_client):
    fail(), fail()
    assert "other error messages" not in read(admin_client, dashboard.PAGE)
    fail(export, "nobody at all")
    assert "other error messages" in read(admin_client, dashboard.PAGE)


def test_dead_letters_of_a_closed_owner_can_be_dismissed_but_not_requeued(admin_client):
    fail(export.options(owner="gone"))
    operations.close_owner("gone", actor="maria")
    for page in (dashboard.PAGE, failures.PAGE):
        text = read(admin_client, page)
        assert ("Requeue jobs…" in text, "Dismiss jobs…" in text) == (False, True)
    fail(export.options(owner="gone", even_if_closed=True))
    assert "Requeue jobs…" in read(admin_client, dashboard.PAGE)


@pytest.mark.database("sqlite", "postgresql", "mysql")
def test_failures_of_one_owner(admin_client):
    fail(export.options(owner="shop.customer:15"), "mine")
    fail(export.options(owner="shop.customer:16"), "theirs")
    response = admin_client.get(failures.PAGE, {"owner": " Shop.Customer:15 "})
    ((row,),) = (error.failures for error in response.context["errors"])
    assert (row.row.dead.number, "theirs" in checked_html(response)) == (1, False)
    assert "mine is not an address" in response.text
    assert Form.for_jobs(admin_client, row.jobs_url, "dismiss").send() == "Dismissed 1 job."
    assert "has no failures" in read(admin_client, failures.PAGE, owner="shop.customer:15")
    assert "did you mean shop.customer" in read(
        admin_client, failures.PAGE, owner="shop.custmer:15"
    )


@pytest.mark.parametrize("page", [LIST, failures.PAGE])
def test_owner_filter_that_finds_nothing_explains_the_form(admin_client, page):
    fail(export.options(owner="shop.customer:15"))
    assert OWNER_HINT in read(admin_client, page, owner="15")


def test_owner_filter_tells_nothing_to_a_user_who_may_not_see_jobs(login_with):
    fail(export.options(owner="acme"))
    assert "support.export" not in read(
        login_with("view_failuregroup"), failures.PAGE, owner="acme"
    )


def test_job_that_never_ran_has_no_attempt_and_no_duration(admin_client):
    job = JobFactory.create(state="cancelled", run=1, max_attempts=8, owner="gone")
    times = {"started_at": job.terminal_at, "finished_at": job.terminal_at}
    OutcomeFactory.create(job=job, kind="released", error_class=None, **times)
    page = read(admin_client, LIST)
    assert ("1/8" in page, "0 ms" in page) == (False, False)


def test_erasure_says_that_jobs_without_an_owner_stay(admin_client):
    customer = Customer.objects.create(name="Ada", email=ADDRESS)
    page = read(admin_client, reverse("admin:shop_customer_change", args=[customer.pk]))
    (url,) = re.findall(r'href="([^"]*erase-owner[^"]*)"', page)
    assert "jobs without an owner" in read(admin_client, url)


def test_jobs_that_keep_the_slots_are_a_list_of_links(admin_client, harness):
    @backwave.job("truths.review", limit=backwave.Limit("reviews", 2, until="finished"))
    def review():
        backwave.current().wait_for("verdict", timeout=3600)

    *keepers, blocked = review.enqueue_many([()] * 3)
    harness.run_until_idle()
    urls = [reverse("admin:backwave_job_change", args=[job.id]) for job in (*keepers, blocked)]
    for page in (urls[-1], reverse("admin:backwave_limit_changelist")):
        text = read(admin_client, page)
        assert all(f'<li>truths.review <a href="{url}">' in text for url in urls[:-1])
        assert text.count("keeps a slot") == 2
    form = read(admin_client, reverse("admin:backwave_limit_set", args=["reviews"]))
    assert ("2 jobs under way" in form, "0 jobs running" in form) == (True, False)


def test_cancellation_that_stops_only_parts_is_done(harness):
    @backwave.job("truths.gather")
    def gather():
        backwave.current().gather("parts", [export.options(delay=3600).s(ADDRESS)])

    flow = backwave.chain(gather.s(), export.s(ADDRESS)).enqueue()
    harness.run_until_idle()
    flow.cancel(actor="maria")
    answer = flow.cancel(with_parts=True, actor="maria")
    assert (answer.result, len(answer.parts)) == ("done", 1)
    assert flow.cancel(with_parts=True, actor="maria").result == "refused"
    entries = OperatorAction.objects.filter(target=str(flow.id)).order_by("pk")
    assert [entry.result for entry in entries] == ["done", "done", "refused"]


@pytest.mark.parametrize(("term", "action"), [("queue default", "pause"), ("Refused", "cancel")])
def test_search_finds_what_a_row_of_the_audit_log_shows(admin_client, term, action):
    fail().cancel(actor="maria")
    operations.pause("default", actor="maria")
    rows = admin_client.get(LOG, {"q": term}).context["cl"].result_list
    assert [row.action for row in rows] == [action]


def test_job_type_without_a_run_form_says_why(admin_client):
    backwave.job("truths.plain")(lambda: None)
    pages = (
        reverse("admin:backwave_jobtype_change", args=[name])
        for name in ("truths.plain", "support.export")
    )
    assert ["schedulable=True" in read(admin_client, page) for page in pages] == [True, False]


def test_interval_of_zero_gets_an_operators_words(admin_client):
    form = Form(admin_client, reverse("admin:backwave_schedule_add"))
    typed = {"name": "n", "wire_name": "support.export", "arguments": '["a@b"]', "reason": "r"}
    text = form.send_mistake(**typed, every="0").text
    assert ("from one second" in text, "timedelta" in text) == (True, False)


def test_failing_lambda_is_called_by_its_option(admin_client):
    backwave.job("truths.owned", owner=lambda key: {}[key], schedulable=True)(lambda key: key)
    form = Form(admin_client, reverse("admin:backwave_jobtype_run", args=["truths.owned"]))
    assert "the owner= function raised KeyError" in form.send_mistake(**{"argument-key": "1"}).text
