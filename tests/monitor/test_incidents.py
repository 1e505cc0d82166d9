"""Health names the one cause of a generated incident, and no other."""

import threading
from contextlib import contextmanager
from datetime import timedelta
from io import StringIO

import pytest
from django.contrib.auth.models import Permission
from django.core.management import CommandError, call_command
from django.db import connection, transaction
from django.db.models import F
from django.test import override_settings
from django.test.utils import CaptureQueriesContext
from django.urls import reverse
from django.utils import timezone

import backwave_django as backwave
from backwave_django import monitor, views
from backwave_django.core.groups import PumpStopConditions
from backwave_django.models import Job, Lease, Pump
from backwave_django.monitor import pumps
from backwave_django.monitor.health import alerts, doctor, running_jobs, stall_detector
from backwave_django.monitor.health.metrics import render_metrics
from backwave_django.monitor.health.running_jobs import RunningJob
from backwave_django.monitor.health.stall_detector import StallDetector
from backwave_django.monitor.queues import QueueView
from tests.support import factories as f
from tests.support.monitor.incidents import FAULTS, build_system_state
from tests.support.pumps.running import RunningNode
from tests.support.scale import SCALE
from tests.support.variants import long_except
from tests.support.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.django_db]

BATCH = 40
BATCHES = range(0, 3 * BATCH * SCALE, BATCH)
PAGE = reverse("admin:app_list", args=["backwave"])


@contextmanager
def incident(seed):
    with transaction.atomic():
        settings, finding, stories = build_system_state(seed)
        with override_settings(BACKWAVE=settings):
            yield finding, f"seed {seed}: {stories}"
        transaction.set_rollback(True)


def severe(found):
    return [alert for alert in found if alert.severe]


def check(seed):
    with incident(seed) as (finding, story):
        found = severe(monitor.compute_alerts(clock=timezone.now()))
        assert [alert.code for alert in found] == ([finding.code] if finding else []), story
        assert all(finding.words in alert.text for alert in found), story
        assert not any("calm" in alert.text for alert in found), story


def check_each(seeds):
    for seed in seeds:
        check(seed)


@pytest.mark.parametrize("first", long_except(BATCHES, *BATCHES[::3]))
def test_exactly_the_cause_is_named(first):
    check_each(range(first, first + BATCH))


def exit_code_of_status():
    try:
        call_command("backwave_status", stdout=StringIO())
    except SystemExit as ended:
        return ended.code
    return 0


@pytest.mark.parametrize(
    "seed", long_except(range(len(FAULTS) + 1), *range(0, len(FAULTS), 4), len(FAULTS))
)
def test_all_who_are_asked_agree(seed, rf, admin_client):
    with incident(seed) as (finding, _story):
        clock, codes = timezone.now(), [finding.code] if finding else []
        answer = views.health(rf.get("/"))
        assert answer.content.decode().split() == (codes or ["ok"])
        assert (answer.status_code, exit_code_of_status()) == ((503, 2) if codes else (200, 0))
        assert monitor.status(clock=clock)["healthy"] is not bool(codes)
        problems = monitor.find_problems(clock=clock).problems
        assert [problem.alert.code for problem in problems] == codes
        examined = severe(doctor.run_diagnostics(node_clock=clock))
        assert [each.code for each in examined if "." not in each.code] == codes
        metrics = render_metrics()
        assert f"backwave_healthy{{}} {int(not codes)}\n" in metrics
        assert all(f'backwave_alerts{{code="{code}",severe="true"}} 1' in metrics for code in codes)
        with CaptureQueriesContext(connection) as queries:
            page = admin_client.get(PAGE)
        assert sum(row.bad for row in page.context["alerts"]) == len(codes)
        assert sum("backwave_" in query["sql"] for query in queries) <= 30


@pytest.mark.long
@pytest.mark.parametrize("model", ["queue", "pump"])
def test_people_who_may_see_neither_jobs_nor_schedules_read_no_job_types(
    model, client, django_user_model
):
    user = django_user_model.objects.create(username="sam", is_staff=True)
    user.user_permissions.add(
        Permission.objects.get(codename=f"view_{model}", content_type__app_label="backwave")
    )
    client.force_login(user)
    for seed in range(len(FAULTS)):
        with incident(seed) as (_finding, story):
            rows = client.get(PAGE).context["alerts"]
            assert rows, story
            assert "trouble.work" not in str(rows), story


