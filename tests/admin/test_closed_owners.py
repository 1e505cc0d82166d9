"""No action starts the work of a closed owner, and the pages say what a closing has done."""

from html import unescape

import pytest
from django.core.management import CommandError, call_command
from django.urls import reverse

import backwave_django as backwave
from backwave_django import operations
from backwave_django.models import Job, OperatorAction
from backwave_django.testing import Harness
from testproject.shop.models import Customer
from tests.admin.conftest import checked_html
from tests.support.admin.forms import Form
from tests.support.admin.job_list import LIST, shown

pytestmark = pytest.mark.django_db

LOG = reverse("admin:backwave_operatoraction_changelist")
REASON = "its owner is closed, and must be reopened first"
broken, done = set(), []


@backwave.job("closed.work", owner=lambda owner: owner, schedulable=True)
def work(owner: str):
    if broken:
        raise backwave.GiveUp("the gateway is down")
    done.append(owner)


@backwave.job("closed.pay", owner=lambda owner: owner, at_most_once=True)
def pay(owner):
    done.append(owner)


@pytest.fixture
def harness():
    broken.clear()
    done.clear()
    with Harness(raises=False) as opened:
        yield opened


def fail(harness, owners, **options):
    broken.add("gateway")
    handles = [work.options(**options).enqueue(owner) for owner in owners]
    harness.run_until_idle()
    broken.clear()
    return handles


def read_page(client, job):
    return unescape(checked_html(client.get(reverse("admin:backwave_job_change", args=[job.id]))))


def test_requeue_leaves_the_dead_letters_of_a_closed_owner(admin_client, harness):
    closed = fail(harness, ["gone"] * 3)
    work.options(after=closed[0]).enqueue("gone")
    fail(harness, ["acme"] * 2)
    fail(harness, ["gone"], even_if_closed=True)
    operations.close_owner("gone", actor="maria")
    form = Form.for_jobs(admin_client, f"{LIST}?state=dead_lettered", "requeue")
    left_out = f"3 jobs are left out. For each: {REASON}."
    assert left_out in form.text
    assert "dependent job" not in form.text
    assert form.send() == f"Requeued 3 jobs. {left_out}"
    harness.run_until_idle()
    assert sorted(done) == ["acme", "acme", "gone"]
    assert {job.refresh().state for job in closed} == {"dead_lettered"}
    assert OperatorAction.objects.filter(target_kind="job", result="refused").count() == 3
    page = read_page(admin_client, closed[0])
    assert "Reopen the owner before you requeue the job." in page
    assert "Requeue job…" not in page


@pytest.mark.parametrize("action", ["requeue", "rerun", "run_now"])
def test_code_and_commands_refuse_until_the_owner_is_reopened(harness, capsys, action):
    (job,) = fail(harness, ["gone"]) if action == "requeue" else [None]
    job = job or work.options(delay=3600 if action == "run_now" else 0).enqueue("gone")
    harness.run_until_idle()
    operations.close_owner("gone", actor="maria")
    (answer,) = operations.on_jobs(action, [job.id], actor="maria")
    assert (answer.result, answer.detail) == ("refused", REASON)
    call_command(f"backwave_{action}", "--owner", "gone", "--dry-run")
    assert "Left out: 1 job whose owner is closed." in capsys.readouterr().out
    with pytest.raises(CommandError):
        call_command(f"backwave_{action}", str(job.id))
    assert "owner is closed" in capsys.readouterr().out
    operations.reopen_owner("gone", actor="maria")
    (answer,) = operations.on_jobs(action, [job.id], actor="maria")
    assert answer.result == "done"


def test_run_form_command_and_schedule_enqueue_nothing(admin_client, harness):
    backwave.save_schedule("sync", every="1 day", job=work.s("gone"))
    operations.close_owner("gone", actor="maria")
    form = Form(admin_client, reverse("admin:backwave_jobtype_run", args=["closed.work"]))
    assert REASON in form.send_mistake(**{"argument-owner": "gone"}, reason="a test").text
    with pytest.raises(CommandError, match=REASON):
        call_command("backwave_enqueue", "closed.work", "--args", '["gone"]')
    form = Form(admin_client, reverse("admin:backwave_schedule_run", args=["sync"]))
    assert form.send() == f"Nothing was changed: {REASON}."
    assert not Job.objects.exists()


