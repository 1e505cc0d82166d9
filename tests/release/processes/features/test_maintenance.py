"""Maintenance runs however briefly pumps live, and does not stop jobs when it fails."""

from datetime import timedelta

import pytest
from django.db import connection
from django.utils import timezone

from backwave_django.jobs.ids import new_id
from backwave_django.models import Job, Lease, Pump
from backwave_django.monitor.health.alerts import compute_alerts
from tests.release.processes.app import jobs
from tests.support.factories import JobFactory, LeaseFactory, PumpFactory

YEAR = timedelta(days=365)


def old_job():
    return JobFactory.create(state="succeeded", terminal_at=timezone.now() - YEAR)


def lost_job(expired_for=YEAR):
    job = JobFactory.create(state="leased", run=1, queue="elsewhere")
    LeaseFactory.create(job=job, pump_id=new_id(), expires_at=timezone.now() - expired_for)


def earlier_pumps(*seconds_ago):
    for seconds in seconds_ago:
        at = timezone.now() - timedelta(seconds=seconds)
        PumpFactory.create(started_at=at, seen_at=at, stopped_at=at, health="stopped")


def run_one_job(runner):
    jobs.noop.enqueue()
    process = runner.runpumps("--max-jobs", "1", HEARTBEAT_INTERVAL=600, LEASE_DURATION=3_600)
    assert process.wait() == 0, process.log


def test_a_pump_that_runs_one_job_recovers_leases_and_purges(runner):
    old = old_job()
    lost_job()
    earlier_pumps(2_000, 1_600, 1_200, 800, 400, 60)
    run_one_job(runner)
    assert not Lease.objects.exists()
    assert not Job.objects.filter(pk=old.pk).exists()


def test_after_an_outage_a_new_pump_leaves_time_to_renew_leases(runner):
    lost_job(expired_for=timedelta(seconds=600))  # It expired during the outage.
    earlier_pumps(2_000, 1_600, 1_200, 60)
    run_one_job(runner)
    assert Lease.objects.exists()


@pytest.mark.long
@pytest.mark.database("postgresql")
def test_a_failing_purge_is_named_and_not_repeated_at_once(runner):
    old_job()
    with connection.cursor() as cursor:
        cursor.execute("""
            CREATE SEQUENCE purges;
            CREATE FUNCTION refuse_purge() RETURNS trigger LANGUAGE plpgsql AS
              'BEGIN PERFORM nextval(''purges''); RAISE query_canceled; END';
            CREATE TRIGGER refuse_purge BEFORE DELETE ON backwave_job
              FOR EACH ROW EXECUTE FUNCTION refuse_purge()""")
        try:
            process = runner.runpumps(HEARTBEAT_INTERVAL=0.2, LEASE_DURATION=60)
            runner.until(Pump.objects.filter(health="healthy", problem__contains="purge").exists)
            handle = jobs.noop.enqueue()
            runner.until(lambda: handle.refresh().state == "succeeded")
            found = [(each.code, each.severe) for each in compute_alerts(clock=timezone.now())]
            process.terminate()
            assert process.wait() == 0
            cursor.execute("SELECT last_value FROM purges")
            assert (found, cursor.fetchone()) == ([("maintenance", False)], (1,))
        finally:
            cursor.execute("DROP FUNCTION refuse_purge CASCADE; DROP SEQUENCE purges")
