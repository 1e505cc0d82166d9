"""Incidents as the admins hear of them, minute by minute in virtual time."""

import logging
from contextlib import suppress
from datetime import timedelta
from io import StringIO
from typing import TYPE_CHECKING

import pytest
from django.core.checks import run_checks
from django.core.management import call_command
from django.urls import reverse
from django.utils.log import AdminEmailHandler

import backwave_django as backwave
from backwave_django import alerting, monitor
from backwave_django.core.lifecycle.attempt_counts import AttemptCountAccumulator
from backwave_django.core.lifecycle.leases import PUMP_DIED_MESSAGE
from backwave_django.core.lifecycle.outcomes import OutcomeKind
from backwave_django.core.signals import Released
from backwave_django.models import FailureGroup, Job, Notice, Outcome, Pump, Schedule
from backwave_django.models.queue import Hold
from backwave_django.monitor.health.metrics import render_metrics
from backwave_django.store import default_store
from tests.support import factories as f

if TYPE_CHECKING:
    from backwave_django.monitor import Alert

MINUTE = timedelta(minutes=1)
ONCE = backwave.Retry(max_attempts=1)
NEW, RESOLVED = "1 new problem", "1 problem resolved"
calls = []


def page(alerts, **options):
    calls.append(([alert.code for alert in alerts], options))


def page_and_resolve(alerts, resolved):
    page(alerts, resolved=[alert.code for alert in resolved])


def page_with_types(alerts: list[Alert], resolved: list[Alert]):
    page_and_resolve(alerts, resolved)


def page_unless_unserved(alerts):
    for alert in alerts:
        if alert.code == "unserved":
            raise KeyError(alert.code)
        calls.append(alert.code)


class Shop:
    """A project whose ``workers`` send heartbeats, and whose payments fail while ``is_broken``."""

    def __init__(self, harness, smtp):
        self.harness, self.smtp = harness, smtp
        self.workers, self.is_broken, self._last_counted = [], True, 0

        @backwave.job("incidents.pay")
        def pay(*, always_works=False):
            if self.is_broken and not always_works:
                raise ConnectionError("declined")

        self.pay = pay

    def start_worker(self, **values):
        now = self.harness.now
        self.workers.append(f.PumpFactory(started_at=now, seen_at=now, **values).pk)

    def stop_workers(self):
        Pump.objects.update(health="stopped", stopped_at=self.harness.now)
        self.workers.clear()

    def wait(self, minutes):
        """Let time pass, with a check each minute. Return the subjects of all mails so far."""
        for _ in range(minutes):
            self.harness._clock.move_to(self.harness.now + MINUTE)
            self._check()
        return [mail["Subject"].partition("jobs: ")[2] for mail in self.smtp.accepted]

    def work(self, minutes):
        """Like ``wait``, but run the jobs, and store the counts that a real pump would."""
        for _ in range(minutes):
            self.harness.advance(MINUTE)
            counts = AttemptCountAccumulator()
            for outcome in Outcome.objects.filter(pk__gt=self._last_counted).order_by("pk"):
                times = dict.fromkeys(("due_at", "started_at", "finished_at"), outcome.finished_at)
                counts.add("incidents.pay", "default", OutcomeKind(outcome.kind), **times)
                self._last_counted = outcome.pk
            default_store().add_attempt_counts(counts.take())
            self._check()
        return self.wait(0)

    def _check(self):
        Pump.objects.filter(pk__in=self.workers).update(seen_at=self.harness.now)
        with suppress(*[Exception] * bool(self.smtp.replies)):
            alerting.check_and_send_alerts()

    def codes(self, *, severe=False):
        alerts = monitor.compute_alerts(clock=self.harness.now)
        return [alert.code for alert in alerts if alert.severe or not severe]


