"""Each test provokes a symptom, and checks that the page's command names its cause."""

import re
from datetime import timedelta

import pytest
from django.core.management import CommandError, call_command
from django.db import connection, transaction
from django.db.utils import ConnectionHandler
from django.utils import timezone

import backwave_django as backwave
from backwave_django.jobs.declare.registry import registry
from backwave_django.management.commands.runpumps import Command as RunPumps
from backwave_django.models import Job, Lease, Schedule
from backwave_django.testing import Harness
from tests.release.docs.pages import MANAGE, Guide, assert_shows, manage
from tests.support import factories as f

GUIDE = Guide("operate/troubleshooting.md")
HOUR = timedelta(hours=1)
DoesNotExist = type("Order.DoesNotExist", (Exception,), {"__module__": "shop.models"})


@pytest.fixture(autouse=True)
def _default_settings(project, settings, db):
    settings.BACKWAVE = {}


@pytest.fixture
def charge():
    return backwave.job("orders.charge")(lambda: None)


def why(command, handle):
    return manage(command, replace={command.line.split()[-1]: handle.id})


def why_pending(handle):
    return why(GUIDE.command("backwave_why 01a2b3e1"), handle)


def live_pump(**values):
    now = timezone.now()
    defaults = {"pid": 310, "seen_at": now, "started_at": now - 3 * HOUR, "version": "1.1.0"}
    defaults["wire_names"] = dict(registry.payload_versions())
    return f.PumpFactory.create(**(defaults | values))


def start(handle, pump, *, ago=timedelta(0)):
    """Give the job to a pump, as a claim would."""
    now = timezone.now()
    Job.objects.filter(pk=handle.id).update(state="leased", run=1)
    job = Job.objects.get(pk=handle.id)
    f.LeaseFactory.create(job=job, pump_id=pump.pk, acquired_at=now - ago, expires_at=now + HOUR)


def test_pending_job_has_no_pump(charge):
    assert_shows(GUIDE.command("backwave_why 01a2b3e1").shown, why_pending(charge.enqueue()))


def test_other_reasons_for_a_pending_job(charge):
    pump = live_pump(pool_size=1)
    unserved, delayed = charge.options(queue="mial"), charge.options(delay=HOUR)
    assert "* No pump serves queue mial." in why_pending(unserved.enqueue())
    assert "* The job is due in " in why_pending(delayed.enqueue())
    running, waiting = charge.enqueue(), charge.enqueue()
    assert str(running.id) in why_pending(charge.options(after=running).enqueue())
    start(running, pump)
    assert "is busy" in why_pending(waiting)
    backwave.QueueHandle("default").set_limit(1, actor="ada")
    assert str(running.id) in why_pending(waiting)
    backwave.QueueHandle("default").pause(actor="ada")
    assert "* Queue default is paused." in why_pending(waiting)
    assert "can run orders.new" in why_pending(backwave.job("orders.new")(lambda: None).enqueue())


def test_job_that_was_rolled_back_does_not_exist(charge):
    with transaction.atomic():
        handle = charge.enqueue()
        transaction.set_rollback(True)
    with pytest.raises(CommandError, match="does not exist"):
        why_pending(handle)


def test_duplicate_of_a_successful_job_has_already_succeeded(charge, harness):
    once = charge.options(unique="charge:42", if_duplicate="allow_after_failure")
    once.enqueue()
    harness.run_until_idle()
    assert "The job succeeded" in why_pending(once.enqueue())


def test_stuck_job_is_hung_or_has_lost_its_pump(charge):
    handle = charge.enqueue()
    start(handle, live_pump(call_rate=1), ago=2 * HOUR)
    Lease.objects.update(
        log="09:14:02.118 INFO orders.jobs: calling the bank",
        active_at=timezone.now() - 2 * HOUR,
        stack='  File "orders/jobs.py", line 12, in charge\n    reply = bank.recv(1024)\n',
        sampled_at=timezone.now(),
    )
    explain, status = GUIDE.command("backwave_why 01a2b3e2"), GUIDE.command("with a hung job")
    assert_shows(explain.shown, why(explain, handle))
    assert_shows(status.shown, manage(status))
    Lease.objects.update(expires_at=timezone.now() + HOUR / 240)
    assert "has not been renewed lately" in why(explain, handle)
    Lease.objects.update(expires_at=timezone.now() - HOUR)
    assert "lease on this job expired" in why(explain, handle)


