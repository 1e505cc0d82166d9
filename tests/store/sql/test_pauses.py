"""On SQLite, work on many jobs pauses between its batches, and others can write then."""

import sqlite3
from contextlib import closing
from datetime import timedelta

import pytest
from django.db import connection, transaction

from backwave_django import operations
from backwave_django.core import bounds
from backwave_django.store import PumpStore
from backwave_django.store.sql import write_lock as pauses
from tests.support.builders import ACTOR
from tests.support.factories import T0, JobFactory

pytestmark = pytest.mark.database("sqlite")


@pytest.fixture
def ended(transactional_db: None, monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """How many ended jobs a writer finds in each pause. It does not wait for the lock."""
    found: list[int] = []

    def write(_seconds: float) -> None:
        with closing(sqlite3.connect(connection.settings_dict["NAME"], timeout=0)) as other:
            other.execute("BEGIN IMMEDIATE")
            found.extend(other.execute("SELECT count(terminal_at) FROM backwave_job").fetchone())

    monkeypatch.setattr(pauses, "MAX_SECONDS_BETWEEN_PAUSES", 0)
    monkeypatch.setattr(pauses, "_sleep", write)
    monkeypatch.setattr(bounds, "PURGE_BATCH", 2)
    monkeypatch.setattr(bounds, "MAX_BATCH", 2)
    return found


def test_others_write_during_a_purge(ended: list[int]) -> None:
    JobFactory.create_batch(5, state="succeeded")
    operations.purge(now=T0 + timedelta(days=8))
    assert ended == [3, 1]


def test_others_write_during_an_action_on_many_jobs(ended: list[int]) -> None:
    operations.cancel([job.id for job in JobFactory.create_batch(5)], actor=ACTOR, now=T0)
    assert ended == [2, 4]


def test_others_write_while_many_jobs_expire(ended: list[int], store: PumpStore) -> None:
    JobFactory.create_batch(5, deadline=T0)
    while store.settle(limit=2, now=T0).full:
        continue
    assert ended == [2, 4]


def test_nothing_pauses_inside_a_transaction(ended: list[int]) -> None:
    JobFactory.create_batch(5, state="succeeded")
    with transaction.atomic():
        assert operations.purge(now=T0 + timedelta(days=8)) == 5
    assert ended == []
