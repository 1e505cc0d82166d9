"""A real pump of 1.2 leaves jobs with typed values to a newer one, and runs reruns."""

import os
import sys

import pytest
from django.db import connection

from backwave_django.models import Job, Outcome
from tests.support.paths import ROOT
from tests.system.processes.processes import ProcessRunner
from tests.system.released.archives import unpack

pytestmark = pytest.mark.cost("long")

SETTINGS = """
import environ
SECRET_KEY = "not secret"
DATABASES = {"default": environ.Env().db()}
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth", "backwave_django", "desk"]
BACKWAVE = {"SECRET_KEYS": ["a2VlcGVyLWtlZXBlci1rZWVwZXIta2VlcGVyLWtlZXA="]}
"""
#: No pump has imported this module when it meets its class.
SCHEMAS = """
from dataclasses import dataclass
@dataclass
class Options:
    size: int
"""
JOBS = """
import os, time
import backwave_django as backwave

@backwave.job(own_process=True)
def argument(options, ctx=backwave.context()):
    ctx.progress(data=options)
    return options

@backwave.job(secret=["options"])
def secret(options):
    return options

def make():
    from desk.schemas import Options
    return Options(7)

@backwave.job
def steps(remembers, ctx=backwave.context()):
    try:
        made = remembers and ctx.remember("make", make)
        return ctx.wait_for("go", timeout=600) or made
    except Exception:
        return "misread"

@backwave.job
def invoice(hangs, ctx=backwave.context()):
    while hangs:
        ctx.sleep(0.1)
    return [ctx.remember(step, lambda: ctx.job_id) for step in ("bill", "render")]

@backwave.job(unique="order 7")
def pay(gate):
    while not os.path.exists(gate):
        time.sleep(0.05)
"""
START = """
import sys, django
django.setup()
from django.core.management import call_command
from desk.jobs import *
"""
ENQUEUE = """
with_step, with_event = steps.enqueue(True), steps.enqueue(False)
call_command("runpumps", "--once")
with_step.send("go"), with_event.send("go", make())
argument.enqueue(make()), secret.enqueue(make())
"""
SUPERSEDE_AND_RERUN = """
latest = invoice.options(unique="key", if_duplicate="supersede")
first = latest.enqueue(True)
while first.refresh().state != "leased":
    pass
second = latest.enqueue(False).wait(60)
assert first.refresh().state == "cancelled"
third = backwave.JobHandle(second.rerun(from_step="render", actor="ada").rerun_as)
assert third.wait(60).output == [second.id, third.id]
"""
CANCEL_AND_PAY_AGAIN = """
first = pay.enqueue(sys.argv[1])
while first.refresh().state != "leased":
    pass
first.cancel(actor="ada")
second = pay.enqueue(sys.argv[1])
open(sys.argv[1], "w").close()
second.wait(60)
"""
CHECK = """
assert [job.output for job in backwave.find_jobs(state="succeeded")] == [make()] * 4
assert backwave.find_jobs(type=argument)[0].progress.data == make()
assert "pydantic" not in sys.modules
"""


@pytest.fixture
def runner(database_url, tmp_path):
    (tmp_path / "desk").mkdir()
    sources = {"__init__": "", "settings": SETTINGS, "schemas": SCHEMAS, "jobs": JOBS}
    for name, source in sources.items():
        (tmp_path / "desk" / f"{name}.py").write_text(source)
    options = "?transaction_mode=IMMEDIATE&timeout=20" if connection.vendor == "sqlite" else ""
    environ = {"DATABASE_URL": database_url + options, "DJANGO_SETTINGS_MODULE": "desk.settings"}
    runner = ProcessRunner(environ=os.environ | environ, directory=tmp_path)
    yield runner
    runner.close()
    print(runner.logs())  # noqa: T201 - shown with a failure


@pytest.fixture
def start(runner, tmp_path):
    def start(code, *arguments):
        path = os.pathsep.join(map(str, (code, tmp_path)))
        # This keeps the working directory off the path, also in the processes of jobs.
        environ = {"PYTHONPATH": path, "PYTHONSAFEPATH": "1"}
        return runner.start(sys.executable, *arguments, environ=environ)

    return start


def test_pump_of_1_2_leaves_typed_arguments_steps_and_events(runner, start, tmp_path):
    assert start(ROOT, "-c", START + ENQUEUE).wait() == 0
    old = start(unpack("1.2.0", directory=tmp_path), "-m", "django", "runpumps")
    left = Outcome.objects.filter(kind="unroutable").values("job_id").distinct()
    runner.until(lambda: left.count() == 4)
    old.terminate()
    assert old.wait() == 0
    assert set(Job.objects.values_list("state", "spent")) == {("scheduled", 0)}
    start(ROOT, "-m", "django", "runpumps")
    runner.until(lambda: not Job.objects.filter(terminal_at=None).exists())
    assert start(ROOT, "-c", START + CHECK).wait() == 0


@pytest.mark.cost("long")
def test_pump_of_1_2_obeys_a_superseding_job_and_a_rerun_from_a_step(start, tmp_path):
    start(unpack("1.2.0", directory=tmp_path), "-m", "django", "runpumps")
    assert start(ROOT, "-c", START + SUPERSEDE_AND_RERUN).wait() == 0


def test_pump_of_1_2_does_not_repeat_a_cancelled_unique_job_that_succeeds(runner, start, tmp_path):
    start(unpack("1.2.0", directory=tmp_path), "-m", "django", "runpumps")
    assert start(ROOT, "-c", START + CANCEL_AND_PAY_AGAIN, str(runner.gate)).wait() == 0
    assert Job.objects.filter(state="succeeded", run__gt=0).count() == 1
