"""Closing and reopening an owner."""

from contextlib import suppress

import pytest
from django.db import transaction

import backwave_django as backwave
from backwave_django import NOBODY, monitor, operations, owned_by
from backwave_django.models import Job, Notice, OperatorAction, Schedule, Workflow
from backwave_django.store import default_store
from tests.jobs.owners.conftest import state_of


def close(owner="acme"):
    return operations.close_owner(owner, actor="ada")


def test_closing_cancels_the_work_of_that_owner_alone(harness, note, ran):
    with owned_by("acme"):
        due, delayed = note.enqueue(), note.options(delay="300 days").enqueue()
    note.options(owner="globex").enqueue("globex")
    note.enqueue("shared")
    assert (operations.owner_status("acme"), close()) == ("open", "closed")
    harness.run_until_idle()
    assert sorted(ran) == ["globex", "shared"]
    rows = Job.objects.filter(pk__in=[due.id, delayed.id]).values_list("state", "cause", "spent")
    assert list(rows) == [("cancelled", "operator", 0)] * 2
    assert list(OperatorAction.objects.values_list("action", "target")) == [("close", "acme")]


def test_closing_that_rolls_back_stops_nothing(harness, note, ran):
    note.options(owner="acme").enqueue("kept")
    with suppress(KeyError), transaction.atomic():
        operations.erase_owner("acme", actor="ada")
        raise KeyError
    harness.run_until_idle()
    assert (ran, operations.owner_status("acme")) == (["kept"], "open")
    assert not OperatorAction.objects.exists()


def test_later_job_is_cancelled_with_one_warning(harness, note, ran, caplog):
    note.options(owner="acme").enqueue()
    close()
    harness.run_until_idle()
    assert "after its owner was closed" not in caplog.text
    late = note.options(owner="acme").enqueue_many([(), ()])
    harness.run_until_idle()
    assert (ran, state_of(*late)) == ([], ["cancelled"] * 2)
    assert caplog.text.count("after its owner was closed") == 1


def test_marked_job_runs_and_marks_only_the_work_of_its_owner(harness, note, ran):
    @backwave.job("owners.bill", even_if_closed=True)
    def bill():
        note.enqueue("receipt")
        note.options(owner="globex").enqueue("other")
        note.options(even_if_closed=False).enqueue("advertising")

    bill.options(owner="acme").enqueue()
    close("acme"), close("globex")
    harness.run_until_idle()
    assert ran == ["receipt"]


def test_closing_inside_the_owners_scope_needs_the_mark(harness, note, ran):
    with owned_by("acme"), pytest.raises(backwave.UsageError, match="even_if_closed=True"):
        close()
    inside = backwave.job("owners.leave", retry=backwave.Retry(max_attempts=1))(close)
    handle = inside.options(owner="acme").enqueue()
    harness.run_until_idle()
    assert (state_of(handle), operations.owner_status("acme")) == (["dead_lettered"], "open")

    with owned_by("acme", even_if_closed=True):
        note.enqueue("farewell")
        close()
    harness.run_until_idle()
    assert ran == ["farewell"]


def test_cleanups_run_but_pass_on_no_mark(harness, note, ran):
    @backwave.job("owners.release")
    def release():
        ran.append("release")
        note.enqueue("unmarked")
        note.options(even_if_closed=True).enqueue("refund")

    with owned_by("acme"):
        release.options(after=note.enqueue("work"), after_mode="on_any").enqueue()
    close()
    harness.run_until_idle()
    assert ran == ["release", "refund"]


@pytest.mark.parametrize("chain", [True, False, None])
def test_observer_is_not_told_when_closing_cancels_its_own_job(harness, note, ran, chain):
    @backwave.on_outcome("cancelled", jobs=note, chain=chain)
    @backwave.job("owners.next")
    def start_next(event):
        ran.append("told")
        note.enqueue("next")

    note.options(owner="acme").enqueue()
    close()
    harness.run_until_idle()
    assert ran == ["told"]
    assert Job.objects.filter(wire_name="owners.next").count() == 1


def test_dependent_of_another_owner_is_cancelled_with_a_warning(harness, note, ran, caplog):
    parent = note.options(owner="acme").enqueue()
    needs_it = note.options(owner="globex", after=parent).enqueue()
    note.options(owner="globex", after=parent, after_mode="on_any").enqueue("anyway")
    own = note.options(owner="acme", after=parent).enqueue()
    close()
    harness.run_until_idle()
    assert (ran, state_of(needs_it, own)) == (["anyway"], ["cancelled"] * 2)
    assert caplog.text.count('after_mode="on_any"') == 1
    assert str(needs_it.id) in caplog.text


def test_shared_gather_hears_of_the_cancelled_part(harness, note, ran):
    @backwave.job("owners.bill_all")
    def bill_all(ctx=backwave.context()):
        calls = [note.options(owner=name).s(name) for name in ("acme", "globex")]
        parts = ctx.gather("bills", calls)
        return [str(part.state) for part in parts]

    close()
    handle = bill_all.enqueue()
    harness.run_until_idle()
    assert (ran, handle.refresh().output) == (["globex"], ["cancelled", "succeeded"])


