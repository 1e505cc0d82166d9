"""The guide to backups, with real dumps and real pumps."""

import shutil
import sqlite3
import subprocess
from contextlib import closing
from datetime import timedelta
from pathlib import Path

import psycopg
import pytest
from django.core.management import CommandError, call_command
from django.db import connection, transaction
from django.utils import timezone

import backwave_django as backwave
from backwave_django import monitor
from backwave_django.models import Job, Pump, Schedule
from backwave_django.models.environment import Environment
from backwave_django.testing import Harness
from tests.release.docs.pages import Guide, manage
from tests.support.factories import JobFactory, LeaseFactory, PumpFactory
from tests.support.paths import ROOT
from tests.support.pumps.notes import note
from tests.support.pumps.running import RunningNode
from tests.support.waiting import until

GUIDE = Guide("operate/backups.md")
ENQUEUE = "from tests.release.processes.app.jobs import noop; noop.enqueue()"
STATES = "from backwave_django.models import Job; print(*Job.objects.values_list('state'))"


@pytest.fixture
def copy_database(database_url, tmp_path):
    """Return a function that copies the test's database, and returns the copy's URL."""
    if connection.vendor == "sqlite":

        def copy_file():
            with closing(sqlite3.connect(connection.settings_dict["NAME"])) as source:
                source.execute("PRAGMA wal_checkpoint(TRUNCATE)")
            return f"sqlite:///{shutil.copy(connection.settings_dict['NAME'], tmp_path / 'copy')}"

        yield copy_file
        return
    name, dump = f"{connection.settings_dict['NAME']}_copy", tmp_path / "dump"
    url = f"{database_url.rpartition('/')[0]}/{name}"

    def dump_and_restore():
        subprocess.run([programs / "pg_dump", "-Fc", "-f", dump, database_url], check=True)
        subprocess.run([programs / "pg_restore", "-d", url, dump], check=True)
        return url

    with psycopg.connect(database_url, autocommit=True) as server:
        ((folder,),) = server.execute("SELECT setting FROM pg_config WHERE name = 'BINDIR'")
        programs = Path(folder)
        if not (programs / "pg_dump").exists():
            pytest.skip("the server's programs are on another machine")
        server.execute(f'CREATE DATABASE "{name}"')
        yield dump_and_restore
        server.execute(f'DROP DATABASE "{name}" WITH (FORCE)')


@pytest.mark.long
@pytest.mark.database("postgresql", "sqlite")
@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("staging", ["", "BACKWAVE = {'ENVIRONMENT': 'staging'}"])
def test_a_copy_runs_no_job_until_it_is_adopted_and_resumed(
    site, database_url, copy_database, tmp_path, staging
):
    def run(url, settings, line, *more):
        databases = f"import environ\nDATABASES = {{'default': environ.Env.db_url_config({url!r})}}"
        apps = "INSTALLED_APPS += ['tests.release.processes.app']"
        root = str(ROOT)
        environ = {"PYTHONPATH": root, "FIELD_LEDGER": str(tmp_path / "ledger")}
        return site(line, *more, settings=f"{databases}\n{apps}\n{settings}", **environ)

    production = GUIDE.block("ENVIRONMENT")
    run(database_url, production, "runpumps --drain")
    run(database_url, production, "shell -v0 -c", ENQUEUE)
    copy = copy_database()
    run(copy, staging, "migrate backwave")
    with pytest.raises(AssertionError, match=r"environment 'production'.*backwave_adopt"):
        run(copy, staging, "runpumps --drain")
    assert "Adopted" in run(copy, staging, GUIDE.command("adopt --reason").line)
    run(copy, staging, "runpumps --drain")
    assert "scheduled" in run(copy, staging, "shell -v0 -c", STATES)
    run(copy, staging, GUIDE.command("backwave_resume").line)
    run(copy, staging, "runpumps --drain")
    assert "succeeded" in run(copy, staging, "shell -v0 -c", STATES)
    assert Job.objects.get().state == "scheduled"


