from datetime import UTC, date, datetime, timedelta
from io import StringIO
from unittest.mock import Mock, call

import pytest
from django.contrib.auth.models import User
from django.core.management import call_command
from django.db.models.signals import post_delete
from django.test.utils import isolate_apps

import backwave_django as backwave
from backwave_django.core.cron import normalize_timezone_name
from backwave_django.models import Schedule
from backwave_django.testing import Harness
from tests.release.docs.pages import Guide, assert_shows, manage

GUIDE = Guide("write/schedules.md")

# SQLite cannot migrate inside a transaction.
pytestmark = pytest.mark.django_db(transaction=True)


def test_schedules_run_after_migrate(project, mailoutbox):
    project.module("reports", exports=Mock())
    project.run(GUIDE.block("def nightly"))
    jobs = project.run(GUIDE.block("def cleanup"))
    command = GUIDE.command("migrate")
    assert_shows(command.shown, manage(command))
    with Harness(now=datetime(2025, 3, 1, 0, 30, tzinfo=UTC)) as harness:
        harness.advance(minutes=29)
        assert mailoutbox == []
        harness.advance(minutes=1)
        assert [mail.subject for mail in mailoutbox] == ["Report of 2025-03-01"]
        assert jobs.exports.delete_older_than.mock_calls == [call(30)] * 2
        assert jobs.nightly.enqueue().wait(1).state == "succeeded"


def test_payroll_runs_every_other_friday(project, mailoutbox):
    project.module("reports", exports=Mock())
    project.run(GUIDE.block("def nightly"))
    project.run(GUIDE.block("def cleanup"))
    project.run(GUIDE.block("def payroll"))
    manage(GUIDE.command("migrate"))
    with Harness(now=datetime(2027, 1, 1, 8, tzinfo=UTC), schedules=["reports.payroll"]) as harness:
        assert [harness.advance(weeks=1) for _week in range(4)] == [1, 0, 1, 0]
    assert [mail.subject for mail in mailoutbox] == ["Payroll"] * 2


@pytest.fixture
def jobs(project, monkeypatch):
    monkeypatch.setattr(post_delete, "receivers", post_delete.receivers.copy())
    project.module("reports", exports=Mock())
    project.run(GUIDE.block("def nightly"))
    project.run(GUIDE.block("def cleanup"))
    yield project.run(GUIDE.block("def send_report"))
    post_delete.sender_receivers_cache.clear()


@pytest.fixture
def views(project, jobs):
    return project.run(GUIDE.block("def choose_time"))


@pytest.fixture
def choose(views, rf, admin_user):
    def choose(at, zone="Asia/Tokyo"):
        request = rf.post("/", {"at": at, "zone": zone})
        request.user = admin_user
        return views.choose_time(request).status_code

    return choose


@pytest.fixture
def harness(jobs):
    """It is 07:00 on 1 March in Tokyo. The date in UTC changes two hours later."""
    with Harness(now=datetime(2025, 2, 28, 22, tzinfo=UTC), strict=True) as harness:
        yield harness


def test_customer_chooses_the_time_of_the_report(jobs, views, choose, harness, admin_user):
    assert {choose("07:30", zone) for zone in ("localtime", "Factory", "Mars")} == {400}
    assert list(map(normalize_timezone_name, views.ZONES)) == views.ZONES
    assert choose("07:30") == 200
    assert harness.advance(minutes=29) == 0
    harness.advance(minutes=1)
    assert (choose(""), harness.advance(days=2)) == (200, 0)
    assert jobs.exports.send_to.mock_calls == [call(admin_user.pk, date(2025, 3, 1))]


@pytest.mark.parametrize(("old", "new", "today"), [("08:00", "10:00", 1), ("10:00", "08:00", 0)])
def test_moving_the_time_at_nine_sends_no_second_report(jobs, choose, harness, *, old, new, today):
    choose(old)
    harness.advance(hours=2)
    choose(new)
    harness.advance(hours=2)
    assert jobs.exports.send_to.call_count == today
    harness.advance(days=1)
    assert jobs.exports.send_to.call_count == today + 1


def test_deleted_user_gets_neither_a_retry_nor_further_reports(jobs, choose, harness, admin_user):
    harness.raises = False
    jobs.exports.send_to.side_effect = ConnectionError
    choose("08:00")
    harness.advance(hours=1)
    admin_user.delete()
    harness.advance(days=2)
    assert jobs.exports.send_to.call_count == 1
    assert not Schedule.objects.filter(name__startswith="report:").exists()


def test_user_who_is_deleted_through_a_proxy_model_loses_the_schedule(
    jobs, choose, harness, admin_user
):
    with isolate_apps("testproject.shop"):

        class Staff(User):
            class Meta:
                app_label = "shop"
                proxy = True

    choose("08:00")
    Staff.objects.get(pk=admin_user.pk).delete()
    harness.advance(hours=2)
    assert not Schedule.objects.filter(name__startswith="report:").exists()
    jobs.exports.send_to.assert_not_called()


@pytest.mark.parametrize(("retention", "reports"), [("3 hours", 2), ("1 day", 1)])
def test_key_of_a_report_needs_a_day_of_retention(jobs, choose, settings, retention, reports):
    settings.BACKWAVE = {"RETENTION": {"SUCCEEDED": retention}}
    with Harness(now=datetime(2025, 2, 28, 22, tzinfo=UTC)) as harness:
        choose("08:00")
        harness.advance(hours=2)
        choose("23:00")
        harness.advance(hours=13)
        call_command("backwave_purge", stdout=StringIO())  # The harness itself deletes nothing.
        harness.advance(hours=2)
    assert jobs.exports.send_to.call_count == reports


def test_job_type_with_a_unique_key_gets_no_schedule(jobs, admin_user):
    job = jobs.send_report.s(admin_user.pk, date(2025, 3, 1))
    for create in (backwave.add_schedule, backwave.save_schedule):
        with pytest.raises(backwave.UsageError, match="unique"):
            create("report", "0 8 * * *", job=job)


def test_run_that_makes_up_for_several_has_the_latest_time(project, mailoutbox):
    project.run(GUIDE.block("def nightly"))
    manage(GUIDE.command("migrate"))
    start = datetime(2025, 3, 1, 0, 30, tzinfo=UTC)
    with Harness(now=start) as harness:
        harness.advance(hours=1)
    with Harness(now=start + timedelta(days=3, hours=6)) as harness:
        harness.run_until_idle()
    assert [mail.subject for mail in mailoutbox] == ["Report of 2025-03-01", "Report of 2025-03-04"]
