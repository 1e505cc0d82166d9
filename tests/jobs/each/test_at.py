"""Schedules whose rows each have their own time."""

from datetime import UTC, date, datetime, timedelta

import pytest
from django.core.checks import run_checks
from django.db.models import DateField, F
from django.db.models.functions import Cast
from django.utils import timezone

import backwave_django as backwave
from backwave_django import operations
from backwave_django.jobs.schedules import schedules
from backwave_django.models import Job, Schedule
from backwave_django.models.ledger import Ledger, LedgerEntry
from backwave_django.testing import Harness
from tests.support.rows import (
    DAY,
    HOUR,
    MINUTE,
    START,
    Visit,
    active,
    count_missed,
    deploy,
    list_cancel_reasons,
    read_ledger,
    store_schedules,
)

REMINDER = {"at": "starts_at", "before": "1 day"}


def book(after: timedelta, **fields):
    return Visit.objects.create(starts_at=START + after, **fields).pk


def test_each_row_runs_once_before_its_time(harness, note, ran):
    deploy(note, **REMINDER)
    later, soon = book(3 * DAY), book(2 * HOUR)
    book(-HOUR), book(2 * DAY, is_active=False), Visit.objects.create()
    harness.advance(days=30)
    assert ran == [(soon, START), (later, START + 2 * DAY)]
    assert (count_missed(), read_ledger().enqueued) == (0, 2)
    assert not LedgerEntry.objects.exists()


def test_job_has_its_time_and_the_end_of_its_window(harness, note):
    deploy(note, **REMINDER)
    book(2 * HOUR)
    harness.run_until_idle()
    job = Job.objects.get()
    assert (job.scheduled_for, job.deadline) == (START - 22 * HOUR, START + 2 * HOUR)


def test_moved_row_runs_again_but_a_second_save_does_not(harness, note, ran):
    deploy(note, **REMINDER)
    book(2 * HOUR)
    harness.run_until_idle()
    Job.objects.all().delete()
    Visit.objects.update(starts_at=START + 2 * HOUR + timedelta(microseconds=5))
    harness.advance(minutes=5)
    assert len(ran) == 1
    Visit.objects.update(starts_at=START + 5 * DAY)
    harness.advance(days=9)
    assert [at for _pk, at in ran] == [START, START + 4 * DAY]


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({"is_active": False}, (["left"], 0)),
        ({"starts_at": START + 3 * HOUR}, (["moved"], 1)),
        ({"starts_at": None}, (["moved"], 0)),
    ],
)
def test_waiting_job_is_cancelled_if_its_row_changes(harness, note, ran, change, expected):
    deploy(note, **REMINDER)
    book(2 * HOUR)
    operations.pause_job_type("rows.note", actor="ada")
    harness.run_until_idle()
    Visit.objects.update(**change)
    operations.resume_job_type("rows.note", actor="ada")
    harness.advance(days=1)
    assert (list_cancel_reasons(), len(ran), read_ledger().cancelled) == (*expected, 1)
    assert "row" in backwave.JobHandle(Job.objects.get(state="cancelled").pk).explain()[0].text


def test_row_that_moves_and_returns_runs_once(harness, note, ran):
    deploy(note, **REMINDER)
    book(2 * HOUR)
    operations.pause_job_type("rows.note", actor="ada")
    for hours in (2, 3, 2):
        Visit.objects.update(starts_at=START + hours * HOUR)
        harness.advance(minutes=1)
    operations.resume_job_type("rows.note", actor="ada")
    harness.advance(days=1)
    assert (sorted(list_cancel_reasons()), len(ran)) == (["moved", "newer"], 1)


@pytest.mark.parametrize("requeues_first", [False, True])
def test_row_that_returns_gets_one_run_despite_a_requeue(harness, note, ran, requeues_first):
    deploy(note, **REMINDER)
    book(2 * HOUR)
    operations.pause_job_type("rows.note", actor="ada")
    harness.run_until_idle()
    Visit.objects.update(is_active=False)
    operations.resume_job_type("rows.note", actor="ada")
    harness.advance(minutes=1)
    cancelled = Job.objects.get(state="cancelled").pk
    Visit.objects.update(is_active=True)
    if not requeues_first:
        harness.run_until_idle()
    operations.requeue(cancelled, actor="ada")
    harness.advance(hours=1)
    assert len(ran) == 1
    assert list_cancel_reasons() == ([] if requeues_first else ["newer"])


