"""Support dismisses and corrects failed jobs in the admin."""

from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from html import unescape

import pytest
from django.urls import reverse

import backwave_django as backwave
from backwave_django import operations
from backwave_django.models import Job
from tests.admin.conftest import checked_html
from tests.support.admin import dashboard, failures
from tests.support.admin.forms import Form, log_in
from tests.support.admin.job_list import LIST, shown
from tests.support.exports import (  # noqa: F401 - a fixture
    ADDRESS,
    TYPO,
    deliver,
    export,
    fail,
    harness,
    secret_keys,
    sent,
)

# ruff: noqa: F811 - The tests take the imported fixture.
pytestmark = pytest.mark.usefixtures("harness")

FIXED = {"argument-to": ADDRESS}
NEEDED = ("view_job", "view_job_sensitive", "view_jobtype", "run_jobtype", "dismiss_job")


def url(job, page="correct"):
    return reverse(f"admin:backwave_job_{page}", args=[job.id])


def read(client, address):
    return unescape(checked_html(client.get(address)))


def test_both_jobs_link_to_each_other(admin_client, harness):
    job = fail(export, TYPO, 1999)
    form = Form(admin_client, url(job))
    assert (form.values["argument-to"], form.values["argument-year"]) == ([TYPO], ["1999"])
    assert "Change at least one argument" in form.send_mistake().text
    assert "dismissed the failed one" in form.send(**FIXED, reason="<b>ticket 881")
    (new,) = backwave.find_jobs(state="scheduled")
    page = checked_html(admin_client.get(url(job, "change")))
    assert "admin corrected this job" in page
    assert "&lt;b&gt;ticket 881" in page
    assert f'href="{url(new, "change")}"' in page
    assert "Correct and run again" not in page
    assert f'href="{url(job, "change")}"' in read(admin_client, url(new, "change"))
    harness.run_until_idle()
    assert sent == [(ADDRESS, 1999)]


@dataclass
class Price:
    amount: Decimal
    note: str


def test_untouched_fields_keep_their_exact_values(admin_client, harness):
    @backwave.job("support.exact", schedulable=True)
    def exact(
        to: str,
        at: datetime,
        price: Price,
        extra,
        *,
        note: str | None = "x",
        flag: bool = True,
        days: int = 7,
    ):
        deliver(to, at, price, extra, note, flag, days)

    values = (
        datetime.fromisoformat("2027-01-02 03:04:05.000678"),
        Price(Decimal("1.50"), "a"),
        {"n": Decimal(2)},
        " a\r\n",
        False,
    )
    Form(admin_client, url(fail(exact, TYPO, *values[:3], note=values[3], flag=False))).send(
        **FIXED
    )
    edits = {
        "argument-price": '{"amount": "1.50", "note": "b"}',
        "argument-extra": '{"n": "2", "m": 1}',
    }
    Form(admin_client, url(fail(exact, TYPO, *values[:3], note=values[3], flag=False))).send(
        **FIXED, **edits, **{"argument-note": ""}
    )
    harness.run_until_idle()
    edited = (values[0], Price(Decimal("1.50"), "b"), {"n": Decimal(2), "m": 1}, None, False)
    assert sent == [(ADDRESS, *values, 7), (ADDRESS, *edited, 7)]


@pytest.mark.parametrize(
    ("name", "stored", "typed"),
    [
        ("code", "hunter2", "new"),
        ("password", "hunter2", "new"),
        ("link", "https://ada:hunter2@example.com/", "new"),
        ("headers", {"Authorization": "hunter2"}, '"new"'),
    ],
)
@pytest.mark.usefixtures("secret_keys")
def test_secret_must_be_typed_again(admin_client, harness, name, stored, typed):
    @backwave.job("support.secret", schedulable=True, secret=["code"])
    def secret(to: str, code: str = "", password: str = "", link: str = "", headers=None):
        deliver(to, code or password or link or headers)

    form = Form(admin_client, url(fail(secret, TYPO, **{name: stored})))
    again = form.send_mistake(**FIXED)
    assert "This field is required" in again.text
    assert "hunter2" not in form.text + again.text
    del form.values[f"argument-{name}"]
    form.send_mistake(**FIXED)
    form.send(**FIXED, **{f"argument-{name}": typed})
    harness.run_until_idle()
    assert sent == [(ADDRESS, "new")]