@pytest.fixture
def shop(harness, smtp, settings):
    settings.ADMINS = ["ada@example.com"]
    groups = {"default": {"QUEUES": ["default"]}}
    settings.BACKWAVE = {**settings.BACKWAVE, "ALERTS": "admins", "GROUPS": groups}
    Schedule.objects.all().delete()
    shop = Shop(harness, smtp)
    shop.start_worker()
    return shop


def dashboard(client):
    return client.get(reverse("admin:app_list", args=["backwave"])).content.decode()


def test_type_without_a_success_is_reported_after_ten_minutes_and_when_it_recovers(shop):
    shop.pay.enqueue(always_works=True)
    shop.pay.enqueue(), shop.pay.enqueue()
    assert shop.work(7) == []
    assert shop.work(7) == [f"{NEW} (incidents.pay)"]
    assert (shop.codes(), shop.codes(severe=True)) == (["no_success", "retrying"], [])
    shop.is_broken = False
    assert shop.work(26)[1:] == [f"{RESOLVED} (incidents.pay)"]


@pytest.mark.parametrize("end", ["dead letter", "deadline"])
def test_type_has_no_success_however_its_jobs_end(shop, end):
    for _ in range(7):
        deadline = shop.harness.now + MINUTE / 2
        options = {"deadline": deadline} if end == "deadline" else {"retry": ONCE}
        shop.pay.options(**options).enqueue()
        shop.work(2)
    assert "no_success" in shop.codes()


def test_type_is_not_resolved_because_its_retries_have_run_out(shop):
    shop.pay.enqueue(), shop.pay.enqueue()
    shop.work(14)
    shop.harness.advance(timedelta(hours=8))
    assert shop.wait(17) == [f"{NEW} (incidents.pay)"] * 2


def test_one_unlucky_job_is_no_incident(shop):
    shop.pay.enqueue()
    assert shop.work(25) == []


def test_failing_jobs_among_successful_ones_are_no_incident(shop):
    for _ in range(5):
        shop.pay.enqueue(), shop.pay.enqueue(always_works=True)
        assert shop.work(4) == []


def test_dead_letter_is_not_reported_again_for_a_job_that_fails_once(shop):
    shop.pay.options(retry=ONCE).enqueue()
    assert len(shop.work(2)) == 1
    shop.harness.advance(timedelta(hours=1))
    shop.pay.options(retry=backwave.Retry(initial=240)).enqueue()
    shop.work(3)
    shop.is_broken = False
    assert len(shop.work(3)) == 1


def test_subject_names_the_job_type(shop):
    shop.pay.options(retry=ONCE).enqueue()
    assert shop.work(2) == [f"{NEW} (incidents.pay)"]


def test_death_of_the_last_worker_is_reported_too(shop):
    shop.start_worker()
    shop.wait(1)
    shop.workers.pop()
    assert shop.wait(4) == [NEW]
    shop.workers.pop()
    assert shop.wait(4) == [NEW, NEW]


def test_dead_worker_and_its_overdue_schedules_are_one_incident(shop):
    for minutes in range(5, 17):
        f.ScheduleFactory(next_at=shop.harness.now + minutes * MINUTE)
    shop.wait(1)
    shop.workers.pop()
    assert shop.wait(20) == [NEW]
    assert shop.codes() == ["gone"] + ["overdue"] * 12
    shop.start_worker()
    Schedule.objects.update(next_at=shop.harness.now + timedelta(1))
    assert shop.wait(16) == [NEW, RESOLVED]


def test_worker_that_stays_dead_is_never_resolved(shop):
    shop.wait(1)
    shop.workers.pop()
    shop.wait(4)
    shop.harness._clock.move_to(shop.harness.now + timedelta(2))
    assert shop.wait(17) == [NEW]


