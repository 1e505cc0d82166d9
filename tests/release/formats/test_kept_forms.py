"""What the programs and data of earlier releases rely on, and no other test covers."""

import io
from datetime import timedelta
from types import SimpleNamespace

import pytest
from django.core import checks
from django.core.management import call_command
from django.db import connection
from django.db.migrations.recorder import MigrationRecorder
from django.utils.module_loading import import_string

import backwave_django as backwave
from backwave_django.jobs.declare import discovery
from backwave_django.jobs.declare.registry import registry
from backwave_django.models import Limit
from backwave_django.pumps.reporting.tracebacks import class_name
from backwave_django.testing import Harness
from tests.support.pumps.attempts import temporary_job_type

pytestmark = pytest.mark.django_db

PAST = timedelta(seconds=-5)


def output_of(*arguments, **options):
    call_command(*arguments, stdout=(out := io.StringIO()), **options)
    return out.getvalue()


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


def test_deploy_check_points_one_attempt_to_at_most_once():
    with temporary_job_type(lambda: None, retry=backwave.Retry(max_attempts=1)) as job:
        found = checks.run_checks(tags=["backwave"], include_deployment_checks=True)
    (note,) = (each for each in found if job.wire_name in each.msg)
    assert (note.id, "at_most_once=True" in note.hint) == ("backwave.I002", True)


@pytest.mark.django_db(transaction=True)
def test_preflight_names_limits_that_gain_a_rate():
    Limit.objects.create(key="rated:*", limit=5, source="pattern")
    recorder = MigrationRecorder(connection)
    with temporary_job_type(
        lambda: None, limit=backwave.Limit("rated:a", rate="1/hour", strict=False)
    ):
        assert "rated:*" not in output_of("backwave_preflight")
        recorder.record_unapplied("backwave", "0011_one_kind_of_limit")
        try:
            assert "limit of rated:* has no rate" in output_of("backwave_preflight")
        finally:
            recorder.record_applied("backwave", "0011_one_kind_of_limit")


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