@pytest.mark.usefixtures("secret_keys")
def test_empty_secret_stays_empty(admin_client, harness):
    @backwave.job("support.optional", schedulable=True, secret=["code"])
    def optional(to: str, code: str | None):
        deliver(to, code)

    Form(admin_client, url(fail(optional, TYPO, None))).send(**FIXED)
    harness.run_until_idle()
    assert sent == [(ADDRESS, None)]


@pytest.mark.parametrize(
    ("schedulable", "reason"),
    [(True, "a secret for which this form has no field"), (False, "schedulable=True")],
)
def test_form_refuses_with_the_reason(admin_client, schedulable, reason):
    @backwave.job("support.open", schedulable=schedulable)
    def open_ended(to: str, **options):
        deliver(to)

    form = Form(admin_client, url(fail(open_ended, TYPO, password="hunter2")))  # noqa: S106
    assert reason in form.send_mistake(**FIXED, seen=0).text
    assert Job.objects.count() == 1


@pytest.mark.parametrize("missing", NEEDED)
def test_correction_needs_each_permission(login_with, missing):
    job = fail()
    assert "Correct and run again" in read(login_with(*NEEDED), url(job, "change"))
    client = login_with(*{*NEEDED} - {missing})
    assert "Correct and run again" not in client.get(url(job, "change")).text
    assert client.post(url(job), {**FIXED, "seen": 0}).status_code == 403


def test_repeating_work_needs_a_tick(admin_client):
    @backwave.job("support.paid", schedulable=True, at_most_once=True)
    def paid(to: str):
        deliver(to)

    form = Form(admin_client, url(fail(paid)))
    assert "This field is required" in form.send_mistake(**FIXED).text
    assert "Enqueued" in form.send(**FIXED, repeat_work="on")


def test_two_operators_make_one_job():
    job = fail()
    first, second = (Form(log_in(name), url(job)) for name in ("maria", "sam"))
    first.send(**FIXED)
    assert "corrected already" in second.send_mistake(**FIXED).text
    assert Job.objects.count() == 2


def test_dismissed_jobs_leave_the_pages_and_a_filter_finds_them(admin_client):
    jobs = [fail(), fail()]
    failures.act_on_all(admin_client, "dismiss", reason="sent by hand")
    assert "No failures." in read(admin_client, failures.PAGE)
    context = admin_client.get(dashboard.PAGE).context
    (tile,) = (each for each in context["tiles"] if each.label == "Dead-lettered")
    assert (str(tile.number), tile.bad, context["failures"]) == ("0", False, [])
    assert shown(admin_client.get(tile.url)) == []
    listed = admin_client.get(LIST, {"dismissed": "yes"})
    assert set(shown(listed)) == {job.id for job in jobs}
    assert all(
        text in listed.text for text in ("dead-lettered, dismissed", "GiveUp", "not an address")
    )
    page = read(admin_client, url(jobs[0], "change"))
    assert all(text in page for text in ("admin dismissed this job", "sent by hand"))
    assert "Dismiss job…" not in page


def test_only_a_confirmation_on_its_page_requeues_a_dismissed_job(admin_client):
    job, _other = fail(), fail()
    job.dismiss(actor="maria")
    left_out = "1 job is left out: it was dismissed."
    form = Form.for_jobs(admin_client, f"{LIST}?state=dead_lettered", "requeue")
    assert left_out in form.text
    assert form.send(include_dismissed="on") == f"Requeued 1 job. {left_out}"
    form = Form(admin_client, url(job, "requeue"))
    assert "maria dismissed this job" in form.send_mistake().text
    assert form.send(include_dismissed="on") == "Requeued 1 job."


def test_dismissed_jobs_do_not_crowd_others_out_of_a_requeue(admin_client, monkeypatch):
    monkeypatch.setattr("backwave_django.admin.jobs.selection.MAX_JOBS_PER_ACTION", 2)
    operations.dismiss([fail() for _ in range(3)], actor="maria")
    job = fail()
    form = Form.for_jobs(admin_client, f"{LIST}?state=dead_lettered", "requeue")
    assert "Dismissed jobs are not included." in form.text
    form.send()
    assert backwave.find_jobs(state="scheduled") == [job]
