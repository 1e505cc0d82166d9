"""A restore under a running pump, and the adoption of a database."""

from datetime import timedelta

import pytest
from django.core.management import CommandError, call_command
from django.db import connection, transaction
from django.utils import timezone

import backwave_django as backwave
from backwave_django import monitor, views
from backwave_django.core.errors import ConfigurationError, StoreUnavailable
from backwave_django.core.schedules.schedule import DueSchedulesQuery
from backwave_django.models import Job, OperatorAction, Pump, Queue, Schedule
from backwave_django.models.environment import Environment
from tests.support.builders import T0, claim_request
from tests.support.factories import JobFactory, PumpFactory
from tests.support.pumps.notes import note
from tests.support.pumps.running import RunningNode
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True)
postgres = pytest.mark.database("postgresql")


@pytest.fixture
def half_restored(transactional_db):
    """The table of the environment, as it is until ``pg_restore`` has loaded its row."""
    table = "backwave_environment"
    with connection.cursor() as cursor:
        cursor.execute(f"ALTER TABLE {table} DROP CONSTRAINT {table}_pkey")
        yield
        cursor.execute(f"ALTER TABLE {table} ADD PRIMARY KEY (name)")


@pytest.fixture
def staging(request, open_store):
    """The store of a pump that has just claimed a job. More jobs and a schedule are due."""
    store = open_store(environment=request.param)
    JobFactory.create_batch(3, due_at=T0)
    backwave.save_schedule("copied", every=60, job=note.s(2))
    Schedule.objects.update(next_at=T0)
    assert len(store.claim(claim_request(limit=1), now=T0).jobs) == 1
    assert due_schedules(store)
    return store


def due_schedules(store):
    return store.load_due_schedules(
        DueSchedulesQuery(limit=10, known=(note.wire_name,)), now=T0
    ).schedules


def assert_nothing_starts(store):
    assert store.claim(claim_request(), now=T0).jobs == ()
    assert due_schedules(store) == ()


@pytest.mark.parametrize("staging", [None, "staging"], indirect=True)
def test_nothing_starts_in_the_database_of_another_environment(staging):
    Environment.objects.create(name="production")
    assert_nothing_starts(staging)


def test_nothing_starts_if_the_name_arrives_during_a_claim(open_store, monkeypatch):
    store = open_store(environment=None)
    JobFactory(due_at=T0)
    fetch = store.executor.fetch

    def fetch_and_then_rename(statement, parameters):
        rows = fetch(statement, parameters)
        if "environment" in parameters:
            Environment.objects.get_or_create(name="production")
        return rows

    monkeypatch.setattr(store.executor, "fetch", fetch_and_then_rename)
    assert store.claim(claim_request(), now=T0).jobs == ()
    assert (Environment.objects.get().name, Job.objects.get().state) == ("production", "scheduled")


@postgres
@pytest.mark.parametrize("staging", [None, "staging"], indirect=True)
def test_nothing_starts_in_a_half_restored_database(staging, half_restored):
    assert_nothing_starts(staging)


@postgres
@pytest.mark.parametrize("name", [None, "staging"])
def test_no_pump_registers_in_a_half_restored_database(half_restored, store, name):
    with pytest.raises(StoreUnavailable, match="a restore has not finished"):
        store.check_environment(name, remember=True)
    assert not Environment.objects.exists()


def test_a_running_pump_shuts_down_when_the_database_gets_another_name(caplog):
    with RunningNode(HEARTBEAT_INTERVAL=0.05, LEASE_DURATION=60) as running:
        until(Pump.objects.exists)
        with transaction.atomic():
            Environment.objects.create(name="production")
            note.enqueue(1)
        until(Pump.objects.filter(health="stopped").exists)
        until(lambda: "shutting down this process: The database belongs to" in caplog.text)
    assert (running.code, Job.objects.get().state) == (3, "scheduled")


@pytest.mark.parametrize("staging", ["staging"], indirect=True)
def test_a_dump_that_is_loaded_into_a_named_database_is_foreign(staging, settings):
    settings.BACKWAVE = {"ENVIRONMENT": "staging"}
    Environment.objects.bulk_create([Environment(name="staging"), Environment(name="test")])
    assert_nothing_starts(staging)
    with pytest.raises(CommandError, match="belongs to the environment 'test'"):
        call_command("backwave_preflight")
    call_command("backwave_adopt")
    assert Environment.objects.get().name == "staging"


def test_status_of_another_environment_s_database_is_unhealthy():
    Environment.objects.create(name="production")
    status = backwave.status()
    assert (status["healthy"], status["alerts"][0]["code"]) == (False, "environment")
    for output_format in ("text", "json"):
        with pytest.raises(SystemExit, match="2"):
            call_command("backwave_status", format=output_format)


def test_health_view_and_admin_report_another_environment(rf, admin_client):
    Environment.objects.create(name="production")
    response = views.health(rf.get("/"))
    assert (response.status_code, response.content) == (503, b"environment\n")
    assert "belongs to the environment" in admin_client.get("/admin/backwave/", follow=True).text


@postgres
def test_health_view_and_admin_report_an_unfinished_restore(half_restored, rf, admin_client):
    response = views.health(rf.get("/"))
    assert (response.status_code, response.content) == (503, b"environment\n")
    assert "has not finished" in admin_client.get("/admin/backwave/", follow=True).text


