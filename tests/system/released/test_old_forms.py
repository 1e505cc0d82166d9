"""Each form of the first release works, with a warning that names today's form."""

import io
import logging
from datetime import timedelta
from types import SimpleNamespace

import psycopg
import pytest
from django.core import checks
from django.core.management import call_command
from django.db import connection
from django.db.migrations.recorder import MigrationRecorder
from django.urls import reverse
from django.utils import timezone
from django.utils.module_loading import import_string

import backwave_django as backwave
from backwave_django import conf, operations
from backwave_django.jobs.declare import discovery
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.schedules import schedules
from backwave_django.models import Lease, Limit, Outcome, Schedule
from backwave_django.pumps.node import listeners
from backwave_django.pumps.node.node import Node
from backwave_django.pumps.node.notifications import _create_listener
from backwave_django.pumps.plans import plan_node
from backwave_django.pumps.reporting.tracebacks import class_name
from backwave_django.store.claim.capacity import SELECT_FIRST_JOB_TYPE
from backwave_django.testing import Harness
from tests.store.conftest import open_store, store  # noqa: F401 - fixtures
from tests.support.pumps.attempts import temporary_job_type
from tests.support.store.plans import sqlite_steps

pytestmark = pytest.mark.django_db

PAST = timedelta(seconds=-5)


@pytest.fixture
def configure(settings):
    def configure(**values):
        settings.BACKWAVE = values
        with pytest.deprecated_call(match="is deprecated: "):
            return conf.get_config()

    return configure


def output_of(*arguments, **options):
    call_command(*arguments, stdout=(out := io.StringIO()), **options)
    return out.getvalue()


def test_pooler_means_that_nothing_is_prepared_and_a_check_names_the_new_form(configure):
    assert configure(POOLER="transaction", HINTS=False).is_behind_pooler
    (note,) = (each for each in checks.run_checks(tags=["backwave"]) if each.id == "backwave.I001")
    assert "DISABLE_SERVER_SIDE_CURSORS" in note.msg


@pytest.mark.parametrize(
    "given",
    [{"HISTORY": "none"}, {"SCHEDULES": {"OWNR": "a"}}, {"GROUPS": {"a": {"PURGE": "never"}}}],
)
def test_wrong_value_of_an_old_setting_is_refused(given):
    config, (problem,) = conf.read(given)
    assert (config, problem.check) == (None, "E001")


@pytest.mark.database("postgresql")
def test_pumps_listen_on_the_direct_url(configure, database_url):
    config = configure(POOLER="transaction", DIRECT_URL=f"{database_url}?options=-c%20my.way%3D1")
    listener = _create_listener(config, is_backing_off=lambda: False)
    with listener._connect() as listening:
        assert listening.execute("SHOW my.way").fetchone() == ("1",)
    listener.close()
    listener.run(print)  # closes its sockets
    assert database_url not in repr(config)


@pytest.mark.parametrize(("history", "message"), [("outcomes", "secret"), ("off", "")])
def test_history_keeps_details_out_of_the_database(configure, history, message):
    def body():
        logging.getLogger("shop").warning("secret")
        raise ValueError("secret")

    configure(HISTORY=history)
    with temporary_job_type(body) as job, Harness(raises=False) as harness:
        job.enqueue()
        harness.run_until_idle()
    outcome = Outcome.objects.get()
    assert (outcome.message or "", outcome.traceback or "", outcome.log or "") == (message, "", "")


def test_sensitive_data_stays_hidden_from_superusers(configure, admin_client):
    configure(EXPOSE_SENSITIVE=False)
    with temporary_job_type(lambda card: card) as job:
        handle = job.enqueue({"holder_marker": "value_marker"})
    for page in (reverse("admin:backwave_job_change", args=[handle.id]), "/admin/backwave/job/"):
        assert b"_marker" not in admin_client.get(page, follow=True).content


def test_group_that_does_not_purge_and_reuses_connections(configure):
    config = configure(GROUPS={"keeps": {"PURGE": False, "CONNECTIONS": "reuse"}, "other": {}})
    node = Node(plan_node(config, groups=["keeps", "other"]), config=config)
    found = [(pump.config.purges, pump.config.connections) for pump in node.pumps]
    assert found == [(False, "fresh"), (True, "fresh")]