def test_requeue_after_the_rows_time_is_cancelled(harness, note, ran):
    deploy(note, **REMINDER)
    book(2 * HOUR)
    harness.fail_next(note, backwave.GiveUp("no"))
    harness.advance(hours=3)
    handle = backwave.JobHandle(Job.objects.get().pk)
    handle.requeue(actor="ada")
    harness.run_until_idle()
    assert (list_cancel_reasons(), ran) == (["late"], [])


def test_rerun_is_not_checked(harness, note, ran):
    deploy(note, **REMINDER)
    book(2 * HOUR)
    harness.advance(hours=3)
    Visit.objects.all().delete()
    backwave.JobHandle(Job.objects.get().pk).rerun(actor="ada")
    harness.run_until_idle()
    assert len(ran) == 2


def test_job_that_moves_its_row_and_fails_repeats_the_same_step(harness):
    sent = []

    @backwave.job("rows.dun")
    def dun(visit_id, step):
        sent.append(step)
        following = None if step == 3 else START + step * 7 * DAY
        Visit.objects.filter(pk=visit_id).update(step=step + 1, starts_at=following)
        if sent == [1]:
            raise backwave.RetryAfter(60)

    deploy(dun, at="starts_at", within="90 days", fields=["step"])
    book(HOUR)
    harness.advance(days=30)
    assert (sent, list_cancel_reasons()) == ([1, 1, 2, 3], [])


def test_retry_is_checked_unless_the_job_has_saved_a_step(harness):
    attempts = []

    @backwave.job("rows.flaky")
    def flaky(visit_id, step, ctx=backwave.context()):
        attempts.append(visit_id)
        if step == 2:
            ctx.remember("first", int)
        if ctx.attempt == 1:
            raise backwave.RetryAfter(600)

    deploy(flaky, fields=["step"], **REMINDER)
    plain, saving = book(2 * HOUR), book(3 * HOUR, step=2)
    harness.run_until_idle()
    Visit.objects.update(is_active=False)
    harness.advance(hours=1)
    assert (attempts, list_cancel_reasons()) == ([plain, saving, saving], ["left"])


def test_job_whose_worker_died_finishes_although_it_has_marked_its_row(harness):
    attempts = []

    @backwave.job("rows.mark")
    def mark(visit_id):
        attempts.append(Visit.objects.filter(pk=visit_id).update(is_active=False))

    deploy(mark, **REMINDER)
    book(2 * HOUR)
    harness.run_twice = True
    harness.advance(hours=1)
    assert (len(attempts), list_cancel_reasons()) == (2, [])


def test_longer_delay_repeats_no_run(harness, note, ran):
    deploy(note, at="starts_at", after="14 days", within="1 day")
    book(HOUR)
    harness.advance(days=18)
    deploy(note, at="starts_at", after="21 days", within="1 day")
    harness.advance(days=18)
    assert (len(ran), count_missed()) == (1, 0)


def test_window_that_a_deploy_has_jumped_over_is_missed(harness, note, ran):
    deploy(note, at="starts_at", after="21 days", within="1 day")
    book(HOUR)
    harness.advance(days=18)
    deploy(note, at="starts_at", after="14 days", within="1 day")
    harness.advance(days=18)
    assert (len(ran), count_missed()) == (0, 1)


def test_new_name_takes_over_the_ledger_and_the_waiting_jobs(harness, note, ran):
    deploy(note, **REMINDER)
    book(2 * HOUR)
    harness.run_until_idle()
    book(3 * HOUR)
    operations.pause_job_type("rows.note", actor="ada")
    harness.run_until_idle()
    deploy(note, name="a new name!", at="starts_at", before="2 days")
    operations.resume_job_type("rows.note", actor="ada")
    harness.advance(days=1)
    assert (len(ran), Ledger.objects.get().name) == (2, "a new name!")


def test_siblings_that_are_renamed_together_keep_their_own_ledgers(harness, note, ran):
    book(2 * HOUR)
    for names in ("ab", "dc"):
        schedules._declared.clear()
        for name, before in sorted(zip(names, ("1 day", "1 hour"), strict=True)):
            backwave.add_schedule(name, job=note, each=active, at="starts_at", before=before)
        store_schedules()
        harness.advance(minutes=45)
    assert [at for _pk, at in ran] == [START, START + HOUR]