BUGS = {
    "nothing hangs": (StallDetector, "hung_jobs", frozenset()),
    "progress is ignored": (RunningJob, "last_progress_at", property(lambda job: job.acquired_at)),
    "the past of a type is ignored": (running_jobs, "_HUNG_RUN_TIME_FACTOR", 0),
    "a closed queue needs a pump": (
        QueueView,
        "is_blocked_from_starting",
        property(lambda view: view.paused),
    ),
    "limits hold nothing back": (stall_detector, "_limits_allow_start", lambda *_, **__: True),
    "a resumed queue is late": (
        StallDetector,
        "_was_queue_recently_blocked",
        lambda *_, **__: False,
    ),
    "nothing starves": (StallDetector, "_has_run_jobs_recently", lambda *_, **__: True),
    "a deploy fails": (alerts, "DEPLOY_GRACE_PERIOD", timedelta(0)),
    "a halted group passes": (alerts, "_is_worker_group_down", lambda *_: False),
    "cron is an outage": (alerts, "_is_in_no_pump_grace_period", lambda *_: False),
    "deaths are forgotten": (pumps, "_CRASH_LOOP_MIN_DEATHS", 100),
}


@pytest.mark.parametrize("bug", BUGS)
def test_incidents_catch_a_known_bug(bug, monkeypatch):
    monkeypatch.setattr(*BUGS[bug])
    with pytest.raises(AssertionError, match="seed"):
        check_each(range(3 * BATCH))


def test_moving_backlog_and_lone_hung_job_are_shown_without_failing():
    now = timezone.now()
    pump = f.PumpFactory(seen_at=now, call_rate=1)
    f.LeaseFactory(pump_id=pump.pk, expires_at=now + timedelta(hours=1))
    f.JobFactory(), f.AttemptCountFactory()
    found = monitor.compute_alerts(clock=now)
    assert [(each.code, each.severe) for each in found] == [("backlog", False), ("hung", False)]


def test_memory_of_the_largest_running_process_is_a_metric():
    for size, stopped_at in ((5, None), (7, None), (9, timezone.now())):
        f.PumpFactory(seen_at=timezone.now(), memory_bytes=size, stopped_at=stopped_at)
    assert 'backwave_memory_bytes{group="default"} 7\n' in render_metrics()


@pytest.mark.database("postgresql")
@pytest.mark.django_db(transaction=True)
def test_status_fails_while_a_table_is_locked(monkeypatch):
    monkeypatch.setattr("backwave_django.monitor.database.TIMEOUT_SECONDS", 0.2)
    other = connection.copy()
    try:
        other.cursor().execute(f"BEGIN; LOCK TABLE {Lease._meta.db_table}")
        with pytest.raises(CommandError, match="did not respond in time") as caught:
            call_command("backwave_status", stdout=StringIO())
    finally:
        other.close()
    assert caught.value.returncode == 2


ANSWER, REPORT = threading.Event(), threading.Event()


@backwave.job("incidents.sync")
def sync(ctx: backwave.JobContext = backwave.context()) -> None:
    while not (ANSWER.wait(0.02) or ctx.cancelled):
        if REPORT.is_set():
            ctx.progress(1)


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("remedy", ["progress", "timeout"])
def test_jobs_of_a_real_pump_hang_until_the_remedy_is_followed(remedy):
    def codes():
        return [
            alert.code for alert in severe(monitor.compute_alerts(clock=monitor.database_clock()))
        ]

    ANSWER.clear(), REPORT.clear()
    sync.enqueue_many([()] * 3)
    with RunningNode(POOL_SIZE=2, HEARTBEAT_INTERVAL=0.1, SHUTDOWN_TIMEOUT=0):
        until(lambda: Lease.objects.count() == 2)
        assert codes() == []
        Lease.objects.update(acquired_at=F("acquired_at") - timedelta(hours=12))
        assert codes() == []
        earlier = timezone.now() - timedelta(hours=3)
        Job.objects.update(due_at=earlier, created_at=earlier)
        Pump.objects.update(started_at=earlier)
        assert codes() == ["hung"]
        if remedy == "progress":
            REPORT.set()
            until(lambda: codes() == [])
    if remedy == "timeout":
        with RunningNode(POOL_SIZE=2, TIMEOUT=0.1):
            until(lambda: Job.objects.filter(spent__gt=0).count() == 3)
            assert codes() == []
    ANSWER.set()


@pytest.mark.django_db(transaction=True)
def test_long_job_that_keeps_a_spent_pump_from_ending_is_named():
    def found():
        return severe(monitor.compute_alerts(clock=monitor.database_clock()))

    ANSWER.clear(), REPORT.set()
    sync.enqueue_many([()] * 2)
    with RunningNode(
        stop=PumpStopConditions(max_jobs=1), HEARTBEAT_INTERVAL=0.1, SHUTDOWN_TIMEOUT=0
    ):
        until(Lease.objects.exclude(active_at=None).exists)
        assert found() == []
        earlier = timezone.now() - timedelta(hours=3)
        Job.objects.update(due_at=earlier, created_at=earlier)
        Lease.objects.update(acquired_at=earlier)
        Pump.objects.update(started_at=earlier)
        (alert,) = until(found)
        assert (alert.code, "waiting for incidents.sync" in alert.text) == ("unclaimed", True)
        assert alert.remedy.startswith("Start a pump")
        ANSWER.set()
