"""Mistakes of the first hour are answered with what to do."""

import pytest
from django.db import connection, transaction

import backwave_django as backwave
from backwave_django.jobs.enqueue.enqueue import _warn_of_queue


@backwave.job("first.greet")
def greet() -> None:
    """A function that never runs here."""


@pytest.mark.parametrize("change", ["RENAME TO elsewhere", "RENAME COLUMN payload TO other"])
def test_enqueue_before_migrate_says_to_migrate(db, change):
    with connection.cursor() as cursor:
        cursor.execute(f"ALTER TABLE backwave_job {change}")
    with (
        pytest.raises(backwave.StoreError, match=r"run `manage\.py migrate`"),
        transaction.atomic(),
    ):
        greet.enqueue()


def test_mistyped_queue_is_logged_once_with_those_that_exist(db, caplog):
    _warn_of_queue.cache_clear()
    for queue in ("mail", "mial", "mial"):
        assert greet.options(queue=queue).enqueue().created
    (line,) = caplog.messages
    assert "queue 'mial', but no group serves it; use one of critical, default" in line
