"""Confirmations, results and pages account for every job that they are about."""

from contextlib import suppress
from datetime import timedelta

import pytest
from django.core.management import CommandError, call_command
from django.urls import reverse
from django.utils import timezone

import backwave_django as backwave
from backwave_django import operations
from backwave_django.admin.display.cells import format_attempt_number
from backwave_django.core.limits.keys import queue_key
from backwave_django.models import Job
from backwave_django.monitor.pumps import PUMP_DIED_MESSAGE
from backwave_django.testing import Harness
from tests.admin.conftest import VIEW_PERMISSIONS, checked_html, flash_messages
from tests.support.admin.forms import Form, log_in
from tests.support.admin.job_list import LIST
from tests.support.factories import JobFactory, LeaseFactory, PumpFactory, ScheduleFactory

pytestmark = [pytest.mark.slow, pytest.mark.django_db]


@backwave.job("accounts.work", schedulable=True)
def work():
    pass


@backwave.job("accounts.limited", limit=backwave.Limit("tenant:*", 5, by=lambda tenant: tenant))
def limited(tenant):
    pass


@pytest.fixture
def harness():
    with Harness(raises=False) as opened:
        yield opened


def page(client, model, view="changelist", *keys, **query):
    return checked_html(client.get(reverse(f"admin:backwave_{model}_{view}", args=keys), query))


def test_deletion_says_beforehand_how_many_jobs_stay(admin_client, harness, capsys):
    for parent in [work.enqueue() for _ in range(5)][:2]:
        work.options(after=parent, delay=3600).enqueue()
    harness.run_until_idle()
    form = Form.for_jobs(admin_client, f"{LIST}?state=succeeded", "delete")
    stay = "2 jobs are left out. For each: unfinished jobs depend on it, or belong to its workflow."
    assert (stay in form.text, "Type 3 to confirm" in form.text) == (True, True)
    assert form.send(number="3", reason="x") == f"Deleted 3 jobs. {stay}"
    with pytest.raises(CommandError):
        call_command("backwave_delete", "--state=succeeded", "--number=2")
    assert "Left out: 2 jobs. Reason: unfinished jobs depend" in capsys.readouterr().out


def test_second_rerun_gives_its_reason(admin_client, harness):
    work.enqueue_many([()] * 3)
    harness.run_until_idle()
    first, second = (
        Form.for_jobs(client, f"{LIST}?state=succeeded", "rerun")
        for client in (admin_client, log_in("bob"))
    )
    first.send()
    result = second.send()
    assert result.startswith("3 jobs are left out. For each: ")
    assert "rerun" in result


@pytest.mark.parametrize("is_ticked", [False, True])
def test_move_counts_the_jobs_that_are_already_there(admin_client, is_ticked):
    jobs = [*JobFactory.create_batch(3, queue="other"), *JobFactory.create_batch(2)]
    form = Form.for_jobs(
        admin_client, LIST, "move", [job.pk for job in jobs] if is_ticked else None
    )
    assert form.send(queue="default") == (
        "Changed 3 jobs. 2 jobs are left out. For each: it already has this queue and priority."
    )


def test_result_counts_a_ticked_job_that_was_deleted_meanwhile(admin_client):
    jobs = JobFactory.create_batch(3)
    form = Form.for_jobs(admin_client, LIST, "cancel", [job.pk for job in jobs])
    jobs[0].delete()
    assert form.send() == "Cancelled 2 jobs. 1 job no longer exists."


def test_cancellation_announces_the_dependents_that_it_starts(admin_client):
    first = work.enqueue()
    for parent in (first, work.options(after=first).enqueue()):
        work.options(after=parent, after_mode="on_any").enqueue()
    text = page(admin_client, "job", "cancel", first.id)
    assert "2 dependent jobs wait for any end, so the cancellation may start them." in text