@pytest.mark.django_db
def test_the_pause_covers_queues_and_schedules_that_appear_later():
    with Harness() as harness:
        manage(GUIDE.command("backwave_pause"))
        handle = note.enqueue(1)
        backwave.save_schedule("later", every=60, job=note.s(2), catch_up="coalesce")
        harness.advance(seconds=200)
        assert list(Job.objects.values_list("state", flat=True)) == ["scheduled"]
        assert "All queues and schedules are paused" in handle.explain()[0].text
        found = monitor.compute_alerts(clock=monitor.database_clock())
        assert [(alert.code, alert.severe) for alert in found] == [("paused_all", False)]
        assert "" not in monitor.queue_names()
        manage(GUIDE.command("backwave_resume"))
        harness.advance(seconds=10)
        assert list(Job.objects.values_list("state", flat=True)) == ["succeeded"] * 2
        assert Schedule.objects.get().enabled


@pytest.mark.django_db
def test_resuming_everything_keeps_the_pause_of_one_queue():
    with Harness() as harness:
        call_command("backwave_pause", "default")
        manage(GUIDE.command("backwave_pause"))
        manage(GUIDE.command("backwave_resume"))
        handle = note.enqueue(1)
        harness.run_until_idle()
        assert handle.refresh().state == "scheduled"


@pytest.mark.django_db
def test_copied_jobs_can_be_reviewed_and_discarded(settings):
    Environment.objects.create(name="production")
    settings.BACKWAVE = {"ENVIRONMENT": "staging"}
    with Harness() as harness:
        note.options(after=note.enqueue(1)).enqueue(2)
        pump = PumpFactory.create(seen_at=timezone.now() - timedelta(hours=1))
        running = JobFactory.create(state="leased", run=1, wire_name=note.wire_name)
        LeaseFactory.create(
            job=running, pump_id=pump.pk, expires_at=timezone.now() + timedelta(minutes=1)
        )
        manage(GUIDE.command("adopt --reason"))
        assert "paused" in manage(GUIDE.command("backwave_status"))
        assert "1 job" in manage(GUIDE.command("--dry-run"))
        manage(GUIDE.command("--state running"))
        manage(GUIDE.command("--state awaiting"))
        manage(GUIDE.command("--state scheduled --reason"))
        manage(GUIDE.command("backwave_resume"))
        harness.advance(seconds=200)
    assert list(Job.objects.values_list("state", flat=True)) == ["cancelled"] * 3
    assert "nothing has changed" in manage(GUIDE.command("adopt --reason"))


@pytest.mark.django_db(transaction=True)
def test_a_rollback_neither_stops_nor_pauses_production(settings):
    settings.BACKWAVE = {"ENVIRONMENT": "production"}
    with RunningNode(HEARTBEAT_INTERVAL=0.05, LEASE_DURATION=60) as new:
        until(Pump.objects.exists)
        settings.BACKWAVE = {}
        with pytest.raises(CommandError, match=r"rollback.*backwave_adopt --not-a-copy"):
            call_command("backwave_preflight")
        assert "Nothing was paused" in manage(GUIDE.command("--not-a-copy"))
        assert "nothing has changed" in manage(GUIDE.command("--not-a-copy"))
        with RunningNode():
            handle = note.enqueue(1)
            until(lambda: Pump.objects.count() == 2 and handle.refresh().state == "succeeded")
            assert not new.node.is_draining
    assert not Environment.objects.exists()


@pytest.mark.django_db(transaction=True)
def test_a_running_pump_halts_when_a_copy_is_restored_under_it(caplog):
    with RunningNode(HEARTBEAT_INTERVAL=0.05, LEASE_DURATION=60):
        until(Pump.objects.exists)
        with transaction.atomic():
            Environment.objects.create(name="production")
            Pump.objects.all().delete()
        until(lambda: "halted: The database belongs to" in caplog.text)
