"""``save_schedule`` and ``delete_schedule``, and what many schedules cost."""

import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import pytest
from django.db import connections, transaction
from django.db.models import Count
from django.db.models.signals import post_init
from django.tasks import task
from django.urls import reverse
from django.utils import translation

import backwave_django as backwave
from backwave_django import monitor
from backwave_django.core.driver import maintenance
from backwave_django.jobs.schedules import schedules
from backwave_django.models import Job, Schedule
from backwave_django.monitor import database_clock
from backwave_django.store import default_store
from backwave_django.store.declared_schedules import sync_schedules
from backwave_django.testing import Harness
from tests.admin.conftest import checked_html, confirm_action
from tests.support import factories as f
from tests.support.pumps.running import RunningNode
from tests.support.waiting import PATIENCE_SECONDS, until

pytestmark = pytest.mark.django_db
NIGHT = datetime(2025, 3, 1, 1, 59, tzinfo=UTC)
DAY = timedelta(days=1)
SENT: list[tuple[int, str | None]] = []


@backwave.job("saved.report")
def report(customer: int) -> None:
    SENT.append((customer, translation.get_language()))


@task(takes_context=True, priority=3)
def digest(context, customer=0):
    SENT.append((customer, context.task_result.task.priority))


@pytest.fixture(autouse=True)
def _fresh(monkeypatch):
    monkeypatch.setattr(schedules, "_declared", [])
    SENT.clear()


def save(name="report:7", cron="0 2 * * *", **given):
    backwave.save_schedule(name, cron, **{"job": report.s(7), "timezone": "UTC", **given})


def copy_schedule(count, **values):
    row = Schedule.objects.values().get(name="report:7")
    copies = (Schedule(**row | values | {"name": f"copy:{n:06}"}) for n in range(count))
    Schedule.objects.bulk_create(copies, batch_size=500)


@pytest.mark.parametrize("chosen", [True, [report], ["report:7"]])
def test_schedule_runs_in_the_language_of_its_save_until_it_is_deleted(settings, chosen):
    language = ("django.utils.translation.get_language", "django.utils.translation.override")
    settings.BACKWAVE = {"CARRY": {"language": language}}
    with Harness(now=NIGHT, schedules=chosen) as harness:
        with translation.override("fr"):
            save(job=report.options(queue="elsewhere").s(7))
        sync_schedules(default_store(), now=harness.now)
        harness.advance(days=2)
        assert [backwave.delete_schedule("report:7") for _ in range(2)] == [True, False]
        harness.schedules = True
        harness.advance(days=2)
    assert SENT == [(7, "fr")] * 2


def test_django_task_runs_on_a_saved_schedule():
    with Harness(now=NIGHT) as harness:
        save("plain", job=digest)
        save("call", job=backwave.job_of(digest).s(7))
        with pytest.raises(backwave.InvalidOption, match="job_of"):
            save("changed", job=digest.using(priority=9))
        harness.advance(days=1)
    assert sorted(SENT) == [(0, 3), (7, 3)]


def test_save_and_delete_are_rolled_back_with_their_transaction():
    save()
    with transaction.atomic():
        save("other")
        backwave.delete_schedule("report:7")
        transaction.set_rollback(True)
    assert [row.name for row in Schedule.objects.all()] == ["report:7"]


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ({"cron": "61 * * * *"}, "minute"),
        ({"cron": None}, "pass a cron expression"),
        ({"timezone": "Mars/Olympus"}, "timezone"),
        ({"timezone": ""}, "timezone"),
        ({"name": None}, "1 to 200"),
        ({"name": "x" * 201}, "1 to 200"),
        ({"name": "a\0"}, "NUL"),
        ({"name": "declared"}, "your code declares"),
        ({"name": "by hand"}, "an operator created it"),
        ({"job": report}, "customer"),
        ({"job": print}, "pass a job type"),
        ({"catch_up": "all"}, "coalesce"),
        ({"no_overlap": "no"}, "True or False"),
    ],
)
def test_bad_input_is_refused_and_stores_nothing(given, message):
    backwave.add_schedule("declared", every=60, job=report.s(1))
    f.ScheduleFactory.create(name="by hand")
    with pytest.raises(backwave.UsageError, match=message):
        save(**given)
    assert [row.wire_name for row in Schedule.objects.all()] == ["shop.nightly"]


def test_late_declaration_names_save_schedule(caplog):
    backwave.add_schedule("in a view", every=60, job=report.s(1))
    assert "has no effect" in caplog.text
    assert "backwave.save_schedule" in caplog.text


@pytest.mark.parametrize("button", ["run", "acknowledge"])
def test_skipped_run_is_logged_and_shown_until_somebody_acts(admin_client, caplog, button):
    with Harness(now=NIGHT):
        save(catch_up="skip")
    with Harness(now=NIGHT + timedelta(minutes=7)) as harness:
        assert harness.run_until_idle() == 0
        assert "schedule 'report:7' skipped 1 late run" in caplog.text
        (alert,) = monitor.compute_alerts(clock=harness.now)
        assert (alert.code, alert.severe) == ("missed", False)
        page = admin_client.get(reverse("admin:app_list", args=["backwave"]))
        assert "Run now" in checked_html(page)
        confirm_action(
            admin_client, reverse(f"admin:backwave_schedule_{button}", args=["report_3A7"])
        )
        assert harness.run_until_idle() == (button == "run")
        assert monitor.compute_alerts(clock=harness.now) == ()