def test_older_release_does_not_undo_the_schedules_of_a_newer_one(configure, monkeypatch):
    monkeypatch.setattr("backwave_django.jobs.schedules.schedules", own := type(schedules)())
    monkeypatch.setattr("backwave_django.store.declared_schedules.schedules", own)
    with temporary_job_type(lambda: None) as job:
        backwave.add_schedule("nightly", "0 3 * * *", job=job)
    configure(SCHEDULES={"OWNER": "shop", "RELEASE": 7})
    with pytest.deprecated_call(match="run migrate"):
        with pytest.raises(SystemExit):
            output_of("backwave_sync_schedules", "--check")
        assert not Schedule.objects.exists()
        assert "1 schedules, 1 changed" in output_of("backwave_sync_schedules")
        assert set(Schedule.objects.values_list("owner", "release")) == {("shop", 7)}
        Schedule.objects.update(queue="newer")
        with pytest.raises(SystemExit):
            output_of("backwave_sync_schedules", "--owner=shop", "--release=6")
        assert Schedule.objects.exclude(queue="newer").count() == 0
        output_of("backwave_sync_schedules", "--release=8")
    assert Schedule.objects.filter(queue="newer").count() == 0


def test_numbers_of_a_limit_with_a_function_as_its_key_belong_to_its_job_type():
    with pytest.deprecated_call(match="by=function"):
        limits = [backwave.Limit(lambda t: f"tenant:{t}", 2), backwave.Limit(lambda t: t, 1)]
    with (
        temporary_job_type(lambda t: t, limit=limits[0]) as pair,
        temporary_job_type(lambda t: t, limit=limits[1]) as single,
        Harness() as harness,
    ):
        *_, held_back = pair.enqueue_many([(7,)] * 3)
        single.enqueue_many([("a",), ("a",), ("queue:default",), ("queue:default",)])
        harness.crash_pump()
        assert "tenant:7" in str(held_back.explain())
    keys = sorted(Lease.objects.values_list("limit_key", flat=True))
    assert keys == ["a", "key:queue:default", "tenant:7", "tenant:7"]


@pytest.mark.database("sqlite")
@pytest.mark.django_db(transaction=True)
def test_job_type_of_a_key_is_found_by_an_index(store):  # noqa: F811
    (step,) = sqlite_steps(store, SELECT_FIRST_JOB_TYPE)
    assert "INDEX backwave_job_claim_" in step


@pytest.mark.parametrize("key", ["queue:default", "host:*"])
def test_key_that_looks_like_a_queue_or_a_pattern_is_taken_literally(key):
    with pytest.deprecated_call(match="Limit"):
        limit = backwave.Limit(key, 2)
    with (
        temporary_job_type(lambda: None, limit=limit) as job,
        temporary_job_type(lambda: None) as other,
        Harness() as harness,
    ):
        job.enqueue_many([()] * 3)
        other.enqueue_many([()] * 3)
        harness.crash_pump()
    assert Lease.objects.count() == 5


def test_manifest_check_compares_and_writes_nothing(tmp_path):
    path = tmp_path / "manifest.json"
    output_of("backwave_manifest", file=str(path))
    with pytest.deprecated_call(match="backwave_preflight --manifest"):
        assert "matches" in output_of("backwave_manifest", "--check", file=str(path))
        with temporary_job_type(lambda: None), pytest.raises(SystemExit):
            output_of("backwave_manifest", "--check", file=str(path))


@pytest.mark.django_db(transaction=True)
def test_health_file_is_touched_while_pumps_are_well(tmp_path):
    path = tmp_path / "health"

    def body():
        while not path.exists():
            backwave.current().wait(0.05)

    with temporary_job_type(body, timeout=30) as job, pytest.deprecated_call(match="--http-bind"):
        handle = job.enqueue()
        output_of("runpumps", "--drain", f"--health-file={path}")
    assert handle.refresh().state == "succeeded"