def test_workflow_of_a_closed_owner_is_neither_retried_nor_restarted(harness):
    broken.add("gateway")
    flow = backwave.chain(work.s("gone"), work.s("gone")).enqueue()
    shared = backwave.parallel(work.s("gone"), work.s("acme")).enqueue()
    harness.run_until_idle()
    operations.close_owner("gone", actor="maria")
    assert flow.retry(actor="maria").detail == flow.restart(actor="maria").detail == REASON
    assert "because their owners are closed: 1" in shared.retry(actor="maria").detail


def fail_and_start_trial(client, harness, closed):
    fail(harness, ["gone", "acme", "acme"] * 8)
    if closed:
        operations.close_owner("gone", actor="maria")
    harness.advance(seconds=1)
    url = f"{LIST}?type=closed.work&fingerprint={Job.objects.first().fingerprint}"
    form = Form.for_jobs(client, url, "requeue")
    form.send(number="10")
    if not closed:
        operations.close_owner("gone", actor="maria")
    harness.run_until_idle()
    return checked_html(client.get(reverse("admin:backwave_failuregroup_changelist")))


def test_trial_runs_the_jobs_of_the_open_owners(admin_client, harness):
    page = fail_and_start_trial(admin_client, harness, closed=True)
    assert done == ["acme"] * 16
    assert "10 succeeded, 0 failed again, 0 not run yet." in page


def test_trial_counts_the_jobs_that_a_closing_cancels_meanwhile(admin_client, harness):
    page = fail_and_start_trial(admin_client, harness, closed=False)
    assert f"0 not run yet. {10 - len(done)} were cancelled." in page


def test_page_says_who_closed_the_owner_and_that_the_job_never_ran(
    admin_client, login_with, harness
):
    by_hand = pay.options(delay=60).enqueue("gone")
    by_hand.cancel(actor="tom")
    operations.close_owner("gone", actor="maria")
    harness.run_until_idle()
    late = pay.enqueue("gone")
    harness.run_until_idle()
    assert late.refresh().record.run == 1, "a pump has claimed it"
    harness.advance(seconds=1)
    operations.reopen_owner("gone", actor="tom")
    page = read_page(admin_client, late)
    assert "cancelled because its owner, gone, was closed" in page
    assert "Its function never ran." in page
    assert "maria closed gone." in page
    assert "0 times" in page
    assert "operator" not in page.partition('id="content-main"')[2].lower().replace("operatora", "")
    form = Form(admin_client, reverse("admin:backwave_job_requeue", args=[late.id]))
    assert "may already be done" not in form.text
    assert "An operator cancelled the job." in read_page(admin_client, by_hand)
    assert "maria" not in read_page(login_with("view_job"), late)


def test_closing_is_recognized_after_its_entry_has_left_the_log(admin_client, harness):
    job = work.options(delay=60).enqueue("gone")
    operations.close_owner("gone", actor="maria")
    harness.run_until_idle()
    OperatorAction.objects.all().delete()
    assert "cancelled because its owner, gone, was closed" in read_page(admin_client, job)
    assert "its owner was closed" in checked_html(admin_client.get(LIST))
    flow = backwave.chain(work.s("gone"), work.s("gone")).enqueue()
    harness.run_until_idle()
    page = admin_client.get(reverse("admin:backwave_workflow_change", args=[flow.id]))
    assert "Its owner was closed" in checked_html(page)


def test_search_finds_an_owners_jobs_and_entries(admin_client, harness):
    name = f"shop.customer:{Customer.objects.create().pk}"
    owned = work.options(delay=60).enqueue(name)
    operations.close_owner(name, actor="maria")
    found = admin_client.get(LIST, {"q": name}, follow=True)
    assert shown(found) == [owned.id]
    assert f"{name} was closed" in checked_html(found)
    (entry,) = admin_client.get(LOG, {"q": name.title()}).context["cl"].result_list
    assert (entry.action, entry.target) == ("close", name)

    about = work.options(about=name).enqueue("acme")
    found = admin_client.get(LIST, {"q": name}, follow=True)
    assert shown(found) == [about.id]
    assert f'href="?owner={name.replace(":", "%3A")}"' in checked_html(found)
    assert 'href="?owner=acme"' in checked_html(admin_client.get(LIST, {"q": "acme"}))