@pytest.mark.parametrize(
    ("may_be_absent", "codes"),
    [
        (False, ["stopped", "unserved"]),
        ([], ["stopped", "unserved"]),
        (True, []),
        (["default"], []),
        (None, []),
    ],
)
def test_long_waits_need_not_hide_stopped_workers(shop, settings, may_be_absent, codes):
    values = {"MAX_WAIT": "15m", "WORKERS_MAY_BE_ABSENT": may_be_absent}
    settings.BACKWAVE = {**settings.BACKWAVE, **values}
    shop.stop_workers()
    shop.pay.enqueue()
    assert shop.codes(severe=True) == []
    assert (len(shop.wait(3)), shop.codes(severe=True)) == (bool(codes), codes)
    assert len(shop.wait(14)) == 1


def test_new_schedule_may_wait_for_a_rollout_but_not_forever(shop):
    now = shop.harness.now
    f.ScheduleFactory(cron="* * * * *", wire_name="incidents.new", cursor=now, next_at=now + MINUTE)
    for _ in range(5):
        assert (shop.work(1), shop.codes(severe=True)) == ([], [])
    assert (shop.work(3), shop.codes(severe=True)) == ([NEW], ["schedule"])


@pytest.mark.parametrize("types", [5, pytest.param(205, marks=pytest.mark.long)])
def test_dead_letter_beside_retried_types_is_in_every_list(shop, admin_client, types):
    shop.pay.options(retry=ONCE).enqueue()
    shop.work(1)
    now = shop.harness.now
    for number in range(types):
        failure = {"wire_name": f"other{number}", "fingerprint": "cause"}
        f.FailureGroupFactory(**failure, last_at=now)
        f.JobFactory.create_batch(2, **failure, failed_at=now, due_at=now + timedelta(1))
    assert len(shop.wait(2)) == 1
    assert "failing" in [alert.code for alert in monitor.run_diagnostics(node_clock=now)]
    assert "1 job was dead-lettered" in dashboard(admin_client)
    assert 'backwave_alerts{code="failing",severe="false"} 1' in render_metrics()


def test_hold_is_shown_but_not_mailed(shop, admin_client):
    now = shop.harness.now
    jobs = f.JobFactory.create_batch(19, limit_key="vendor", due_at=now - MINUTE)
    Hold.objects.create(key="vendor", until=now + 30 * MINUTE, job_id=jobs[0].pk)
    assert "Limit key vendor is on hold" in dashboard(admin_client)
    assert (shop.wait(3), shop.codes()) == ([], ["held"])


def test_outage_is_mailed_once_for_all_keys_of_a_pattern_and_passes_the_health_check(shop):
    limit = backwave.Limit("incidents.shop:*", 2, by="number")

    @backwave.job("incidents.sync_shop", limit=limit)
    def sync(number):
        if shop.is_broken:
            raise backwave.Snooze(240, hold=limit, outage=True)

    sync.enqueue_many([(1,), (2,)] * 3)
    assert shop.work(9) == []
    sync.enqueue(3)
    assert shop.work(3) == [NEW]
    assert "incidents.shop:1" in str(shop.smtp.accepted[0])
    assert (shop.work(55), shop.codes(severe=True)) == ([NEW], [])
    shop.is_broken = False
    assert shop.work(25) == [NEW, RESOLVED]


def test_alert_is_delivered_even_if_its_problem_has_ended(shop, admin_client):
    shop.smtp.replies = ["451 try again later"] * 100
    job = f.JobFactory(queue="typo")
    shop.wait(2)
    job.delete()
    assert shop.wait(17) == []
    assert "could not be delivered" in dashboard(admin_client)
    assert 'backwave_alerts{code="undelivered"' in render_metrics()
    shop.smtp.replies = []
    assert (shop.wait(2), shop.codes()) == ([NEW], [])
    body = shop.smtp.accepted[0].get_content()
    assert all(words in body for words in ("is late", "queue typo", "no longer applies"))


def test_status_is_printed_while_mail_is_down(shop):
    shop.smtp.replies = ["451 try again later"]
    f.JobFactory(queue="typo")
    shop.wait(1)
    Notice.objects.update(next_check_at=None)
    output, errors = StringIO(), StringIO()
    with pytest.raises(SystemExit, match="2"):
        call_command("backwave_status", "--notify", stdout=output, stderr=errors)
    assert "no pump serves it" in output.getvalue()
    assert "try again later" in errors.getvalue()