def test_wholly_owned_workflow_stays_cancelled_until_it_is_retried(harness, note, ran):
    with owned_by("acme"), backwave.workflow("order") as flow:
        first = flow.add(note, "charge")
        flow.add(note, "ship", after=first)
        flow.add(note.options(even_if_closed=True), "invoice")
    close()
    harness.run_until_idle()
    assert ran == ["invoice"]

    operations.reopen_owner("acme", actor="ada")
    harness.run_until_idle()
    assert ran == ["invoice"]
    assert operations.requeue(first.id, actor="ada")[0].result == "refused"

    assert flow.handle.retry(actor="ada").result == "done"
    harness.run_until_idle()
    assert ran == ["invoice", "charge", "ship"]


def test_shared_workflow_goes_on_without_the_closed_owner(harness, note, ran):
    with backwave.workflow("billing") as flow:
        bills = [flow.add(note.options(owner=name), name) for name in ("acme", "globex")]
        flow.add(note.s("total"), after=bills, after_mode="on_any")
    close()
    harness.run_until_idle()
    assert ran == ["globex", "total"]
    assert Workflow.objects.get().cancelled_at is None


def test_schedules_skip_their_runs_without_an_alert(harness, note, ran):
    with owned_by("acme"):
        backwave.save_schedule("report", job=note.s("report"), every="1 hour")
        backwave.save_schedule("bill", job=note.options(even_if_closed=True).s("bill"), every=7200)
        backwave.save_schedule("rates", job=note.options(owner=NOBODY).s("rates"), every=7200)
    close()
    harness.advance(hours=2)
    assert sorted(ran) == ["bill", "rates"]
    assert (Job.objects.count(), Schedule.objects.get(name="report").skipped) == (2, 2)
    assert "schedule" not in {alert.code for alert in monitor.compute_alerts(clock=harness.now)}

    operations.reopen_owner("acme", actor="ada")
    harness.advance(hours=1)
    assert ran[2:] == ["report"]


@pytest.mark.parametrize("at_most_once", [False, True])
def test_cancelled_job_runs_only_after_a_reopening_and_a_requeue(harness, ran, at_most_once):
    pay = backwave.job("owners.pay", at_most_once=at_most_once)(lambda: ran.append("paid"))
    handle = pay.options(owner="acme").enqueue()
    close()
    harness.run_until_idle()
    operations.requeue([handle], actor="ada")
    harness.run_until_idle()
    assert (ran, state_of(handle)) == ([], ["cancelled"])

    assert operations.reopen_owner("acme", actor="ada") == "open"
    harness.run_until_idle()
    assert ran == []
    operations.requeue([handle], actor="ada")
    harness.run_until_idle()
    assert ran == ["paid"]


def test_job_that_waits_for_an_event_is_cancelled(harness):
    @backwave.job("owners.approve")
    def approve(ctx=backwave.context()):
        ctx.wait_for("approval", timeout="30 days")

    handle = approve.options(owner="acme").enqueue()
    harness.run_until_idle()
    close()
    harness.run_until_idle()
    assert state_of(handle) == ["cancelled"]


@pytest.mark.parametrize("options", [{}, {"unique": "line", "if_duplicate": "wait"}], ids=str)
def test_requeue_after_a_reopening_keeps_the_due_time(harness, note, ran, options):
    delayed = note.options(owner="acme", delay="30 days", **options).enqueue("reminder")
    close()
    harness.run_until_idle()
    operations.reopen_owner("acme", actor="ada")
    note.options(owner="acme", **options).enqueue("now")
    assert delayed.requeue(actor="ada").result == "done"
    harness.advance(days=29)
    assert ran == ["now"]
    harness.advance(days=1)
    assert ran == ["now", "reminder"]


def test_observer_of_a_marked_job_is_marked(harness, note, ran):
    @backwave.on_outcome("dead_lettered", jobs=note)
    @backwave.job("owners.tell_support")
    def tell_support(event):
        note.enqueue("mail")

    note.options(owner="acme", even_if_closed=True).enqueue("refund", fails=True)
    close()
    harness.run_until_idle()
    assert ran == ["refund", "mail"]


@pytest.mark.parametrize("options", [{}, {"owner": "acme", "even_if_closed": True}], ids=str)
def test_work_that_is_lost_with_a_closed_owner_raises_an_alert_for_a_day(harness, note, options):
    def alerts():
        return [a for a in monitor.compute_alerts(clock=harness.now) if a.code == "lost_dependent"]

    bills = [note.options(owner=name).s() for name in ("acme", "acme", "globex")]
    backwave.parallel(*bills).then(note.options(**options).s("export")).enqueue()
    backwave.chain(bills[0], bills[1]).enqueue()
    close()
    harness.run_until_idle()
    (alert,) = alerts()
    assert alert.text.startswith("1 job of owners.note was cancelled")
    assert 'after_mode="on_any"' in alert.remedy
    harness.advance(hours=25)
    assert alerts() == []
    default_store().purge(limit=100, now=harness.now)
    assert not Notice.objects.exclude(cause="").exists()
