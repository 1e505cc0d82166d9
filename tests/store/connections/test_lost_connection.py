"""A process without requests gets a new connection after it has lost its own."""

import pytest
from django.db import connection, connections, transaction

import backwave_django as backwave
from backwave_django.models import Job
from backwave_django.testing import Harness

pytestmark = [pytest.mark.database("postgresql", "mysql"), pytest.mark.django_db(transaction=True)]


@pytest.fixture
def task():
    yield backwave.job("tick")(lambda: None)
    connection.close()


def lose_connection():
    is_mysql = connection.vendor == "mysql"
    with connection.cursor() as cursor:
        cursor.execute("SELECT CONNECTION_ID()" if is_mysql else "SELECT pg_backend_pid()")
        (session,) = cursor.fetchone()
    other = connections.create_connection(connection.alias)
    with other.cursor() as cursor:
        cursor.execute(
            "KILL %s" if is_mysql else "SELECT pg_terminate_backend(%s, 9000)", [session]
        )
    other.close()


@pytest.mark.parametrize("options", [{}, {"delay": 5}], ids=str)
def test_the_enqueue_after_the_one_that_meets_the_loss_works(task, options):
    lose_connection()
    with pytest.raises(backwave.StoreUnavailable):
        task.options(**options).enqueue()
    task.options(**options).enqueue()
    assert Job.objects.count() == 1


def test_a_transaction_does_not_continue_on_a_new_connection(task):
    transaction.set_autocommit(False)
    lose_connection()
    for _ in range(2):
        with pytest.raises(backwave.StoreError):
            task.enqueue()


def test_a_job_does_not_continue_on_a_new_connection(task):
    errors = []

    @backwave.job("parent")
    def parent():
        lose_connection()
        for _ in range(2):
            with pytest.raises(backwave.StoreUnavailable) as raised:
                task.enqueue()
            errors.append(raised.value)
        connection.close()

    with Harness() as harness:
        parent.enqueue()
        harness.run_until_idle()
    assert len(errors) == 2