def test_job_with_an_alias_keeps_its_ledger(harness, note, ran):
    backwave.schedule(each=active, **REMINDER)(note)
    store_schedules()
    book(2 * HOUR)
    harness.run_until_idle()
    schedules._declared.clear()
    renamed = backwave.job("rows.renamed", aliases=["rows.note"])(note.__wrapped__)
    backwave.schedule(each=active, **REMINDER)(renamed)
    store_schedules()
    harness.advance(hours=1)
    assert (len(ran), Ledger.objects.get().name) == (1, "rows.renamed")


def test_jobs_of_a_removed_schedule_are_cancelled(harness, note, ran):
    deploy(note, spread="1 hour", **REMINDER)
    book(20 * HOUR)
    harness.run_until_idle()
    schedules._declared.clear()
    store_schedules()
    harness.advance(hours=2)
    assert (ran, list_cancel_reasons()) == ([], ["removed"])
    operations.delete_schedule("visits", actor="ada")
    assert Ledger.objects.count() == LedgerEntry.objects.count() == 0


@pytest.mark.parametrize("is_paused", [False, True])
def test_windows_that_close_in_an_outage_are_missed(note, ran, is_paused):
    with Harness(now=START) as first:
        deploy(note, at="starts_at", before="1 hour")
        book(3 * HOUR), book(5 * HOUR + 30 * MINUTE)
        first.run_until_idle()
        if is_paused:
            operations.pause_schedule("visits", actor="ada")
    with Harness(now=START + 5 * HOUR) as second:
        if is_paused:
            operations.resume_schedule("visits", actor="ada")
        second.advance(days=2)
    assert (len(ran), count_missed()) == (1, 0 if is_paused else 1)
    assert (Schedule.objects.get(name="visits").missed_at is None) == is_paused


def test_run_whose_job_expires_is_missed(harness, note):
    deploy(note, **REMINDER)
    book(2 * HOUR)
    operations.pause_job_type("rows.note", actor="ada")
    harness.advance(days=1)
    assert (Job.objects.get().state, count_missed()) == ("expired", 1)


def test_run_that_an_operator_cancels_is_not_enqueued_again(harness, note, ran):
    deploy(note, spread="1 hour", **REMINDER)
    book(9 * HOUR)
    operations.pause_job_type("rows.note", actor="ada")
    harness.run_until_idle()
    operations.cancel(Job.objects.get().pk, actor="ada")
    operations.resume_job_type("rows.note", actor="ada")
    harness.advance(days=1)
    assert (ran, Job.objects.count()) == ([], 1)


def test_start_and_end_bound_the_times_of_runs(harness, note, ran):
    deploy(note, start_at=START, end_at=START + 2 * DAY, **REMINDER)
    book(2 * HOUR), book(4 * DAY)
    inside = book(DAY), book(3 * DAY)
    harness.advance(days=9)
    assert (tuple(pk for pk, _at in ran), count_missed()) == (inside, 0)


def test_date_is_shifted_on_the_wall_clock_of_its_row(harness, note, ran):
    deploy(note, at="day", after="9 hours", within="3 hours", timezone=F("zone"))
    for zone in ("Pacific/Kiritimati", "Europe/Berlin", "Pacific/Pago_Pago"):
        Visit.objects.create(day=date(2027, 3, 28), zone=zone)  # Berlin's clocks change that day.
    harness.advance(days=40)
    expected = [(27, 19), (28, 7), (28, 20)]
    assert [at for _pk, at in ran] == [datetime(2027, 3, *each, tzinfo=UTC) for each in expected]
    assert count_missed() == 0


@pytest.mark.database("sqlite")
def test_date_plus_a_duration_is_refused_on_sqlite(harness, note):
    def each():
        return active().annotate(due_at=F("day") + 9 * HOUR)

    deploy(note, each=each, at="due_at", within="1 hour")
    (message,) = [each.msg for each in run_checks() if each.id == "backwave.E083"]
    assert "Cast(..., DateField())" in message


