"""SQLite under a burst of jobs that write, in a project that has only installed the app."""

import os
import sqlite3
import subprocess
import sys
from contextlib import closing

import pytest

pytestmark = pytest.mark.database("sqlite")

SETTINGS = """
INSTALLED_APPS = ["django.contrib.auth", "django.contrib.contenttypes", "backwave_django"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}}
"""
BURST = """
import time
import django
django.setup()
from django.contrib.auth.models import Group
from django.core.management import call_command
from django.db import transaction
import backwave_django as backwave

@backwave.job("burst.write", retry=backwave.Retry(max_attempts=1))
def write(number):
    with transaction.atomic():
        Group.objects.update_or_create(name=str(number))
        time.sleep({seconds})

call_command("migrate", verbosity=0)
write.enqueue_many([(number,) for number in range({count})])
call_command("runpumps", "--drain")
"""
SHOW_OPTIONS = """
import django
django.setup()
from django.db import connections
print([connections[alias].settings_dict["OPTIONS"] for alias in connections])
"""
SHOW_CHECKS = """
import django
django.setup()
from django.core.checks import run_checks
print([message.id for message in run_checks(tags=["backwave"])])
"""


def run(code, place, more_settings=""):
    (place / "burst_settings.py").write_text(SETTINGS + more_settings)
    environ = {**os.environ, "DJANGO_SETTINGS_MODULE": "burst_settings"}
    done = subprocess.run(
        [sys.executable, "-c", code],
        cwd=place,
        env=environ,
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.parametrize(
    ("count", "seconds"),
    [(100, 0), pytest.param(20, 0.5, marks=pytest.mark.long)],
    ids=["many", "slow"],
)
def test_each_job_succeeds_at_its_first_attempt(tmp_path, count, seconds):
    run(BURST.format(count=count, seconds=seconds), tmp_path)
    with closing(sqlite3.connect(tmp_path / "db.sqlite3")) as database:
        kinds = [kind for (kind,) in database.execute("SELECT kind FROM backwave_outcome")]
        assert database.execute("PRAGMA journal_mode").fetchone() == ("wal",)
    assert kinds == ["succeeded"] * count


def test_options_of_the_project_and_of_other_databases_are_kept(tmp_path):
    more_settings = (
        'DATABASES["default"]["OPTIONS"] = {"transaction_mode": None}\n'
        'DATABASES["other"] = {**DATABASES["default"], "NAME": "other.sqlite3"}\n'
    )
    own = {"transaction_mode": None}
    assert run(SHOW_OPTIONS, tmp_path, more_settings).strip() == str([own | {"timeout": 20}, own])


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, ["backwave.E113"]),
        ({"transaction_mode": "IMMEDIATE"}, []),
        ({"transaction_mode": "DEFERRED"}, []),
    ],
)
def test_project_with_atomic_requests_must_choose_a_mode(tmp_path, options, expected):
    more_settings = f'DATABASES["default"].update(ATOMIC_REQUESTS=True, OPTIONS={options})'
    assert run(SHOW_CHECKS, tmp_path, more_settings).strip() == str(expected)
