"""Metrics and health, as monitoring systems read them."""

import asyncio
import re
from datetime import timedelta
from io import StringIO

import pytest
from django.core.management import call_command
from django.db import OperationalError, connection
from django.test import RequestFactory
from django.urls import path
from prometheus_client.openmetrics.parser import text_string_to_metric_families

import backwave_django as backwave
from backwave_django import monitor, operations, views
from backwave_django.core.actions import Actor
from backwave_django.core.errors import ConfigurationError
from backwave_django.core.lifecycle.attempt_counts import (
    DURATION_BUCKET_BOUNDS,
    AttemptCountAccumulator,
)
from backwave_django.core.lifecycle.outcomes import OutcomeKind
from backwave_django.models import Job, Pump
from backwave_django.store import default_store
from backwave_django.store.claim import parking
from tests.support.factories import (
    BucketFactory,
    JobFactory,
    LeaseFactory,
    LimitFactory,
    PumpFactory,
    QueueFactory,
)
from tests.support.paths import ROOT
from tests.support.pumps.running import RunningNode
from tests.support.waiting import until

DOCS = ROOT / "docs" / "monitoring"
NAME = re.compile(r"\bbackwave_\w+")

pytestmark = pytest.mark.django_db

ODD = 'odd"\\\nname'
GROUPS = {"web": {"QUEUES": ["default", "mail"]}, "bulk": {"QUEUES": ["imports"]}}

urlpatterns = [
    path("health", views.health),
    path("metrics", views.metrics(token="s3cret")),  # noqa: S106 - of the test
    path("open", views.metrics(token=None)),
]
TOKEN = {"Authorization": "Bearer s3cret"}


@pytest.fixture
def clock():
    return monitor.database_clock()


def sample(name, **labels):
    """Return the value of one sample of what the command prints."""
    out = StringIO()
    call_command("backwave_metrics", stdout=out)
    for family in text_string_to_metric_families(out.getvalue()):
        for each in family.samples:
            if (each.name, each.labels) == (name, labels):
                return each.value
    raise AssertionError(f"no {name} {labels} in:\n{out.getvalue()}")


def end(store, at, kind, *, ran=2.0):
    counts, started_at = AttemptCountAccumulator(), at - timedelta(seconds=ran)
    due_at = started_at - timedelta(seconds=0.02)
    counts.add(ODD, "mail", kind, due_at=due_at, started_at=started_at, finished_at=at)
    store.add_attempt_counts(counts.take())


def test_attempts_are_counted_by_outcome_with_histograms(clock):
    store = default_store()
    for days in range(3):
        end(store, clock - timedelta(days=days), OutcomeKind.SUCCEEDED)
    end(store, clock, OutcomeKind.FAILED, ran=200_000.0)
    end(store, clock, OutcomeKind.UNDECODABLE, ran=0)
    where = {"type": ODD, "queue": "mail"}
    assert sample("backwave_attempts_total", **where, outcome="succeeded") == 3
    assert sample("backwave_attempts_total", **where, outcome="undecodable") == 1
    buckets = [
        sample("backwave_attempt_run_seconds_bucket", **where, le=bound)
        for bound in ("1.0", "3.0", "10000.0", "+Inf")
    ]
    assert buckets == [0, 3, 3, 4]
    assert sample("backwave_attempt_run_seconds_sum", **where) == 200_006
    assert (
        sample("backwave_attempt_wait_seconds_bucket", **where, le=str(DURATION_BUCKET_BOUNDS[1]))
        == 4
    )


def test_rules_and_dashboard_ask_for_metrics_that_there_are(clock):
    end(default_store(), clock, OutcomeKind.SUCCEEDED)
    PumpFactory.create(seen_at=clock)
    out = StringIO()
    call_command("backwave_metrics", stdout=out)
    there = set(NAME.findall(out.getvalue()))
    for page in (DOCS / "alerts.yml", DOCS / "dashboard.json"):
        asked = set(NAME.findall(page.read_text(encoding="utf-8"))) - {
            "backwave_status",
            "backwave_why",
        }
        assert asked
        assert asked <= there, page


def test_status_shows_how_attempts_ended_in_the_last_hour(clock):
    for minutes in (1, 10, 70):
        end(default_store(), clock - timedelta(minutes=minutes), OutcomeKind.SUCCEEDED)
    end(default_store(), clock, OutcomeKind.LAPSED)
    out = StringIO()
    call_command("backwave_status", stdout=out)
    assert (
        "attempts in the last hour: 2 succeeded, 1 lost when its process died\n" in out.getvalue()
    )


