"""The previous release leaves a schedule with ``each`` alone."""

import os
import sys

from backwave_django.models import Job, Outcome, Queue, Schedule
from backwave_django.models.ledger import Ledger
from tests.release.formats.archives import PREVIOUS_RELEASE, unpack
from tests.release.formats.record import HERE
from tests.support.paths import ROOT

JOBS = """
import backwave_django as backwave
from keeper.settings import *

def queues():
    from backwave_django.models import Queue
    return Queue.objects.filter(pk__startswith="row")

backwave.add_schedule("clock", job=backwave.job("clock")(lambda: None), every=1)
if hasattr(backwave, "enqueue_many"):
    GROUPS = {"default": {"POOL_TYPE": "processes", "POOL_SIZE": 1}}
    BACKWAVE = {**globals().get("BACKWAVE", {}), "GROUPS": GROUPS}
    def visit(name):
        pass
    visit = backwave.job("visit")(visit)
    backwave.add_schedule("rows", job=visit, each=queues, every=1)
"""


def test_old_pump_works_beside_a_schedule_with_each(runner, tmp_path):
    (tmp_path / "row_jobs.py").write_text(JOBS)

    def start_pump(code):  # -P keeps this checkout, the working directory, off the path.
        path = os.pathsep.join(map(str, (code, HERE / "project", tmp_path)))
        environ = {"PYTHONPATH": path, "DJANGO_SETTINGS_MODULE": "row_jobs"}
        return runner.start(sys.executable, "-P", "-m", "django", "runpumps", environ=environ)

    def count(name):
        return Job.objects.filter(wire_name=name, state="succeeded").count()

    def read_state():
        return list(Schedule.objects.filter(name="rows").values()), list(Ledger.objects.values())

    Queue.objects.create(name="row 1")
    new = start_pump(ROOT)
    runner.until(lambda: count("visit"))
    new.terminate()
    assert new.wait() == 0
    Job.objects.filter(state="scheduled").delete()
    state, ticks = read_state(), count("clock")

    old = start_pump(unpack(PREVIOUS_RELEASE))
    runner.until(lambda: count("clock") >= ticks + 2, what="the old code runs its own schedule")
    assert read_state() == state
    old.terminate()
    assert (old.wait(), "halted" in old.log, "Traceback" in old.log) == (0, False, False)
    assert not Outcome.objects.filter(kind="failed").exists()