@pytest.mark.parametrize(
    ("function", "expected"),
    [
        ("page", [(["unserved"], {})]),
        ("page_with_types", [(["unserved"], {"resolved": []}), ([], {"resolved": ["unserved"]})]),
        ("page_and_resolve", [(["unserved"], {"resolved": []}), ([], {"resolved": ["unserved"]})]),
    ],
)
def test_only_a_function_that_asks_hears_of_the_end(shop, settings, function, expected):
    calls.clear()
    settings.BACKWAVE = {**settings.BACKWAVE, "ALERTS": f"{__name__}.{function}"}
    job = f.JobFactory(queue="typo")
    shop.wait(2)
    job.delete()
    shop.wait(17)
    assert calls == expected


@pytest.mark.parametrize("end", ["shutdown", "crash", "deleted lease", "deadline"])
def test_dead_letter_without_an_exception_is_reported(shop, admin_client, end):
    @backwave.job("incidents.charge", at_most_once=end != "deadline")
    def charge():
        if end == "deadline":
            raise backwave.Snooze(600)
        raise Released("shutting down")

    if end == "deleted lease":
        f.JobFactory(wire_name="incidents.charge", state="leased", run=1, at_most_once=True)
    else:
        charge.options(deadline=MINUTE).enqueue()
    if end == "crash":
        shop.harness.crash_pump()
    shop.harness.advance(5 * MINUTE)
    assert Job.objects.get().state == "dead_lettered"
    (subject,) = shop.wait(2)
    assert subject.endswith("(incidents.charge)")
    assert "1 job was dead-lettered" in dashboard(admin_client)
    failures = admin_client.get(reverse("admin:backwave_failuregroup_changelist"))
    assert "incidents.charge" in failures.content.decode()


def test_deadline_makes_an_old_failure_a_new_dead_letter(shop):
    shop.pay.options(deadline=70 * MINUTE).enqueue()
    shop.work(1)
    Job.objects.update(due_at=shop.harness.now + timedelta(1))
    shop.pay.options(retry=ONCE).enqueue()
    assert len(shop.work(2)) == 1
    shop.harness.advance(80 * MINUTE)
    assert len(shop.wait(1)) == 2


def test_missed_run_of_a_second_schedule_is_reported_before_its_next_hourly_run(shop):
    for name in ("nightly", "hourly"):
        now = shop.harness.now
        f.ScheduleFactory(name=name, missed_at=now, next_at=now + timedelta(1))
        shop.wait(9)
    assert "Schedule hourly skipped a run" in shop.smtp.accepted[-1].get_content()


def test_workers_that_stay_dead_after_a_crash_loop_are_reported(shop):
    for minutes in (1, 3, 5):
        end = shop.harness.now - minutes * MINUTE
        times = {"started_at": end - MINUTE, "seen_at": end, "stopped_at": end}
        f.PumpFactory(health="halted", problem=PUMP_DIED_MESSAGE, **times)
    assert len(shop.wait(2)) == 1
    shop.workers.clear()
    assert len(shop.wait(16)) == 2


def test_alert_that_the_function_always_refuses_blocks_no_other(shop, settings):
    calls.clear()
    settings.BACKWAVE = {**settings.BACKWAVE, "ALERTS": f"{__name__}.page_unless_unserved"}
    f.JobFactory(queue="typo", due_at=shop.harness.now)
    failure = {"wire_name": "incidents.pay", "fingerprint": "cause"}
    f.FailureGroupFactory(**failure)
    f.JobFactory(**failure, state="dead_lettered", failed_at=shop.harness.now)
    shop.wait(1)
    for _ in range(4):
        with pytest.raises(Exception, match="unserved"):
            shop.wait(1)
    assert calls == ["failing"]
    assert "undelivered" in shop.codes()


