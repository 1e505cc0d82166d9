"""The guide to pools and shards. ``tests/release/processes/clusters`` runs that to standbys."""

import pytest

from tests.release.docs.pages import MANAGE, Guide

GUIDE = Guide("operate/grow.md")
JOBS = """
import backwave_django as backwave
from django.contrib.auth.models import Group

@backwave.job("book", atomic=True)
def book(name: str) -> None:
    Group.objects.create(name=name)
"""
ORDER = """
import os
from django.db import transaction
from sharded.jobs import book

for name in (os.environ["SHARD"], "same key"):
    book.options(unique="order", if_duplicate="reject").enqueue(name)
with transaction.atomic():
    book.enqueue("rolled back")
    transaction.set_rollback(True)
"""
CRASH = """
import os, backwave_django as backwave

@backwave.job("crash", at_most_once=True)
def crash() -> None:
    os._exit(1)
"""
CAUSE = "from backwave_django.models import Job; print(Job.objects.get().cause)"
BOOKED = "from django.contrib.auth.models import Group; print(*Group.objects.all())"


@pytest.mark.long
def test_each_shard_runs_its_own_jobs_and_has_its_own_keys(site, postgres_server, tmp_path):
    (tmp_path / "sharded").mkdir()
    (tmp_path / "sharded/__init__.py").touch()
    (tmp_path / "sharded/jobs.py").write_text(JOBS)
    database = {"ENGINE": "django.db.backends.postgresql", "USER": "postgres"}
    database["PORT"] = str(postgres_server.port)
    settings = f"INSTALLED_APPS += ['sharded']\nDATABASES = {{'default': {database}}}\n"
    settings += GUIDE.block("SHARDS")
    migrate, runpumps = GUIDE.command("migrate"), GUIDE.command("runpumps")
    shards = ("eu", "us")
    for shard in shards:
        settings = settings.replace(f"{shard}.internal", "127.0.0.1")
        postgres_server.create_database(f"shop_{shard}")
        site(migrate.line.partition(MANAGE)[2], settings=settings, SHARD=shard)
        site("shell -v0 -c", ORDER, settings=settings, SHARD=shard)
    for shard in shards:
        assert site("shell -v0 -c", BOOKED, settings=settings, SHARD=shard).split() == []
        site(runpumps.line.partition(MANAGE)[2], "--drain", settings=settings, SHARD=shard)
        assert site("shell -v0 -c", BOOKED, settings=settings, SHARD=shard).split() == [shard]


@pytest.mark.long
@pytest.mark.platform("posix")
def test_pool_of_processes_outlasts_a_job_that_crashes(site, tmp_path):
    (tmp_path / "pooled").mkdir()
    (tmp_path / "pooled/__init__.py").touch()
    (tmp_path / "pooled/jobs.py").write_text(CRASH)
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": str(tmp_path / "db.sqlite3")}
    settings = f"INSTALLED_APPS += ['pooled']\nDATABASES = {{'default': {database}}}\n"
    settings += "BACKWAVE = {}\n" + GUIDE.block("POOL_TYPE")
    site("migrate", settings=settings)
    site("backwave_enqueue crash", settings=settings)
    assert "8 slots, queues default, in processes" in site("runpumps --drain", settings=settings)
    assert site("shell -v0 -c", CAUSE, settings=settings).split() == ["crashed"]
