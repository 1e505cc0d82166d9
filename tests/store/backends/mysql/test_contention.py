"""Many transactions enqueue under one key at once. None may lose its work to a deadlock."""

import threading
from functools import partial

import pytest
from django.db import ProgrammingError, connection, transaction

from backwave_django.core.lifecycle.job import IfDuplicate
from backwave_django.jobs.ids import new_id
from backwave_django.models import Job
from backwave_django.store import default_store
from backwave_django.store.backends.mysql.connection import hold_named_lock
from tests.release.torture.races.concurrency import run_concurrently
from tests.support.builders import new_job
from tests.support.store.mysql_sessions import sql
from tests.support.variants import long_except

pytestmark = [pytest.mark.database("mysql"), pytest.mark.django_db(transaction=True)]

RIVALS, ROUNDS = 12, 10


@pytest.mark.parametrize("commits", [True, False], ids=["all commit", "half roll back"])
@pytest.mark.parametrize(
    "policy", long_except(IfDuplicate, IfDuplicate.REJECT, IfDuplicate.WAIT), ids=str
)
def test_transactions_take_one_key_in_turn(policy, commits, monkeypatch):
    # As the manual says, enqueues that wait for over 3 s may deadlock. On a busy machine, they do.
    monkeypatch.setattr("backwave_django.store.backends.mysql.connection._LOCK_WAIT_SECONDS", 40)
    created = []

    def enqueue(key, number):
        job = new_job(0, id=new_id(), unique_key=key, if_duplicate=policy)
        with transaction.atomic():
            (answer,) = default_store().enqueue([job])
            # The others queue up, and the server purges deleted rows.
            threading.Event().wait(0.003)
            if not commits and number % 2:
                transaction.set_rollback(True)
            elif answer.created:
                created.append(job.id)

    for key in map(str, range(ROUNDS)):
        assert run_concurrently(*(partial(enqueue, key, number) for number in range(RIVALS))) == []
    assert set(Job.objects.values_list("id", flat=True)) == set(created)
    assert Job.objects.exclude(unique_live=None).count() == ROUNDS


def test_named_lock_is_released_in_a_transaction_that_django_has_doomed():
    def fail():
        with hold_named_lock(connection, 7), transaction.atomic(savepoint=False):
            sql("no statement")

    with transaction.atomic():
        with pytest.raises(ProgrammingError):
            fail()
        assert connection.needs_rollback
    assert sql("SELECT RELEASE_ALL_LOCKS()") == [(0,)]
    with hold_named_lock(connection, 7):
        assert sql("SELECT RELEASE_ALL_LOCKS()") == [(1,)]