def test_job_that_ran_twice_was_lost_with_its_process(charge, harness):
    handle = charge.enqueue()
    harness.crash_pump()
    harness.advance(minutes=2)
    explain = GUIDE.command("backwave_why 01a2b3e3")
    assert_shows(explain.shown, why(explain, handle))


def test_slow_jobs_wait_for_a_slot(charge):
    pump = live_pump(executing=20)
    for handle in charge.enqueue_many([()] * 520)[:20]:
        start(handle, pump)
    status = GUIDE.command("with a backlog")
    assert_shows(status.shown, manage(status))
    backwave.QueueHandle("default").set_limit(5, actor="ada")
    assert re.search(r"(?m)^default .* limit 5", manage(status))


def test_schedule_is_missing_then_overdue_and_then_skipped(transactional_db):
    due_at = (timezone.now() - 2 * HOUR).replace(minute=0, second=0, microsecond=0)
    nightly = backwave.job("reports.nightly")(lambda: None)
    backwave.schedule(f"0 {due_at.hour} * * *", timezone="UTC", catch_up="skip")(nightly)
    migrate, status = GUIDE.command("migrate"), GUIDE.command("with a late schedule")
    assert_shows(migrate.shown, manage(migrate))
    Schedule.objects.update(next_at=due_at, cursor=due_at - HOUR, created_at=due_at - HOUR)
    assert_shows(status.shown, manage(status, exits=2))
    call_command("runpumps", "--drain")
    assert "Schedule reports.nightly skipped a run." in manage(status)


def test_retry_finds_the_row_that_came_late(charge, harness):
    handle = charge.enqueue()
    harness.fail_next(charge, DoesNotExist)
    harness.advance(minutes=1)
    explain = GUIDE.command("backwave_why 01a2b3e4")
    assert_shows(explain.shown, why(explain, handle))


def test_preflight_names_an_unknown_job_type(charge, monkeypatch):
    charge.enqueue()
    monkeypatch.setattr(registry, "_by_name", {})
    preflight = GUIDE.command("backwave_preflight")
    assert_shows(preflight.shown, manage(preflight, exits=1))


def test_status_lists_a_forgotten_worker():
    live_pump(hostname="old-1", pid=208)
    live_pump()
    status = GUIDE.command("with a forgotten worker")
    for line in status.shown.splitlines():
        assert_shows(line, manage(status))


def test_reload_is_an_option_of_runpumps():
    # Only a command line can start the process that reloads.
    name, *options = GUIDE.command("--reload").line.removeprefix(MANAGE).split()
    assert RunPumps().create_parser("manage.py", name).parse_args(options).reload


def test_dry_run_counts_slots_and_warns_of_the_connection_limit(transactional_db, settings, caplog):
    settings.BACKWAVE = {"GROUPS": {"default": {"POOL_SIZE": 500}}}
    assert "500 slots" in manage(GUIDE.command("--dry-run"))
    assert ("max_connections" in caplog.text) == (connection.vendor == "postgresql")


def test_doctor_finds_jobs_past_their_retention(charge):
    with Harness() as harness:
        charge.enqueue()
        harness.run_until_idle()
    healthy = GUIDE.command("on any machine")
    assert_shows(healthy.shown, manage(healthy))
    Job.objects.update(terminal_at=timezone.now() - timedelta(days=8))
    doctor = GUIDE.command("with old jobs")
    assert_shows(doctor.shown, manage(doctor))


def test_metrics_and_status_show_processes_that_grow_and_die():
    live_pump(memory_bytes=2**30)
    metrics = GUIDE.command("backwave_metrics")
    assert_shows(metrics.shown, manage(metrics))
    for minutes in (2, 4, 6):
        at = timezone.now() - timedelta(minutes=minutes)
        live_pump(pid=minutes, started_at=at, seen_at=at, memory_bytes=2**30)
    status = manage(GUIDE.command("with a forgotten worker"), exits=2)
    assert "keep dying" in status
    assert "1,024 MB" in status


def test_check_warns_of_sqlite_with_a_short_timeout(monkeypatch, tmp_path):
    databases = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": tmp_path / "db"}}
    databases["default"]["OPTIONS"] = {"timeout": 5}
    monkeypatch.setattr(
        "backwave_django.checks.databases.connections", ConnectionHandler(databases)
    )
    assert "backwave.W002" in manage(GUIDE.command("py check"))
