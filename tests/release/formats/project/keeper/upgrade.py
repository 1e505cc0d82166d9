"""Loads the data of a release into its own schema, migrates, and uses all of it."""

import json
import os
from datetime import datetime
from importlib import import_module
from pathlib import Path
from uuid import UUID

from django.apps import apps
from django.conf import settings
from django.contrib.auth.models import User
from django.core import mail
from django.core.management import call_command
from django.core.management.color import no_style
from django.db import connection, transaction
from django.db.migrations.executor import MigrationExecutor
from django.test import Client

import backwave_django as backwave
from backwave_django.models import Job, Limit
from backwave_django.testing import Harness
from keeper.store import VALUE

DATA = Path(__file__).resolve().parents[2] / "data"
#: A limit that no user has set. One migration makes it, and a later one deletes it.
MARKER_KEY = "backwave.keys|*"
CAUSES = (
    *("succeeded", "failed", "gave_up", "timed_out", "output_refused"),
    *("expired", "unroutable", "operator", "parent"),
)


def migrate_as_released(name):
    """Apply the migrations up to ``name`` one by one, as a release did. Return its models."""
    snapshots = os.environ.get("SQLITE_SNAPSHOTS")
    if snapshots:
        restore_latest_snapshot(Path(snapshots), until=name)
    executor, target = MigrationExecutor(connection), ("backwave", name)
    # Django 5.2 cannot migrate an empty database to a migration that a squashed one replaces.
    executor.loader.replace_migrations = False
    executor.loader.build_graph()
    executor.migrate([target])
    if snapshots:
        save_snapshot(Path(snapshots), name=name)
    return executor.loader.project_state([target]).apps


def restore_latest_snapshot(folder, *, until):
    """Begin with a database that another test has migrated part of the way, to save time."""
    earlier = [path for path in folder.glob("*.sqlite3") if path.stem <= until]
    if earlier:
        connection.close()
        max(earlier).copy(connection.settings_dict["NAME"])


def save_snapshot(folder, *, name):
    """Save the database, which has no jobs yet. Other processes see all of the file or nothing."""
    unfinished = folder / f"{os.getpid()}.tmp"
    connection.close()  # This moves any write-ahead log into the file.
    Path(connection.settings_dict["NAME"]).copy(unfinished)
    unfinished.replace(folder / f"{name}.sqlite3")


def load(data):
    old = migrate_as_released(data["migration"])
    Path("schema.txt").write_text("".join(f"{line}\n" for line in sorted(describe_schema())))
    with transaction.atomic():
        # A migration makes this row, and the data of each later release has it too.
        old.get_model("backwave", "Limit").objects.filter(pk=MARKER_KEY).delete()
        for name, rows in data["rows"].items():
            for row in rows:
                model = old.get_model("backwave", name)
                fields = [each for each in model._meta.concrete_fields if not each.generated]
                model.objects.create(**{f.attname: f.to_python(row[f.attname]) for f in fields})
        for statement in connection.ops.sequence_reset_sql(no_style(), old.get_models()):
            connection.cursor().execute(statement)


def describe_schema():
    look = connection.introspection
    with connection.cursor() as cursor:
        for table in (name for name in look.table_names() if name.startswith("backwave_")):
            for column in look.get_table_description(cursor, table):
                kind = look.get_field_type(column.type_code, column)
                yield f"{table}.{column.name} {kind}{' null' * bool(column.null_ok)}"
            for name, found in look.get_constraints(cursor, table).items():
                # Only some versions of Django list NOT NULL, which the column's own line has too.
                if not name.startswith("__") and not name.endswith("_not_null"):
                    kind = "check" if found["check"] else "unique" if found["unique"] else "index"
                    yield " ".join((table, kind, name, *filter(None, found["columns"])))


def check_nothing_is_lost(data):
    for name, rows in data["rows"].items():
        model = apps.get_model("backwave", name)
        fields = [f for f in model._meta.concrete_fields if rows and f.attname in rows[0]]
        now = list(model.objects.values(*(field.attname for field in fields)))
        for row in rows:
            if name == "Limit" and row["key"] == MARKER_KEY:
                continue
            assert {f.attname: f.to_python(row[f.attname]) for f in fields} in now, (name, row)


