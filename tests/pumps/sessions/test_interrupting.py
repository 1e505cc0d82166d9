"""A timeout ends what a job does in SQLite, and with it the lock that keeps everybody waiting."""

import pytest
from django.contrib.auth.models import Group
from django.db import connection, transaction

import backwave_django as backwave
from tests.support.pumps.notes import note
from tests.support.pumps.running import RunningNode
from tests.support.pumps.shared_state import BEGUN
from tests.support.waiting import until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.database("sqlite"),
    pytest.mark.django_db(transaction=True),
]
ENDLESS = """
WITH RECURSIVE n(i) AS (SELECT coalesce(begun(), 1) UNION ALL SELECT i + 1 FROM n)
SELECT count(*) FROM n
"""


@backwave.job("interrupting.locks", timeout=0.3, retry=backwave.Retry(max_attempts=1))
def locks(*, is_late) -> None:
    if is_late:
        BEGUN.set()
        until(lambda: backwave.current().cancelled)
    with transaction.atomic():
        Group.objects.create(name="never committed")
        connection.connection.create_function("begun", 0, BEGUN.set)
        connection.cursor().execute(ENDLESS)


@pytest.mark.usefixtures("_timeout_once_begun")
@pytest.mark.parametrize("is_late", [False, True])
def test_timeout_interrupts_a_query_that_holds_the_write_lock(is_late):
    handle, after = locks.enqueue(is_late=is_late), note.enqueue(1)
    with RunningNode(POOL_SIZE=1, LEASE_DURATION=3, HEARTBEAT_INTERVAL=0.2):
        until(lambda: after.refresh().state == "succeeded")
    assert handle.refresh().cause == "timed_out"
    assert not Group.objects.exists()