def test_runs_that_a_clock_change_takes_are_logged(caplog):
    with Harness(now=datetime(2025, 3, 29, 1, 30, tzinfo=UTC)) as harness:
        save(cron="0 2,3 * * *", timezone="Europe/Berlin")
        assert harness.advance(days=1) == 2
    assert caplog.text.count("schedule 'report:7' loses runs") == 1


@pytest.mark.slow
def test_nothing_reads_all_schedules_and_problems_among_them_are_found(admin_client):
    save()
    copy_schedule(3000)
    now, read = database_clock(), []
    Schedule.objects.filter(name="copy:002000").update(next_at=now - DAY)
    Schedule.objects.filter(name="copy:002001").update(next_at=None, problem="bad")
    Schedule.objects.filter(name__gt="copy:002500").update(missed_at=now)

    def count(**_):
        read.append(1)

    post_init.connect(count, sender=Schedule)
    codes = [alert.code for alert in monitor.compute_alerts(clock=now)]
    assert sorted(code for code in codes if code != "missed") == ["overdue", "schedule", "stopped"]
    assert codes.count("missed") >= 50
    page = reverse("admin:backwave_schedule_changelist")
    assert "only some schedules" in checked_html(admin_client.get(page))
    assert "copy:001234" in checked_html(admin_client.get(page, {"from": "copy:001234"}))
    assert not monitor.find_unrunnable_work()[0]
    assert len(read) < 2000


def test_preflight_finds_each_shape_of_call_that_the_code_cannot_run():
    for name, job in {"a": report.s(1), "b": report.s(2)}.items():
        save(name, job=job)
    renamed = Schedule.objects.get(name="a").payload.replace("customer", "client")
    save("c", job=report.options(queue="mail").s(3))
    Schedule.objects.filter(name="c").update(payload=renamed)
    assert [each.schedule for each in monitor.find_unrunnable_work()[0]] == ["c"]


@pytest.mark.django_db(transaction=True)
def test_concurrent_saves_of_one_name_all_succeed():
    barrier = threading.Barrier(3, timeout=PATIENCE_SECONDS)

    def run(number):
        try:
            for round_ in range(8):
                barrier.wait()
                with transaction.atomic():
                    save(f"report:{round_ // 2}", f"{number} 2 * * *")
                    report.enqueue(number)
        finally:
            connections.close_all()

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(run, range(3)))
    assert (Schedule.objects.count(), Job.objects.count()) == (4, 24)


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(
    "count",
    [
        pytest.param(1000, marks=pytest.mark.slow),
        pytest.param(10_000, marks=pytest.mark.long),
    ],
)
@pytest.mark.timeout(600)
def test_schedules_due_together_run_once_while_other_work_goes_on(count, monkeypatch):
    monkeypatch.setattr(maintenance, "PURGE_INTERVAL", timedelta(seconds=0.1))
    monkeypatch.setattr(maintenance, "DUE_SCHEDULES_BATCH", count // 100)
    save(cron=None, every=DAY, catch_up="coalesce", job=report.options(priority=-1).s(7))
    now = database_clock().replace(microsecond=0)
    long_ago = now - 100 * DAY
    call = {"wire_name": "saved.report", "payload": '{"args": [1], "kwargs": {}}'}
    minted = Job.objects.filter(schedule__startswith="copy:")
    often = {"HEARTBEAT_INTERVAL": 0.1, "MAINTENANCE_INTERVAL": 0.1}

    def create_lost_job():
        with transaction.atomic():
            job = f.JobFactory.create(state="leased", run=1, **call)
            f.LeaseFactory.create(job=job, expires_at=long_ago)
        return job

    with RunningNode(**often), RunningNode(**often):
        # A new pump waits before it recovers leases, and the runs may take less time than that.
        create_lost_job()
        until(lambda: SENT)
        SENT.clear()
        with transaction.atomic():
            copy_schedule(count, created_at=now - DAY, cursor=now - DAY, next_at=now)
            old = f.JobFactory.create(state="succeeded", terminal_at=long_ago)
            lost = create_lost_job()
            ordinary = report.enqueue(2)
        others = Job.objects.filter(pk__in=[old.pk, lost.pk, ordinary.id])
        until(lambda: list(others.values_list("state", flat=True)) == ["succeeded"] * 2)
        assert Schedule.objects.filter(next_at=now).exists() or count < 10_000
        for part in range(1, 101):
            until(lambda part=part: len(SENT) - 2 >= count * part // 100)
    runs = minted.values("schedule").annotate(jobs=Count("pk")).values_list("jobs", flat=True)
    assert list(runs) == [1] * count
    assert [customer for customer, _ in SENT].count(7) == count
