"""Enqueues under django-read-only's guard, and by a role that may not delete."""

from contextlib import nullcontext

import pytest
from django.db import connection, transaction

import backwave_django as backwave
from backwave_django.models import Job
from backwave_django.store.sql import scripts

pytestmark = pytest.mark.django_db(transaction=True)

#: The beginnings of the queries that django-read-only lets through.
READS = (
    "EXPLAIN ",
    "PRAGMA ",
    "ROLLBACK TO SAVEPOINT ",
    "RELEASE SAVEPOINT ",
    "SAVEPOINT ",
    "SELECT ",
    "SET ",
)
POLICIES = ("allow", "allow_after_failure", "reject", "reject_after_failure", "replace", "wait")


@backwave.job("tests.restricted.pack")
def pack():
    pass


@backwave.job("tests.restricted.index", unique="key", debounce=60)
def index():
    pass


KINDS = {
    "plain": pack,
    "debounced": index,
    **{each: pack.options(unique="key", if_duplicate=each) for each in (*POLICIES, "supersede")},
}
of_each_kind = pytest.mark.parametrize("job", KINDS.values(), ids=KINDS)
in_and_outside_transactions = pytest.mark.parametrize("block", [nullcontext, transaction.atomic])


def refuse_writes(execute, sql, *rest):
    if not (sql.lstrip(" \n(").startswith(READS) or sql in {"BEGIN", "COMMIT", "ROLLBACK"}):
        raise PermissionError
    return execute(sql, *rest)


@of_each_kind
@in_and_outside_transactions
def test_read_only_shell_stores_no_job(job, block):
    with block(), connection.execute_wrapper(refuse_writes), pytest.raises(PermissionError):
        job.enqueue()
    assert not Job.objects.exists()


@pytest.fixture
def _role_without_delete(monkeypatch):
    # The login is that of all tests, and the others expect their enqueues to take one query.
    monkeypatch.setattr(scripts, "_refused_logins", set(), raising=False)
    role = f"{connection.settings_dict['NAME']}_website"
    with connection.cursor() as cursor:
        cursor.execute(f"CREATE ROLE {role}")
        cursor.execute(f"GRANT SELECT, INSERT, UPDATE ON ALL TABLES IN SCHEMA public TO {role}")
        cursor.execute(f"SET ROLE {role}")
    yield
    with connection.cursor() as cursor:
        cursor.execute(f"RESET ROLE; DROP OWNED BY {role}; DROP ROLE {role}")


@pytest.mark.database("postgresql")
@pytest.mark.usefixtures("_role_without_delete")
@of_each_kind
@in_and_outside_transactions
def test_role_that_may_not_delete_can_enqueue(job, block):
    with block():
        handles = [job.enqueue() for _ in range(3)]
    assert handles[0].created
    assert set(Job.objects.values_list("pk", flat=True)) == {handle.id for handle in handles}
