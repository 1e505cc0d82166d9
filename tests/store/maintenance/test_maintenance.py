"""Maintenance despite the project's foreign keys, and with pumps that run now and then."""

from datetime import timedelta

import pytest
from django.db import connection, models
from django.test.utils import isolate_apps
from django.utils import timezone

from backwave_django import operations
from backwave_django.checks import databases
from backwave_django.core.groups import PumpStopConditions
from backwave_django.models import Job, Lease, Pump
from backwave_django.monitor import run_diagnostics
from backwave_django.store.maintenance.purging import sweep
from tests.support.builders import ACTOR, DAY, T0, new_job, uid
from tests.support.factories import JobFactory, LeaseFactory, PumpFactory
from tests.support.pumps.notes import note
from tests.support.pumps.running import RunningNode
from tests.support.waiting import until

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture
def export_model():
    with isolate_apps("tests.release.shop"):

        class Export(models.Model):
            job = models.ForeignKey(Job, models.SET_NULL, null=True, related_name="+")
            loose = models.ForeignKey(
                Job, models.DO_NOTHING, null=True, related_name="+", db_constraint=False
            )

            class Meta:
                app_label = "shop"

            def __str__(self):
                return "export"

        yield Export


@pytest.fixture
def exports(transactional_db, export_model):
    if connection.vendor == "mysql" and not connection.mysql_is_mariadb:
        pytest.skip("MySQL refuses a foreign key to a job, as the manual says")
    with connection.schema_editor() as editor:
        editor.create_model(export_model)
    yield export_model.objects
    with connection.schema_editor() as editor:
        editor.delete_model(export_model)


def test_a_foreign_key_keeps_only_the_jobs_that_it_refers_to(exports, store):
    jobs = Job.objects.bulk_create(JobFactory.build_batch(30, state="succeeded"))
    referenced = {jobs[0].pk, jobs[1].pk, jobs[17].pk}
    for job_id in referenced:
        exports.create(job_id=job_id)
    while store.purge(limit=8, now=T0 + timedelta(days=365)).full:
        pass
    assert set(Job.objects.values_list("pk", flat=True)) == referenced
    exports.filter(job_id=jobs[0].pk).update(job=None)
    assert operations.purge(now=T0 + timedelta(days=367)) == 1


def test_a_check_names_a_foreign_key_with_a_constraint(export_model, monkeypatch):
    installed = databases.apps.get_models(include_auto_created=True)
    monkeypatch.setattr(databases.apps, "get_models", lambda **_: [*installed, export_model])
    (found,) = databases.check_foreign_keys_to_backwave()
    assert (found.id, str(found.obj)) == ("backwave.W081", "shop.Export.job")
    assert "backwave.W081" in [alert.code for alert in run_diagnostics(node_clock=timezone.now())]


@pytest.mark.database("sqlite")
def test_a_pump_keeps_running_jobs_while_its_purge_is_broken():
    JobFactory.create(state="succeeded", terminal_at=timezone.now() - timedelta(days=365))
    with connection.cursor() as cursor:
        cursor.execute(
            "CREATE TRIGGER refuse BEFORE DELETE ON backwave_job"
            " BEGIN SELECT RAISE(ABORT, 'refused'); END"
        )
        try:
            with RunningNode(HEARTBEAT_INTERVAL=0.05, LEASE_DURATION=60):
                until(Pump.objects.filter(problem__contains="purge old jobs").exists)
                handle = note.enqueue(1)
                until(lambda: handle.refresh().state == "succeeded")
        finally:
            cursor.execute("DROP TRIGGER refuse")
    assert Pump.objects.get().health == "stopped"


@pytest.mark.parametrize(
    ("minutes_ago", "is_recovered"),
    [
        pytest.param((10, 5), True, id="two runs since the lease expired"),
        pytest.param((30, 25), False, id="the first run after an outage"),
        pytest.param((30, 5), False, id="one run since the lease expired"),
        pytest.param((5.1, 5), False, id="two runs within the grace period"),
    ],
)
def test_pumps_that_run_now_and_then_recover_a_lost_job(minutes_ago, is_recovered):
    now = timezone.now()
    job = JobFactory.create(state="leased", run=1, wire_name=note.wire_name)
    LeaseFactory.create(job=job, expires_at=now - timedelta(minutes=20))
    for minutes in minutes_ago:
        at = now - timedelta(minutes=minutes)
        PumpFactory.create(started_at=at, seen_at=at, stopped_at=at, health="stopped")
    note.enqueue(1)
    with RunningNode(
        stop=PumpStopConditions(max_jobs=1), HEARTBEAT_INTERVAL=20, LEASE_DURATION=60
    ) as node:
        until(lambda: node.code is not None)
    assert Lease.objects.exists() is not is_recovered


def test_work_that_arises_during_a_round_of_sweeps_is_done_by_the_next(store):
    store.expire_leases(limit=10, now=T0)
    store.enqueue([new_job(1, due_at=T0, deadline=T0)])
    store.settle(limit=10, now=T0)
    store.expire_leases(limit=10, now=T0)
    store.settle(limit=10, now=T0)
    assert Job.objects.get().state == "expired"


@pytest.mark.parametrize("ends_again", [False, True])
def test_job_that_is_requeued_during_a_purge_stays(store, monkeypatch, ends_again):
    store.enqueue([new_job(1), new_job(2)])
    store.cancel([uid(1), uid(2)], actor=ACTOR, now=T0)
    now = T0 + 100 * DAY
    choose_jobs = sweep.choose_jobs_to_purge

    def choose_and_then_requeue(*args, **kwargs):
        batch = choose_jobs(*args, **kwargs)
        store.requeue([uid(1)], actor=ACTOR, now=now)
        if ends_again:
            store.cancel([uid(1)], actor=ACTOR, now=now)
        return batch

    monkeypatch.setattr(sweep, "choose_jobs_to_purge", choose_and_then_requeue)
    assert store.purge(limit=10, now=now).count == 1
    assert Job.objects.get().pk == uid(1)
