"""Pumps of the last release run their own code while this release's migrations are applied.

``OTHER_RELEASE`` names a revision to use instead of the last tag.
"""

import os

import pytest
from django.core.management import call_command
from django.db import connection

from backwave_django.models import Job, Outcome
from tests.processes.faults import jobs
from tests.processes.faults.servers import fetch
from tests.support.waiting import until
from tests.torture.releases import last_tag, unpacked

pytestmark = pytest.mark.slow

ENQUEUE = """
from datetime import timedelta
from tests.processes.faults import jobs
for number in range(600):
    jobs.short.options(delay=timedelta(seconds=number / 30)).enqueue(0.1)
"""


def count(state: str) -> int:
    return int(fetch("SELECT count(*) FROM backwave_job WHERE state = %s", state)[0][0])


def with_todays_names(tree):
    """Let a release that keeps these cases in ``tests.field`` find them under today's names."""
    folder = tree / "tests" / "processes" / "faults"
    if not folder.exists():
        folder.mkdir(parents=True)
        for name in ("jobs", "settings"):
            (folder / f"{name}.py").write_text(f"from tests.field.{name} import *")
    return tree


def test_old_pump_works_during_and_after_the_migrations(field, tmp_path, request):
    revision = os.environ.get("OTHER_RELEASE") or last_tag()
    if revision is None:
        pytest.skip("there is no earlier release")
    there = ("env", "-C", str(with_todays_names(unpacked(revision, directory=tmp_path))))
    request.addfinalizer(lambda: call_command("migrate", verbosity=0))
    call_command("migrate", "backwave", "zero", verbosity=0)
    assert field.manage("migrate", prefix=there).wait() == 0
    assert field.manage("shell", "-c", ENQUEUE, prefix=there).wait() == 0
    old = field.pump(prefix=there, POOL_SIZE=3, LEASE_DURATION=60)
    until(lambda: count("succeeded"))
    call_command("migrate", verbosity=0)
    assert count("scheduled"), "the pump was busy all the time"
    connection.close()
    handles = jobs.short.enqueue_many([(0,)] * 100)
    assert field.manage("shell", "-c", ENQUEUE, prefix=there).wait() == 0
    field.until(lambda: count("succeeded") == 1_300)
    assert field.stop(old) == [0]
    assert handles[0].refresh().cause == "succeeded"
    assert "halted" not in old.log
    assert not Job.objects.exclude(spent=0).exists()
    assert Outcome.objects.filter(kind="succeeded").count() == 1_300