def test_an_autoscaler_reads_how_many_slots_a_group_could_use(clock, settings):
    settings.BACKWAVE = {"GROUPS": GROUPS}
    JobFactory.create_batch(3, queue="default")
    JobFactory.create(queue="default", due_at=clock + timedelta(hours=1))
    LeaseFactory.create(queue="default")
    JobFactory.create_batch(5, queue="mail")
    LimitFactory.create(key="queue:mail", limit=2)
    JobFactory.create_batch(2, queue="imports")
    assert sample("backwave_slots_wanted", group="web") == 3 + 1 + 2
    assert sample("backwave_slots_wanted", group="bulk") == 2
    assert sample("backwave_pumps", group="bulk") == 0
    QueueFactory.create(name="imports", paused=True)
    assert sample("backwave_slots_wanted", group="bulk") == 0
    assert sample("backwave_queue_open", queue="imports") == 0
    assert sample("backwave_queue_jobs", queue="imports", state="due") == 2
    assert sample("backwave_jobs", state="scheduled") == 11


def test_jobs_that_the_limit_of_their_key_holds_back_want_no_slots(clock):
    LimitFactory.create(key="tenant:*", limit=3)
    running = JobFactory.create(state="leased", run=1, limit_key="tenant:1")
    LeaseFactory.create(
        job=running,
        limit_key="tenant:1",
        pump_id=PumpFactory.create(seen_at=clock).pk,
        expires_at=clock + timedelta(hours=1),
    )
    for key, jobs in (("tenant:1", 9), ("tenant:2", 9), ("tenant:3", 1), ("free", 4), (None, 5)):
        JobFactory.create_batch(jobs, limit_key=key)
    assert sample("backwave_slots_wanted", group="default") == 3 + 3 + 1 + 4 + 5


@pytest.mark.urls(__name__)
def test_monitors_need_no_login(client, settings):
    required = "django.contrib.auth.middleware.LoginRequiredMiddleware"
    settings.MIDDLEWARE = [*settings.MIDDLEWARE, required]
    JobFactory.create()
    assert client.get("/health").status_code == 503
    assert client.get("/metrics").status_code == 401
    assert client.get("/metrics", headers=TOKEN).status_code == 200
    assert client.get("/open").status_code == 302


@pytest.mark.urls(__name__)
@pytest.mark.parametrize("url", ["/health", "/metrics"])
def test_an_outage_is_named_despite_atomic_requests(url, client, monkeypatch):
    def refuse(*_args):
        raise OperationalError("connection refused")

    monkeypatch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", value=True)
    with connection.execute_wrapper(refuse):
        assert "database" in client.get(url, headers=TOKEN).content.decode()


def test_the_fleet_is_counted_by_group(clock):
    PumpFactory.create_batch(2, seen_at=clock, executing=3)
    PumpFactory.create(seen_at=clock - timedelta(hours=1), executing=5)
    found = [sample(f"backwave_{name}", group="default") for name in ("pumps", "slots_in_use")]
    assert found == [2, 6]
    JobFactory.create(due_at=clock - timedelta(minutes=2))
    assert sample("backwave_oldest_due_seconds", queue="default") >= 120


def test_metrics_are_for_those_who_know_the_token():
    view = views.metrics(token="s3cret")  # noqa: S106 - of the test
    for given, status in (("", 401), ("Bearer wrong", 401), ("Bearer s3cret", 200)):
        assert (
            view(RequestFactory().get("/", headers={"Authorization": given})).status_code == status
        )
    assert views.metrics(token=None)(RequestFactory().get("/")).status_code == 200
    with pytest.raises(ConfigurationError, match="empty"):
        views.metrics(token="")


def health():
    response = views.health(RequestFactory().get("/"))
    return response.status_code, response.content.decode()


def test_health_is_bad_while_work_is_not_being_done_and_recovers(clock):
    JobFactory.create()
    assert health() == (503, "unserved\n")
    PumpFactory.create(seen_at=clock)
    assert health() == (200, "ok\n")


@pytest.mark.urls(__name__)
def test_failing_health_check_sends_no_error_mail(client, settings, mailoutbox):
    settings.ADMINS = ["ada@example.com"]
    JobFactory.create()
    assert (client.get("/health").status_code, mailoutbox) == (503, [])


def test_doctor_names_the_groups_without_a_pump(clock, settings):
    settings.BACKWAVE = {**settings.BACKWAVE, "GROUPS": GROUPS}
    PumpFactory.create(group="bulk", seen_at=clock, stopped_at=clock)
    PumpFactory.create(group="web", seen_at=clock)
    call_command("backwave_doctor", stdout=(output := StringIO()))
    assert re.findall(r"Worker group (\w+) has no running pump", output.getvalue()) == ["bulk"]


