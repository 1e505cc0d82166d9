"""Stores jobs in every state with the code that is installed, and prints all rows as JSON."""

import json
import subprocess
import sys
from base64 import b64encode
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from importlib import import_module
from pathlib import Path

from django.apps import apps
from django.conf import settings
from django.core.management import call_command
from django.db.migrations.recorder import MigrationRecorder
from django.utils import timezone

import backwave_django as backwave
from keeper import jobs

VALUE = {"price": Decimal("9.90"), "at": datetime(2026, 1, 2, tzinfo=UTC), "name": "Zoë"}
DAY = timedelta(days=1)


def run_pumps():
    subprocess.run([sys.executable, "-m", "django", "runpumps", "--drain"], check=False)


def enqueue():
    later = jobs.echo.options(
        delay=DAY, unique="later", if_duplicate="allow_after_failure", tags={"tenant": "acme"}
    ).enqueue(VALUE)
    handles = {
        "succeeded": jobs.echo.enqueue(VALUE),
        "delayed": later,
        "awaiting": jobs.echo.options(after=later).enqueue(VALUE),
        "paused": jobs.echo.options(queue="mail").enqueue(VALUE),
        "expired": jobs.echo.options(deadline=timedelta(milliseconds=1)).enqueue(VALUE),
        "operator": jobs.echo.options(delay=DAY).enqueue(VALUE),
        "retrying": jobs.flaky.enqueue(),
        "unroutable": backwave.job("keeper.removed")(lambda: None).enqueue(),
        **{how: jobs.end.enqueue(how) for how in ("failed", "gave_up", "timed_out")},
        "output_refused": jobs.end.enqueue("output_refused"),
    }
    handles["operator"].cancel(actor="maria")
    with backwave.workflow("checkout") as flow:
        first = flow.add(jobs.end, "failed")
        handles["parent"] = flow.add(jobs.echo, VALUE, after=first)
    return handles


def as_text(value):
    return b64encode(value).decode() if isinstance(value, bytes) else str(value)


def main():
    call_command("migrate", verbosity=0)
    call_command("backwave_manifest", file="manifest.json")
    call_command("backwave_pause", "mail", reason="outage")
    call_command("backwave_limit", "--queue", "mail", "3", reason="quota")
    call_command("backwave_limit", "--key", "gateway", "1", reason="quota")
    handles = enqueue()
    if settings.HAS_FEATURES:
        handles |= import_module("keeper.features").begin()
        handles |= import_module("keeper.steps").begin() if settings.HAS_STEPS else {}
        handles |= import_module("keeper.typed").begin() if settings.HAS_TYPED_VALUES else {}
        handles |= import_module("keeper.outage").begin() if settings.HAS_MAX_AGE else {}
        handles |= import_module("keeper.parts").begin() if settings.HAS_FAILING_GATHERS else {}
        handles |= import_module("keeper.stopped").begin() if settings.HAS_OWNERS else {}
        handles |= import_module("keeper.batches").begin() if settings.HAS_BATCHES else {}
        handles |= import_module("keeper.rows").begin() if settings.HAS_ROW_SCHEDULES else {}
        run_pumps()
        if settings.HAS_ROW_SCHEDULES:
            import_module("keeper.rows").dismiss(handles)
        handles |= import_module("keeper.stopped").stop() if settings.HAS_OWNERS else {}
    run_pumps()
    handles["leased"] = jobs.killed.enqueue()
    run_pumps()
    handles |= import_module("keeper.typed").rerun(handles) if settings.HAS_TYPED_VALUES else {}
    write_data(handles)


def write_data(handles):
    models = [each for each in apps.get_app_config("backwave").get_models() if not each._meta.proxy]
    applied = MigrationRecorder.Migration.objects.filter(app="backwave")
    found = {
        "migration": applied.latest("name").name,
        "at": timezone.now(),
        "jobs": {name: handle.id for name, handle in handles.items()},
        "manifest": Path("manifest.json").read_text(),
        "rows": {model.__name__: list(model.objects.values()) for model in models},
    }
    Path("data.json").write_text(json.dumps(found, default=as_text))
