"""Unique keys hold while this tree and the previous release both enqueue and run jobs."""

import json
import os
import sys
from collections import defaultdict
from itertools import pairwise

import pytest
from django.db import connection

from backwave_django.models import Job, Outcome, Pump
from tests.release.formats.archives import PREVIOUS_RELEASE, unpack
from tests.release.formats.record import HERE
from tests.release.processes.processes import ProcessRunner
from tests.support.paths import ROOT
from tests.support.scale import SCALE
from tests.support.store.poolers import pooler, start_pooler  # noqa: F401 - fixtures

pytestmark = [pytest.mark.long, pytest.mark.database("postgresql")]

ROUNDS = 15 * SCALE


@pytest.fixture
def tenants(database_url):
    with connection.cursor() as cursor:
        cursor.execute(
            "CREATE SCHEMA acme; CREATE SCHEMA globex;"
            " CREATE TABLE racer_tenant (id, schema_name) AS VALUES (1, 'acme'), (2, 'globex')"
        )
    yield
    with connection.cursor() as cursor:
        cursor.execute("DROP SCHEMA acme, globex; DROP TABLE racer_tenant")


@pytest.fixture(params=["direct", "pooler", "tenants"])
def runner(request, database_url, tenants, tmp_path):
    url = request.getfixturevalue("pooler").url if request.param == "pooler" else database_url
    environ = {
        "DATABASE_URL": url,
        "DJANGO_SETTINGS_MODULE": "racer.settings",
        "RACE_SETUP": request.param,
    }
    runner = ProcessRunner(environ=os.environ | environ, directory=tmp_path)
    yield runner
    runner.close()
    print(runner.logs())  # noqa: T201 - shown with a failure


def test_old_and_new_processes_race_for_the_same_keys(runner, tmp_path):
    def start(code, *arguments):  # -P keeps this checkout, the working directory, off the path.
        environ = {"PYTHONPATH": os.pathsep.join(map(str, (code, HERE / "project")))}
        return runner.start(sys.executable, "-P", "-m", *map(str, arguments), environ=environ)

    versions = [unpack(PREVIOUS_RELEASE), ROOT]
    for code in versions:
        start(code, "django", "runpumps", "--verbosity=0")
    runner.until(lambda: Pump.objects.count() == 2)
    racers = [start(code, "racer", tmp_path, n, ROUNDS) for n, code in enumerate(versions * 2)]
    for number in range(ROUNDS):
        runner.until((tmp_path / f"round-{number}-0").exists)
    assert [racer.wait() for racer in racers] == [0] * 4
    runner.until(lambda: not Job.objects.filter(terminal_at=None).exists())

    calls_by_key = defaultdict(list)
    for path in tmp_path.glob("calls-*"):
        for key, *call in json.loads(path.read_text(encoding="utf-8")):
            calls_by_key[key].append(call)
    assert len(calls_by_key) == 7 * ROUNDS
    for key, calls in calls_by_key.items():
        check_key(key, calls)
    assert Outcome.objects.exclude(pump_id=None).values("pump_id").distinct().count() == 2


def check_key(key, calls):
    policy = key.split()[0]
    jobs = {str(job.pk): job for job in Job.objects.filter(unique_key=key).order_by("created_at")}
    assert sorted(jobs) == sorted(job_id for job_id, created, _value in calls if created), key
    if policy in {"allow_after_failure", "reject"}:
        assert len(jobs) == 1, key
    for job_id, _created, (tenant, racer, number) in calls:
        job = jobs[job_id]
        if policy == "supersede" and job.state == "cancelled":
            continue
        assert (job.state, job.run) == ("succeeded", 1), key
        its_tenant, its_racer, its_number = json.loads(job.output)
        assert its_tenant == tenant, key
        if policy == "debounce":  # It ran with its final arguments, and lost no later ones.
            assert job.output in job.payload, key
            assert its_racer != racer or its_number >= number, key
    assert list(jobs.values())[-1].state == "succeeded", key
    runs = Outcome.objects.filter(job__unique_key=key, kind="succeeded").order_by("started_at")
    assert all(first.finished_at <= second.started_at for first, second in pairwise(runs)), key
