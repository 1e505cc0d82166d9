"""Migrations neither deadlock with the workers that run beside them, nor roll their jobs back.

Both tests find the migrations by themselves, so a new one needs no test of its own.
"""

import os
import sys
import threading
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest
from django.core.management import call_command
from django.db import connection, transaction

from tests.release.formats.archives import other_releases, unpack
from tests.release.formats.record import HERE
from tests.release.processes.faults.servers import fetch
from tests.support.paths import ROOT
from tests.support.waiting import PATIENCE_SECONDS

#: The migrations up to this release may lock several tables at once.
FIRST_RELEASE = "2.1.0"
ITS_LAST_MIGRATION = "0066_restarts_of_workflows"
RELEASES = other_releases()[other_releases().index(FIRST_RELEASE) :]
#: Longer than the second after which PostgreSQL looks for a deadlock.
TRANSACTION_SECONDS = 1.5
JOBS = """
import os, time
import backwave_django as backwave
from keeper.settings import *

def note_run():
    with open(os.environ["RUNS"], "a") as file:
        print(backwave.current().job_id, file=file)
    time.sleep(0.1)

@backwave.job("work", atomic=True)
def work():
    note_run()

@backwave.job("keep_busy", atomic=True)
def keep_busy(gate: str):
    if not os.path.exists(gate):
        backwave.chain(work.s(), work.s()).enqueue()
        keep_busy.enqueue(gate)
    note_run()
"""
ENQUEUE = """
import django, sys
django.setup()
from busy_jobs import keep_busy
keep_busy.enqueue_many([(sys.argv[1],)] * 3)
"""
#: The tables that this session has locked for more than reading.
LOCKED_TABLES = """
SELECT DISTINCT c.relname FROM pg_locks l JOIN pg_class c ON c.oid = l.relation
WHERE l.pid = pg_backend_pid() AND l.mode <> 'AccessShareLock' AND c.relkind = 'r'
"""


def list_migrations(root, *, after=""):
    paths = (root / "backwave_django" / "migrations").glob("0*.py")
    return sorted(path.stem for path in paths if path.stem > after)


def migrate_to(name):
    call_command("migrate", "backwave", name, verbosity=0)


def list_tables():
    return {name for name in connection.introspection.table_names() if name.startswith("backwave_")}


def count_jobs(*states):
    return sum(state in states for (state,) in fetch("SELECT state FROM backwave_job"))


@pytest.fixture(autouse=True)
def restore_tables(transactional_db):
    yield
    call_command("migrate", verbosity=0)


@contextmanager
def open_transaction():
    """Read all tables in a transaction that stays open for a while, as a slow request does."""
    has_read = threading.Event()

    def read_and_wait():
        with closing(connection), transaction.atomic(), connection.cursor() as cursor:
            for table in list_tables():
                cursor.execute(f"SELECT 1 FROM {table} LIMIT 1")  # noqa: S608 - our own tables
            has_read.set()
            threading.Event().wait(TRANSACTION_SECONDS)

    with ThreadPoolExecutor(1) as thread:
        reading = thread.submit(read_and_wait)
        assert has_read.wait(PATIENCE_SECONDS)
        yield
        reading.result()


@pytest.mark.smoke
@pytest.mark.database("postgresql")
def test_no_migration_holds_one_table_while_it_waits_for_another():
    migrate_to(ITS_LAST_MIGRATION)
    locked_together = defaultdict(set)

    def note_locks(execute, *arguments):
        result = execute(*arguments)
        locked = {table for (table,) in connection.connection.execute(LOCKED_TABLES)} & existing
        if len(locked) > 1:
            locked_together[name] |= locked
        return result

    for name in list_migrations(ROOT, after=ITS_LAST_MIGRATION):
        existing = list_tables()  # Nobody can be using a table that the migration creates.
        with connection.execute_wrapper(note_locks):
            migrate_to(name)
    assert locked_together == {}, 'see "Add a migration" in CONTRIBUTING.md'


@pytest.mark.database("postgresql", "mysql")
@pytest.mark.parametrize("release", RELEASES)
def test_upgrade_beside_a_busy_worker_and_an_open_transaction_rolls_no_job_back(
    release, runner, tmp_path
):
    # A worker need only outlast the migrations of the next release.
    later_releases = RELEASES[RELEASES.index(release) + 1 :]
    target = unpack(later_releases[0]) if later_releases else ROOT
    last_applied = list_migrations(unpack(release))[-1]
    migrations = list_migrations(target, after=last_applied)
    if not migrations:
        pytest.skip(f"no migration follows {release}")
    migrate_to(last_applied)
    (tmp_path / "busy_jobs.py").write_text(JOBS)
    runs = tmp_path / "runs"
    environ = {
        "PYTHONPATH": os.pathsep.join(map(str, (unpack(release), HERE / "project", tmp_path))),
        "DJANGO_SETTINGS_MODULE": "busy_jobs",
        "RUNS": str(runs),
    }
    pump = runner.start(sys.executable, "-P", "-m", "django", "runpumps", environ=environ)
    runner.start(sys.executable, "-P", "-c", ENQUEUE, str(runner.gate), environ=environ)

    for name in migrations:
        enough = count_jobs("succeeded") + 10
        runner.until(lambda: count_jobs("succeeded") >= enough, what="jobs run")  # noqa: B023 - called at once
        with open_transaction():
            migrate_to(name)

    runner.open_gate()
    runner.until(lambda: not fetch("SELECT 1 FROM backwave_job WHERE terminal_at IS NULL"))
    pump.terminate()
    assert (pump.wait(), "deadlock" in pump.log.lower()) == (0, False)
    assert set(fetch("SELECT kind FROM backwave_outcome")) == {("succeeded",)}
    assert len(runs.read_text().splitlines()) == count_jobs("succeeded")
