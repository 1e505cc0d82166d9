"""What a plain job and a start may cost. These are counts, because times depend on the machine.

A feature that a job or a process does not use must not raise them.
"""

import json
import subprocess
import sys
import threading
from collections import Counter
from pathlib import Path

import pytest
from django.db import connection, transaction
from django.test.utils import CaptureQueriesContext

import backwave_django as backwave
from backwave_django.core.groups import PumpStopConditions
from backwave_django.pumps.attempts.runner import AttemptRunner
from tests.support.pumps.running import RunningNode

PACKAGE = str(Path(backwave.__file__).parent)
#: Calls of Backwave's functions on a worker's thread, for one attempt at an empty job.
CALLS = 57
#: The lines of Backwave's modules after ``django.setup()``, with the admin. This counts lines and
#: not modules, so that splitting a module is free. It leaves about 5 % of room.
LINES = 30_500
#: Only pumps, commands and pages load these.
NOT_AT_SETUP = (
    "backwave_django.core.contract",
    "backwave_django.core.driver",
    "backwave_django.jobs.runtime.durable",
    "backwave_django.mail",
    "backwave_django.monitor.health",
    "backwave_django.pumps.attempts",
    "backwave_django.pumps.pump",
    "backwave_django.sentry",
    "backwave_django.store.backends",
    "celery",
    "cryptography",
    "psycopg",
    "sentry_sdk",
    "svcs",
)
SETUP = """
import json, sys, django
from django.conf import settings
apps = ["admin", "auth", "contenttypes", "sessions", "messages"]
settings.configure(
    INSTALLED_APPS=[*(f"django.contrib.{app}" for app in apps), "backwave_django"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
)
django.setup()
print(json.dumps({name: getattr(sys.modules[name], "__file__", None) for name in [*sys.modules]}))
"""


@backwave.job("budget.nothing")
def nothing():
    pass


@pytest.mark.django_db(transaction=True)
def test_python_calls_for_an_empty_job(monkeypatch, caplog):
    caplog.set_level("WARNING", logger="backwave.job")
    for imported_by_other_tests in ("opentelemetry.trace", "sentry_sdk"):
        monkeypatch.delitem(sys.modules, imported_by_other_tests, raising=False)
    attempts = []
    here = threading.local()

    def count(frame, event, _value):
        code = frame.f_code
        if code is AttemptRunner.run.__code__ and event in {"call", "return"}:
            if event == "return":
                attempts.append(here.calls)
            here.calls = Counter() if event == "call" else None
        calls = getattr(here, "calls", None)
        if event == "call" and calls is not None and code.co_filename.startswith(PACKAGE):
            calls[code.co_qualname] += 1

    nothing.enqueue_many([()] * 60)
    threading.setprofile(count)
    try:
        with RunningNode(stop=PumpStopConditions(when_idle=True), POOL_SIZE=1) as node:
            node.join()
    finally:
        threading.setprofile(None)
    # Early attempts fill caches.
    cheapest = min(attempts, key=Counter.total)
    assert len(attempts) == 60
    assert cheapest.total() <= CALLS, cheapest


@pytest.mark.django_db(transaction=True)
def test_statements_for_one_enqueue():
    with transaction.atomic(), CaptureQueriesContext(connection) as statements:
        nothing.enqueue()
    verbs = [each["sql"].split()[0] for each in statements]
    assert verbs == ["SELECT"] * (connection.vendor != "postgresql") + ["INSERT"]


def test_modules_that_setup_loads():
    done = subprocess.run([sys.executable, "-c", SETUP], capture_output=True, check=True)
    loaded = json.loads(done.stdout)
    assert [name for name in loaded if name.startswith(NOT_AT_SETUP)] == []
    our_files = [Path(file) for name, file in loaded.items() if name.startswith("backwave_django")]
    assert sum(len(file.read_bytes().splitlines()) for file in our_files) <= LINES


LOAD_LAZY_NAMES = """
import contextlib, json, sys, django
from django.conf import settings
settings.configure(
    INSTALLED_APPS=["backwave_django"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
)
django.setup()
import backwave_django.templatetags.backwave, backwave_django.web
loaded = None
while loaded != set(sys.modules):
    loaded = set(sys.modules)
    for module in [sys.modules[name] for name in loaded if name.startswith("backwave_django")]:
        for name in tuple(vars(module)):
            with contextlib.suppress(ImportError):
                getattr(module, name)
print(json.dumps(sorted(loaded)))
"""


@pytest.mark.slow
def test_tool_that_loads_every_lazy_name_turns_on_no_integration():
    done = subprocess.run([sys.executable, "-c", LOAD_LAZY_NAMES], capture_output=True, check=True)
    loaded = set(json.loads(done.stdout))
    assert "backwave_django.store.store" in loaded
    integrations = {"celery_broker", "mail.backend", "tenants", "admin"}
    assert loaded.isdisjoint(f"backwave_django.{name}" for name in integrations)