def test_a_database_is_adopted_only_after_its_heartbeats_have_ended():
    Environment.objects.create(name="production")
    PumpFactory.create(seen_at=timezone.now(), lease_seconds=60)
    with pytest.raises(CommandError, match=r"'production'.*try again in 1 min") as refusal:
        call_command("backwave_adopt")
    assert str(connection.settings_dict["NAME"]) in str(refusal.value)
    assert Environment.objects.get().name == "production"
    assert not Queue.objects.exists()
    Pump.objects.update(seen_at=timezone.now() - timedelta(seconds=61))
    call_command("backwave_adopt")
    assert not Environment.objects.exists()


@pytest.mark.parametrize("name", [None, "staging"])
def test_a_second_adoption_succeeds_and_changes_nothing(name, settings):
    settings.BACKWAVE = {"ENVIRONMENT": name}
    Environment.objects.create(name="production")
    call_command("backwave_adopt")
    call_command("backwave_resume", "--all")
    actions = OperatorAction.objects.count()
    call_command("backwave_adopt")
    assert OperatorAction.objects.count() == actions
    assert not Queue.objects.filter(paused=True).exists()


@pytest.mark.parametrize("name", [None, "staging"])
def test_adopting_a_dump_without_a_name_fails(name, settings):
    settings.BACKWAVE = {"ENVIRONMENT": name}
    with pytest.raises(CommandError, match="nothing was paused"):
        call_command("backwave_adopt")


def test_the_first_rollout_of_a_name_stops_nothing(settings, rf):
    quick = {"HEARTBEAT_INTERVAL": 0.05, "LEASE_DURATION": 60}
    with RunningNode(**quick) as old:
        until(Pump.objects.exists)
        settings.BACKWAVE = {"ENVIRONMENT": "production"}
        with RunningNode(**quick):
            until(lambda: Pump.objects.count() == 2)
            assert not Environment.objects.exists()
            alerts = monitor.run_diagnostics(node_clock=timezone.now())
            assert ("environment", False) in [(alert.code, alert.severe) for alert in alerts]
            settings.BACKWAVE = {}
            with RunningNode(**quick) as restarted:
                until(lambda: Pump.objects.count() == 3)
            old.node.drain()
            assert (old.join(), restarted.code) == (0, 0)
            until(Environment.objects.filter(name="production").exists)
            assert views.health(rf.get("/")).status_code == 200  # an old web server


@pytest.mark.parametrize("name", [None, "staging"])
def test_a_copy_from_the_middle_of_a_rollout_is_refused_until_it_is_adopted(name, store, settings):
    settings.BACKWAVE = {"ENVIRONMENT": name}
    dumped_at = timezone.now() - timedelta(minutes=2)
    for named in ({}, {"ENVIRONMENT": "production"}):
        PumpFactory.create(seen_at=dumped_at, lease_seconds=60, settings=named)
    with pytest.raises(ConfigurationError, match="'production'"):
        store.check_environment(name, remember=True)
    call_command("backwave_adopt")
    store.check_environment(name)
    assert Queue.objects.get().paused


def test_a_killed_pump_of_an_abandoned_rollout_stops_nobody(store):
    now = timezone.now()
    PumpFactory.create(seen_at=now - timedelta(hours=2), settings={"ENVIRONMENT": "production"})
    PumpFactory.create(seen_at=now - timedelta(hours=1))
    assert store.check_environment(None) is False


@pytest.fixture
def dump_of_production(settings):
    """A database whose last pump ran without ``DEBUG``, and a due job. ``DEBUG`` is now on."""
    with RunningNode():
        until(Pump.objects.exists)
    settings.DEBUG = True
    return note.enqueue(1)


@pytest.mark.parametrize("name", [None, "laptop"])
def test_a_worker_with_debug_refuses_a_dump_until_it_is_adopted(dump_of_production, settings, name):
    settings.BACKWAVE = {"ENVIRONMENT": name}
    with pytest.raises(CommandError, match=r"DEBUG is on.*backwave_adopt"):
        call_command("runpumps", "--once")
    call_command("backwave_adopt")
    call_command("backwave_adopt")
    call_command("runpumps", "--once")
    assert Job.objects.get().state == "scheduled"
    call_command("backwave_resume", "--all")
    call_command("runpumps", "--once")
    assert Job.objects.get().state == "succeeded"


def test_debug_can_be_turned_on_beside_running_pumps_only_without_a_pause(store, settings):
    with RunningNode():
        until(Pump.objects.exists)
        settings.DEBUG = True
        with pytest.raises(CommandError, match="may be its live database"):
            call_command("backwave_adopt")
        call_command("backwave_adopt", "--not-a-copy")
    store.check_environment(None)
    assert not Queue.objects.filter(paused=True).exists()


def test_an_earlier_adoption_does_not_cover_a_later_pump_without_debug(
    dump_of_production, store, settings
):
    call_command("backwave_adopt", "--not-a-copy")
    settings.DEBUG = False
    call_command("runpumps", "--once")
    settings.DEBUG = True
    with pytest.raises(ConfigurationError, match="DEBUG is on"):
        store.check_environment(None)


def test_a_named_dump_needs_only_one_adoption_under_debug(dump_of_production, store):
    Environment.objects.create(name="production")
    call_command("backwave_adopt")
    assert store.check_environment(None) is False


def test_debug_does_not_matter_in_the_database_of_its_own_name(dump_of_production, store):
    Environment.objects.create(name="staging")
    assert store.check_environment("staging") is False


@pytest.mark.parametrize("noted", [None, {}, {"DEBUG": "True"}])
def test_debug_refuses_nothing_unless_the_last_pump_ran_without_it(store, settings, noted):
    settings.DEBUG = True
    now = timezone.now()
    PumpFactory.create(seen_at=now - timedelta(hours=2), settings={"DEBUG": "False"})
    PumpFactory.create(seen_at=now - timedelta(hours=1), settings=noted)
    assert store.check_environment(None) is False