def check_api(handles):
    for cause in CAUSES:
        assert handles[cause].refresh().cause is backwave.Cause(cause), cause
    for handle in handles.values():
        assert handle.explain()
        assert handle.history().record.id == handle.id
    assert handles["succeeded"].output == VALUE
    assert "no such order" in handles["failed"].history().attempts[0].failure.message
    assert handles["leased"].refresh().state == "leased"
    limits = dict(Limit.objects.exclude(source="code").values_list("key", "limit"))
    assert limits == {"gateway": 1, "queue:mail": 3}


def check_admin(handles):
    client = Client()
    client.force_login(User.objects.create_superuser("maria"))
    pages = ["", "queue/", "limit/", "pump/", "failuregroup/", "jobtype/", "workflow/", "schedule/"]
    pages += ["job/", "operatoraction/", "schedule/keeper.nightly/change/"]
    pages += [f"workflow/{Job.objects.get(pk=handles['parent'].id).workflow}/change/"]
    for page in pages:
        assert client.get(f"/admin/backwave/{page}", follow=True).status_code == 200, page
    texts = {
        name: client.get(f"/admin/backwave/job/{handle.id}/change/").content.decode()
        for name, handle in handles.items()
    }
    assert not any("hunter2" in text for text in texts.values())
    assert "Zoë" in texts["delayed"]
    assert "deadline passed before it could finish" in texts["expired"]
    assert "after 1 attempt: no attempts left" in texts["failed"]


def check_unfinished_jobs_end(handles, data):
    features, mail.outbox = settings.HAS_FEATURES and import_module("keeper.features"), []
    steps = settings.HAS_STEPS and import_module("keeper.steps")
    typed = settings.HAS_TYPED_VALUES and import_module("keeper.typed")
    outage = settings.HAS_MAX_AGE and import_module("keeper.outage")
    parts = settings.HAS_FAILING_GATHERS and import_module("keeper.parts")
    stopped = settings.HAS_OWNERS and import_module("keeper.stopped")
    batches = settings.HAS_BATCHES and import_module("keeper.batches")
    rows = settings.HAS_ROW_SCHEDULES and import_module("keeper.rows")
    with Harness(now=datetime.fromisoformat(data["at"])) as harness:
        if features:
            features.send_events(handles)
        if stopped:
            stopped.check_at_first(harness, handles)
        for program in filter(None, (batches, rows)):
            program.check_at_first(handles)
        harness.advance(days=2)
        if stopped:
            stopped.check_after_two_days(harness, handles)
        assert handles["paused"].refresh().state == "scheduled"
        call_command("backwave_resume", "mail")
        harness.run_until_idle()
        outputs = {name: handle.refresh().output for name, handle in handles.items()}
        programs = (features, steps, typed, outage, parts, stopped, batches, rows)
        for program in filter(None, programs):
            program.check_results(outputs)
    assert [outputs[name] for name in ("delayed", "awaiting", "paused")] == [VALUE] * 3
    assert outputs["retrying"] == 2
    saved = data["rows"].get("Checkpoint")
    assert outputs["leased"] == ([[2, 3, 4, 5], True] if saved else [[0, 1, 2, 3, 4, 5], False])
    assert not Job.objects.filter(terminal_at=None).exists()
    assert Job.objects.filter(schedule="keeper.nightly", state="succeeded").count() == 2


def main():
    data = json.loads((DATA / f"{os.environ['RELEASE']}.json").read_text())
    load(data)
    Path("manifest.json").write_text(data["manifest"])
    if os.environ["RELEASE"] == "1.3.0":  # Its manifest lacks classes. Adding them breaks nothing.
        call_command("backwave_manifest", file="manifest.json")
    call_command("backwave_preflight", manifest="manifest.json")
    call_command("backwave_preflight")
    call_command("migrate", verbosity=0)
    check_nothing_is_lost(data)
    handles = {name: backwave.JobHandle(UUID(text)) for name, text in data["jobs"].items()}
    check_api(handles)
    check_admin(handles)
    check_unfinished_jobs_end(handles, data)
