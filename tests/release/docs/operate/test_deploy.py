import re
import sqlite3
from contextlib import closing
from datetime import timedelta

import pytest
from django.db import connection
from django.utils import timezone

import backwave_django as backwave
from backwave_django.jobs.declare.registry import registry
from backwave_django.models import Job
from tests.release.docs.pages import Guide, assert_shows, manage

GUIDE = Guide("operate/deploy.md")
DATABASES_GUIDE = Guide("operate/databases.md")


@pytest.fixture(autouse=True)
def _default_settings(project, settings):
    settings.BACKWAVE = {}


@pytest.fixture
def database_settings(database_url):
    return f"import environ\nDATABASES = {{'default': environ.Env.db_url_config({database_url!r})}}"


def test_deploy_checks_migrates_and_plans_two_processes(transactional_db, settings):
    settings.SILENCED_SYSTEM_CHECKS = ["mail.E001"]  # Tests keep their mail in memory.
    checks = re.findall(r"backwave\.(\w+)", manage(GUIDE.command("check --deploy")))
    checklist = ["I004", "I005", "I006", "I007"]
    assert sorted(checks) == checklist + ["I097"] * (connection.vendor == "mysql")
    assert "No migrations to apply" in manage(GUIDE.command("also stores your schedules"))
    # Only a command line can start processes. test_supervisor.py does that.
    start = GUIDE.command("--group default")
    first_line = re.compile(r"pid .*',")
    assert first_line.sub("", manage(start, "--dry-run")).startswith(
        first_line.sub("", start.shown)
    )


@pytest.mark.database("postgresql")
def test_memory_limit_is_accepted(site, database_settings):
    # This needs a new process, because that of the tests may have outgrown the limit.
    line = GUIDE.command("--max-memory").line
    assert "2 pumps" in site(line, "--dry-run", settings=database_settings)


@pytest.mark.database("postgresql")
def test_migrate_works_with_a_lock_timeout(site, database_settings):
    line = GUIDE.command("PGOPTIONS").line
    _, options, rest = line.split("'")
    output = site(rest.strip(), settings=database_settings, PGOPTIONS=options)
    assert "No migrations to apply" in output


def test_cron_runs_due_jobs_and_purges_old_ones(transactional_db):
    handle = backwave.job("orders.charge")(lambda: None).enqueue()
    manage(GUIDE.command("--drain"))
    assert handle.refresh().state == "succeeded"
    Job.objects.update(terminal_at=timezone.now() - timedelta(days=8))
    manage(GUIDE.command("backwave_purge"))
    assert not Job.objects.exists()


def test_preflight_names_the_jobs_that_a_new_argument_strands(db, monkeypatch):
    def old(order: int) -> None: ...

    def new(order: int, currency: str) -> None: ...

    charge = backwave.job("orders.charge")(old)
    charge.enqueue(1)
    charge.enqueue(2)
    monkeypatch.setattr(registry, "_by_name", {})
    backwave.job("orders.charge")(new)
    preflight = GUIDE.command("backwave_preflight")
    assert_shows(preflight.shown, manage(preflight, exits=1))


@pytest.mark.long
@pytest.mark.database("sqlite")
def test_router_keeps_the_tables_of_jobs_apart(site, tmp_path):
    settings = (
        'DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop"}}\n'
    ) + DATABASES_GUIDE.block("class JobsRouter")
    site(DATABASES_GUIDE.command("--database jobs").line, settings=settings)
    site(DATABASES_GUIDE.command("migrate --database default").line, settings=settings)

    def tables(name):
        with closing(sqlite3.connect(tmp_path / name)) as database:
            names = {row[0] for row in database.execute("SELECT name FROM sqlite_master")}
        return names & {"backwave_job", "auth_user"}

    assert (tables("shop"), tables("shop_jobs")) == ({"auth_user"}, {"backwave_job"})