def test_confirmation_after_the_session_says_that_nothing_was_changed(admin_client, admin_user):
    JobFactory.create_batch(2)
    form = Form.for_jobs(admin_client, LIST, "cancel")
    admin_client.session.flush()
    assert "login" in form.post().redirect_chain[0][0]
    admin_client.force_login(admin_user)
    first, second = (flash_messages(admin_client.get(LIST)) for _ in range(2))
    assert (first[0].startswith("Nothing was changed"), second) == (True, [])


@pytest.mark.parametrize(
    ("limit", "words"),
    [
        ({"number": 0}, "its limit"),
        ({"rate": "6/minute"}, "its rate"),
        ({"rate": "6/minute strict"}, "its rate"),
    ],
)
def test_key_that_holds_jobs_back_is_shown(admin_client, harness, capsys, limit, words):
    operations.set_limit("tenant:*", **limit, actor="ada")
    limited.enqueue_many([(1,)] * 40)
    harness.run_until_idle()
    for search in ("", "ten", "tenant:", "tenant:1"):
        assert '<th scope="row">tenant:1</th>' in page(admin_client, "limit", q=search)
    assert '<th scope="row">tenant:2</th>' not in page(admin_client, "limit", q="tenant:2")
    with suppress(SystemExit):
        call_command("backwave_status")
    assert f"Limit key tenant:1 is at {words}" in capsys.readouterr().out


def test_pumps_page_counts_a_stopping_pump_and_shows_a_killed_one(admin_client):
    now = timezone.now()
    stopping = PumpFactory.create(seen_at=now, stopping_since=now, health="draining", pool_size=4)
    LeaseFactory.create(pump_id=stopping.pk)
    PumpFactory.create(seen_at=now, stopped_at=now, problem=PUMP_DIED_MESSAGE)
    text = page(admin_client, "pump")
    assert "1 of 4 slots in use" in text
    assert ("did not stop cleanly" in text, "stopped pump" in text) == (True, False)


def test_queue_shows_a_limit_of_zero_and_the_jobs_of_paused_types(admin_client, harness):
    operations.pause_job_type("accounts.work", actor="ada")
    work.enqueue_many([()] * 3)
    limited.options(delay=timedelta(days=1)).enqueue(1)
    harness.advance(minutes=1)
    operations.set_limit(queue_key("default"), number=0, actor="ada")
    text = page(admin_client, "queue")
    for part in ("</span> limit of 0", "Jobs of paused types: 3.", 'data-label="Later">1<'):
        assert part in text


def test_paused_schedule_says_who_paused_it_and_why(admin_client):
    row = ScheduleFactory.create()
    operations.pause_schedule(row.name, actor="ada", reason="stocktaking")
    text = page(admin_client, "schedule", "change", row.pk)
    assert ("ada paused it" in text, "stocktaking" in text) == (True, True)


@pytest.mark.parametrize(
    ("failures", "is_running", "shown"), [(0, True, "1/8"), (1, True, "2/8"), (1, False, "1/8")]
)
def test_cancelled_job_shows_its_last_attempt(harness, failures, is_running, shown):
    @backwave.job("accounts.stop", retry=backwave.Retry(max_attempts=8))
    def stop():
        ctx = backwave.current()
        if ctx.attempt <= failures:
            raise ConnectionError
        handle.cancel(actor="ada")
        raise backwave.Cancelled

    handle = stop.enqueue()
    harness.run_until_idle()
    if is_running:
        harness.advance(hours=1)
    else:
        handle.cancel(actor="ada")
    job = Job.objects.get()
    assert (job.state, format_attempt_number(job)) == ("cancelled", shown)


def test_audit_log_names_a_workflow(admin_client):
    flow = backwave.chain(work.s(), work.s()).enqueue(name="checkout")
    flow.cancel(actor="ada")
    assert f'{flow.id}/change/">workflow checkout' in page(admin_client, "operatoraction")


def test_job_types_show_which_can_be_run(admin_client, login_with):
    run = reverse("admin:backwave_jobtype_run", args=["accounts.work"])
    assert run in page(admin_client, "jobtype")
    text = page(login_with(*VIEW_PERMISSIONS, "view_jobtype"), "jobtype")
    assert ("can be run from the admin" in text, run in text) == (True, False)