def test_tasks_module_for_another_queue_is_passed_over(tmp_path, monkeypatch, caplog):
    (tmp_path / "with_huey").mkdir()
    (tmp_path / "with_huey" / "tasks.py").write_text("import huey_is_not_here")
    monkeypatch.syspath_prepend(tmp_path)
    app = SimpleNamespace(name="with_huey", module=__import__("with_huey"))
    with pytest.raises(ModuleNotFoundError):
        discovery._import_app_job_modules(app)
    monkeypatch.setattr(registry, "uses_django_tasks", False)
    discovery._import_app_job_modules(app)
    assert "skipped with_huey.tasks" in caplog.text


def test_waits_that_are_over_or_endless_are_accepted():
    def body():
        ctx = backwave.current()
        ctx.wait(PAST)
        if ctx.lease_token < 3:
            raise (backwave.Snooze if ctx.lease_token == 1 else backwave.RetryAfter)(PAST)

    with temporary_job_type(body) as job, Harness() as harness:
        assert job.enqueue().wait(float("inf")).state == "succeeded"
        far = job.options(delay=timedelta(days=5000)).enqueue()
        assert far.refresh().history().record.due_at == harness.now + timedelta(days=5000)


def test_wait_takes_its_old_keyword():
    with (
        temporary_job_type(lambda: backwave.current().wait(timeout=timedelta(0))) as job,
        pytest.deprecated_call(match="pass duration="),
    ):
        job()


def test_old_attributes_and_operations():
    limit = backwave.Limit("released", 1)
    by = {"actor": backwave.Actor(name="maria", reason="quota"), "now": timezone.now()}
    with temporary_job_type(lambda: None, limit=limit) as job, pytest.deprecated_call():
        assert (job.cls, job.options(priority=1).limit) == (None, limit)
        operations.limit_queue("default", 3, **by)
        operations.limit_key(key="gateway", limit=2, **by)
        operations.rate_key("gateway", backwave.Limit("a", rate="1/second").cap.rate, **by)
    rows = Limit.objects.order_by("key").values_list("key", "limit", "rate")
    assert list(rows) == [("gateway", 2, "1/second"), ("queue:default", 3, None)]


def test_deploy_check_points_one_attempt_to_at_most_once():
    with temporary_job_type(lambda: None, retry=backwave.Retry(max_attempts=1)) as job:
        found = checks.run_checks(tags=["backwave"], include_deployment_checks=True)
    (note,) = (each for each in found if job.wire_name in each.msg)
    assert (note.id, "at_most_once=True" in note.hint) == ("backwave.I002", True)


@pytest.mark.django_db(transaction=True)
def test_preflight_names_limits_that_gain_a_rate():
    Limit.objects.create(key="rated:*", limit=5, source="pattern")
    recorder = MigrationRecorder(connection)
    with temporary_job_type(lambda: None, limit=backwave.Limit("rated:a", rate="1/hour")):
        assert "rated:*" not in output_of("backwave_preflight")
        recorder.record_unapplied("backwave", "0011_one_kind_of_limit")
        try:
            assert "limit of rated:* has no rate" in output_of("backwave_preflight")
        finally:
            recorder.record_applied("backwave", "0011_one_kind_of_limit")


@pytest.mark.parametrize("password", ["hunter%zz2", "hunter2@x", "hunter2/x"])
def test_wrong_direct_url_does_not_show_its_password(password):
    url = f"postgresql://shop:{password}@%2Fnowhere/shop?wrong=1"
    with pytest.raises(psycopg.OperationalError, match="DIRECT_URL") as caught:
        listeners._connect("default", url=url)
    (problem,) = conf.read({"DIRECT_URL": url.replace("://", "+psycopg://")})[1]
    assert "hunter" not in f"{caught.value} {problem}"


@pytest.mark.parametrize(
    "path",
    [
        "backwave_django.core.jobs.states.JobState",
        "backwave_django.core.jobs.retries.Retry",
        "backwave_django.jobs.runtime.calls.CallCancelled",
        "backwave_django.jobs.runtime.checkpoints.NameUsedTwice",
        "backwave_django.store.database.mysql.PartlyCommitted",
    ],
)
def test_stored_paths_of_classes_still_import(path):
    kind = import_string(path)
    assert kind.__name__ == path.rpartition(".")[2]
    assert not issubclass(kind, Exception) or class_name(kind) == path