def test_a_halted_pump_is_not_a_problem_once_it_was_replaced(clock):
    def found():
        return [(alert.code, alert.severe) for alert in monitor.compute_alerts(clock=clock)]

    hour, minute = timedelta(hours=1), timedelta(minutes=1)
    halted = {"health": "halted", "seen_at": clock - minute, "stopped_at": clock - minute}
    PumpFactory.create_batch(2, **halted, started_at=clock - hour)
    assert found() == [("halted", True)] * 2
    assert health() == (503, "halted\n")
    PumpFactory.create(seen_at=clock, started_at=clock - hour)
    assert found() == [("halted", False)] * 2, "others of the group work on"
    assert sample("backwave_group_health", group="default", health="degraded") == 1
    PumpFactory.create(seen_at=clock, started_at=clock)
    assert found() == [("halted", False)]
    PumpFactory.create(group="other", seen_at=clock, started_at=clock)
    assert found() == [("halted", False)]
    PumpFactory.create(seen_at=clock, started_at=clock)
    assert found() == []
    assert sample("backwave_group_health", group="default", health="healthy") == 1
    Pump.objects.filter(stopped_at=None).update(health="stopped", stopped_at=clock)
    assert found() == []
    assert sample("backwave_group_health", group="default", health="stopped") == 1


def test_jobs_are_counted_by_type_and_unknown_types_share_one_label():
    for key in (None, "gateway"):
        JobFactory.create(wire_name="shop.charge", limit_key=key)
        JobFactory.create(wire_name=f"gone.{key}", state="dead_lettered")
    assert sample("backwave_type_jobs", type="shop.charge", state="scheduled") == 2
    assert sample("backwave_type_jobs", type="(unknown)", state="dead_lettered") == 2


def test_series_of_a_type_falls_to_zero_when_its_last_job_leaves_a_state():
    JobFactory.create(wire_name="shop.charge", state="dead_lettered")
    for name in ("shop.charge", "(unknown)"):
        assert sample("backwave_type_jobs", type=name, state="scheduled") == 0


@pytest.mark.parametrize("key", ["metered", "queue:default"])
@pytest.mark.parametrize(
    ("rate", "used_for", "wanted"),
    [
        ("6/minute", timedelta(0), 6),
        ("6/minute", timedelta(minutes=1), 1),
        ("6/day", timedelta(1), 0),
    ],
)
def test_jobs_under_a_rate_want_the_slots_that_it_lets_them_use(clock, key, rate, used_for, wanted):
    LimitFactory.create(key=key, limit=None, rate=rate)
    BucketFactory.create(key=key, full_at=clock + used_for)
    Job.objects.bulk_create(JobFactory.build_batch(200, limit_key="metered"))
    assert sample("backwave_slots_wanted", group="default") == wanted


def test_job_that_is_still_parked_after_a_resume_wants_a_worker(clock, monkeypatch):
    monkeypatch.setattr(parking, "PARKING_BATCH_SIZE", 3)
    by_operator = {"actor": Actor(name="ada"), "now": clock}
    operations.pause_job_type("shop.charge", **by_operator)
    cancelled = [job.pk for job in JobFactory.create_batch(4, wire_name="shop.charge")]
    last = JobFactory.create(wire_name="shop.charge", due_at=clock)
    parking.park_jobs(default_store(), "shop.charge", [*cancelled, last.pk], now=clock)
    for job_id in cancelled:
        backwave.JobHandle(job_id).cancel(actor="ada")
    assert (sample("backwave_slots_wanted", group="default"), health()) == (0, (200, "ok\n"))
    operations.resume_job_type("shop.charge", **by_operator)
    assert (sample("backwave_slots_wanted", group="default"), health()) == (1, (503, "unserved\n"))


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
def test_latency_of_an_interrupted_job_begins_at_the_interruption(clock):
    starts, hour_ago = [], clock - timedelta(hours=1)

    @backwave.job("metrics.long")
    async def long_job():
        starts.append(True)
        if len(starts) == 1:
            await asyncio.Event().wait()

    handle = long_job.enqueue()
    Job.objects.update(due_at=hour_ago, created_at=hour_ago)
    with RunningNode(SHUTDOWN_TIMEOUT=0):
        until(lambda: starts)
    assert Job.objects.get(state="scheduled").due_at == hour_ago
    assert sample("backwave_oldest_due_seconds", queue="default") < 600
    other = JobFactory.create(due_at=clock - timedelta(minutes=20))
    assert 1200 <= sample("backwave_oldest_due_seconds", queue="default") < 1800
    other.delete()
    with RunningNode():
        handle.wait(60)
    labels = {"type": "metrics.long", "queue": "default"}
    assert sample("backwave_attempt_wait_seconds_bucket", **labels, le="300.0") == 1
