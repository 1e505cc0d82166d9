"""A confirmation counts the jobs that its action then changes."""

from datetime import timedelta

import pytest
from django.core.management import call_command
from django.utils import timezone

import backwave_django as backwave
from backwave_django.admin.jobs import selection
from backwave_django.models import Job, OperatorAction
from backwave_django.testing import Harness
from tests.support.admin.forms import Form
from tests.support.admin.job_list import LIST, many
from tests.support.factories import LeaseFactory

pytestmark = [pytest.mark.slow, pytest.mark.django_db]


@backwave.job("confirmed.step")
def step(): ...


@backwave.job("confirmed.next")
def next_step(): ...


@backwave.job("confirmed.approval")
def approval():
    return backwave.current().wait_for("approval", timeout="1 day")


def tomorrow():
    return timezone.now() + timedelta(days=1)


def test_older_jobs_that_begin_to_fail_are_not_cancelled(admin_client):
    counted, others = many(3, fingerprint="ab12"), many(7)
    form = Form.for_jobs(admin_client, f"{LIST}?type=shop.send_receipt&fingerprint=ab12", "cancel")
    Job.objects.update(fingerprint="ab12")
    assert form.send() == "Cancelled 3 jobs."
    assert set(Job.objects.filter(state="cancelled")) == set(counted)
    assert set(Job.objects.filter(state="scheduled")) == set(others)


def test_jobs_that_start_after_the_confirmation_are_not_asked_to_stop(admin_client):
    LeaseFactory.create_batch(2)
    form = Form.for_jobs(admin_client, f"{LIST}?state=leased", "cancel")
    Job.objects.update(state="scheduled")
    LeaseFactory.create_batch(2)
    assert form.send() == (
        "Nothing was changed: none of the counted jobs needs this change. "
        "2 counted jobs no longer match the filters, or have changed their state."
    )
    assert not OperatorAction.objects.exists()


@pytest.mark.parametrize("makes_a_mistake", [False, True])
def test_result_explains_why_it_has_fewer_jobs_than_its_confirmation(admin_client, makes_a_mistake):
    jobs = many(5)
    form = Form.for_jobs(admin_client, f"{LIST}?state=scheduled", "move")
    Job.objects.filter(pk__in=[job.pk for job in jobs[:2]]).update(state="leased")
    if makes_a_mistake:  # The form then shows the new count.
        assert form.send_mistake(priority="x").send(priority="5") == "Changed 3 jobs."
    else:
        assert form.send(priority="5") == (
            "Changed 3 jobs. "
            "2 counted jobs no longer match the filters, or have changed their state."
        )


def test_confirmation_names_the_filters(admin_client):
    many(2)
    text = Form.for_jobs(admin_client, f"{LIST}?queue=default&q=shop", "cancel").text
    assert "Search: <code>shop</code>" in text
    assert "Filters: <code>queue=default</code>" in text
    assert "No filter is set" in Form.for_jobs(admin_client, LIST, "cancel").text


def test_damaged_list_of_counted_jobs_changes_nothing(admin_client):
    many(2)
    assert "the form is damaged" in Form.for_jobs(admin_client, LIST, "cancel").send(counted="é")
    assert not OperatorAction.objects.exists()


@pytest.mark.parametrize("priority", ["5", "-5"])
def test_repeated_move_gets_past_the_jobs_that_it_has_moved(admin_client, monkeypatch, priority):
    monkeypatch.setattr(selection, "MAX_JOBS_PER_ACTION", 5)
    many(12)
    more = "Changed 5 jobs. More jobs match: repeat the action to continue."
    for message in (more, more, "Changed 2 jobs."):
        assert Form.for_jobs(admin_client, LIST, "move").send(priority=priority) == message
    assert set(Job.objects.values_list("priority", flat=True)) == {-int(priority)}


@pytest.mark.parametrize("is_ticked", [False, True])
def test_cancellation_names_the_dependents(admin_client, is_ticked):
    parents = [step.enqueue() for _ in range(3)]
    for parent in parents:
        next_step.options(after=next_step.options(after=parent).enqueue()).enqueue()
    next_step.options(after=parents).enqueue()
    next_step.options(after=parents, after_mode="on_any").enqueue()
    ticked = [parent.id for parent in parents] if is_ticked else None
    form = Form.for_jobs(admin_client, f"{LIST}?type=confirmed.step", "cancel", ticked)
    assert "7 dependent jobs are cancelled too." in form.text
    assert form.send() == "Cancelled 3 jobs. Cancelled 7 dependent jobs too."
    cancelled = Job.objects.filter(state="cancelled").values_list("pk", flat=True)
    logged = OperatorAction.objects.filter(target_kind="job").values_list("target", flat=True)
    assert sorted(logged) == sorted(map(str, cancelled))


def test_command_names_the_dependents_of_a_cancellation(capsys):
    parent = step.enqueue()
    next_step.options(after=parent).enqueue()
    call_command("backwave_cancel", str(parent.id))
    assert "Cancelled 1 dependent job." in capsys.readouterr().out


@pytest.mark.parametrize("is_ticked", [False, True])
def test_run_now_counts_neither_due_jobs_nor_waiting_ones(admin_client, is_ticked):
    with Harness(now=timezone.now()) as harness:
        waiting = approval.enqueue()
        harness.run_until_idle()
    many(4)
    many(2, due_at=tomorrow())
    ticked = list(Job.objects.values_list("pk", flat=True)) if is_ticked else None
    form = Form.for_jobs(admin_client, LIST, "run_now", ticked)
    assert ("does not apply to 5 of the jobs" if is_ticked else "<li>2 jobs</li>") in form.text
    assert form.send().startswith("2 jobs are due now.")
    assert Job.objects.get(due_at__gt=timezone.now()).pk == waiting.id


def test_confirmation_says_that_a_job_waits_for_an_event(admin_client):
    with Harness(now=timezone.now()) as harness:
        waiting = [approval.enqueue().id for _ in range(2)]
        harness.run_until_idle()
    for ticked in (waiting[:1], waiting):
        text = Form.for_jobs(admin_client, LIST, "cancel", ticked).text
        assert text.count("waiting for an event") == len(ticked)