def fill_the_only_slot_for_hours(shop, **lease):
    Pump.objects.update(pool_size=1)
    since, until = shop.harness.now - 120 * MINUTE, shop.harness.now + 10 * MINUTE
    job = f.JobFactory(wire_name="incidents.pay", state="leased", run=1)
    f.LeaseFactory(job=job, pump_id=shop.workers[0], acquired_at=since, expires_at=until, **lease)
    return since


def test_subject_names_hung_and_unroutable_types(shop):
    since = fill_the_only_slot_for_hours(shop)
    f.JobFactory(due_at=since, created_at=since)
    f.JobFactory(wire_name="new", unroutable_since=since, due_at=shop.harness.now + 2.1 * MINUTE)
    assert shop.wait(2) == ["2 new problems (incidents.pay, new)"]


def test_suspect_that_waits_for_its_trial_needs_a_slot_but_is_not_running_or_hung(shop):
    fill_the_only_slot_for_hours(shop, trial="waiting")
    assert shop.codes() == []
    metrics = render_metrics()
    assert 'backwave_queue_jobs{queue="default",state="running"} 0' in metrics
    assert 'backwave_slots_wanted{group="default"} 1' in metrics


def test_many_queues_hide_no_other(shop, settings):
    names, since = [f"a{number}" for number in range(260)], shop.harness.now - 5 * MINUTE
    settings.BACKWAVE = {**settings.BACKWAVE, "MAX_WAIT": "1m"}
    shop.start_worker(queues=names)
    Job.objects.bulk_create(
        f.JobFactory.build(queue=name, due_at=since, created_at=since)
        for name in [*names, "default"]
    )
    assert shop.codes().count("backlog") == 261


@pytest.mark.parametrize("is_default", [True, False])
@pytest.mark.parametrize("propagates", [True, False])
def test_check_warns_of_an_email_for_each_failed_task(
    shop, monkeypatch, settings, propagates, is_default
):
    if is_default:
        settings.BACKWAVE = {}
    logger = logging.getLogger("django.tasks")
    monkeypatch.setattr(logger.parent, "handlers", [AdminEmailHandler()])
    monkeypatch.setattr(logger, "propagate", propagates)
    assert ("backwave.W025" in [each.id for each in run_checks(tags=["backwave"])]) == propagates


def test_second_queue_is_reported_even_if_it_recovers_before_the_next_mail(shop):
    f.JobFactory(queue="typo")
    shop.wait(2)
    job = f.JobFactory(queue="payments")
    shop.wait(3)
    job.delete()
    assert len(shop.wait(13)) == 2
    assert "queue payments" in shop.smtp.accepted[-1].get_content()


def count_attempts(shop, kinds_by_minutes_ago):
    for minutes, kind in kinds_by_minutes_ago.items():
        period = shop.harness.now - minutes * MINUTE
        f.AttemptCountFactory(wire_name="incidents.pay", kind=kind, period=period)


@pytest.mark.parametrize(("minutes_since_success", "mails"), [(20, 1), (240, 1), (400, 0)])
def test_acknowledgement_does_not_silence_a_later_outage(
    shop, admin_client, minutes_since_success, mails
):
    shop.pay.enqueue(), shop.pay.enqueue()
    shop.harness.run_until_idle()
    FailureGroup.objects.update(acknowledged_at=shop.harness.now - 300 * MINUTE)
    count_attempts(shop, {minutes_since_success: "succeeded", 15: "failed", 5: "failed"})
    assert len(shop.wait(2)) == mails
    assert ("keep failing" in dashboard(admin_client)) == bool(mails)


def test_deploy_after_a_single_failure_is_no_streak(shop):
    shop.pay.enqueue(), shop.pay.enqueue()
    shop.harness.run_until_idle()
    Job.objects.update(failed_at=shop.harness.now - 18 * MINUTE)
    count_attempts(shop, {20: "failed", 10: "released"})
    assert shop.codes() == ["retrying"]
