"""Celery's calls in transactions that are open at the same time."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from celery import chord, exceptions
from django.db import connection, connections, transaction

from backwave_django.logs import warn_once
from backwave_django.models import Job
from tests.support.celery.mill.work import add, letter, total

pytestmark = pytest.mark.database("postgresql", "mysql")


def test_transactions_that_revoke_different_tasks_never_wait_for_each_other(app, transactional_db):
    members = chord([add.s(1, 1), add.s(2, 2)], total.s()).delay().parent.results
    pairs = [members, [letter.delay("ada"), letter.delay("bob")]]
    block = transaction.atomic()
    with ThreadPoolExecutor(1) as other:
        other.submit(block.__enter__).result()
        try:
            with transaction.atomic():
                for mine, theirs in pairs:
                    mine.revoke()
                    other.submit(theirs.revoke).result(timeout=60)
        finally:
            other.submit(block.__exit__, None, None, None).result()
            other.submit(connections.close_all).result()
    assert [each.state for pair in pairs for each in pair] == ["REVOKED"] * 4
    assert Job.objects.filter(state="cancelled").count() == 4


@pytest.mark.parametrize(("level", "lines"), [("READ COMMITTED", 0), ("REPEATABLE READ", 1)])
def test_a_wait_that_sees_no_later_result_is_warned_of(app, transactional_db, caplog, level, lines):
    if connection.vendor == "mysql":
        pytest.skip("a check refuses other levels there")
    warn_once.cache_clear()
    result = add.delay(1, 1)
    with transaction.atomic(), connection.cursor() as cursor:
        cursor.execute(f"SET TRANSACTION ISOLATION LEVEL {level}")
        for _ in range(2):
            with pytest.raises(exceptions.TimeoutError):
                result.get(timeout=0.01)
    assert caplog.text.count("cannot see later results") == lines