@pytest.mark.database("postgresql", "mysql")
@pytest.mark.parametrize("zone", ["Asia/Tokyo", "America/New_York"])
@pytest.mark.usefixtures("small_pages")
def test_date_plus_a_duration_runs_at_that_time(harness, note, ran, settings, zone):
    def each():
        return active().annotate(due_at=F("day") + 9 * HOUR)

    settings.TIME_ZONE = zone
    deploy(note, each=each, at="due_at", within="1 hour")
    rows = [Visit.objects.create(day=date(2027, 3, 3)).pk for _ in range(3)]
    due_at = each().first().due_at
    if timezone.is_naive(due_at):  # PostgreSQL gives the sum no zone.
        due_at = timezone.make_aware(due_at)
    for _ in range(3):
        harness.advance(days=1)
    assert (sorted(ran), count_missed()) == ([(pk, due_at) for pk in rows], 0)


def test_sum_that_is_cast_to_a_date_counts_on_the_wall_clock(harness, note, ran):
    def each():
        return active().annotate(last_day=Cast(F("day") + 2 * DAY, DateField()))

    deploy(note, each=each, at="last_day", after="9 hours", within="1 hour", timezone=F("zone"))
    pk = Visit.objects.create(day=START.date(), zone="Europe/Berlin").pk
    harness.advance(days=3)
    assert ran == [(pk, START + 2 * DAY + 8 * HOUR)]


def test_last_day_of_the_calendar_never_comes(harness, note, ran):
    deploy(note, at="day", after="2 days", within="1 day")
    Visit.objects.create(day=date.max)
    harness.advance(days=1)
    assert not ran


def test_schedule_that_gains_at_has_missed_nothing(harness, note):
    deploy(backwave.job("rows.all")(lambda: None), "0 2 * * *", each=None)
    book(30 * HOUR)
    harness.advance(days=2)
    deploy(note, **REMINDER)
    harness.run_until_idle()
    assert count_missed() == 0


@pytest.mark.usefixtures("small_pages")
def test_pages_may_end_among_equal_times(harness, note, ran):
    deploy(note, **REMINDER)
    booked = [book(hours * HOUR) for hours in (3, 2, 2, 2, 2, 2, 1, 4, 4)]
    harness.run_until_idle()
    assert sorted(pk for pk, _at in ran) == booked


def test_row_whose_owner_raises_fails_alone_and_can_be_requeued(harness, ran):
    owners = {1: "acme", 3: "closed"}
    job = backwave.job("rows.owned", owner=lambda step: owners[step])(
        lambda _visit_id, step: ran.append(step)
    )
    deploy(job, fields=["step"], **REMINDER)
    for step in (1, 2, 3):
        book(2 * HOUR, step=step)
    operations.close_owner("closed", actor="ada")
    harness.raises = False
    harness.advance(minutes=10)
    failed = Job.objects.get(state="dead_lettered")
    assert (ran, Job.objects.count()) == ([1], 2)
    owners[2] = "other"
    operations.requeue(failed.pk, actor="ada")
    harness.advance(minutes=10)
    assert ran == [1, 2]


def test_reminder_waits_for_its_window_or_is_cancelled(harness, ran):
    @backwave.job("rows.sms")
    def sms(visit_id, ctx=backwave.context()):
        ctx.only_during("08:00-20:00", timezone="UTC")
        ran.append((visit_id, harness.now))

    deploy(sms, **REMINDER)
    book(7 * HOUR)
    noon = book(12 * HOUR)
    for _ in range(12):
        harness.advance(hours=1)
    assert (ran, list_cancel_reasons()) == ([(noon, START + 8 * HOUR)], ["window"])
    assert (read_ledger().cancelled, count_missed()) == (1, 0)


def test_batch_gets_the_rows_that_remain_and_retries_one_that_it_has_marked(harness):
    calls = []

    @backwave.job("rows.batch", batch=backwave.Batch(10, wait=60))
    def batch(visit_ids, ctx=backwave.context()):
        calls.append(sorted(visit_ids))
        Visit.objects.update(is_active=False)
        if len(visit_ids) > 1:
            ctx.fail(last, backwave.RetryAfter(5))

    deploy(batch, **REMINDER)
    first, gone, last = book(2 * HOUR), book(3 * HOUR), book(4 * HOUR)
    harness.advance(seconds=1)
    Visit.objects.filter(pk=gone).delete()
    harness.advance(hours=1)
    assert (calls, list_cancel_reasons()) == ([[first, last], [last]], ["left"])
