"""Servers, sessions and options that differ from the defaults."""

import json
from contextlib import nullcontext

import pytest
from django.contrib.auth.models import Group
from django.core.checks import run_checks
from django.core.management import call_command
from django.db import DatabaseError, connection, transaction
from django.test.utils import CaptureQueriesContext

import backwave_django as backwave
from backwave_django import monitor
from backwave_django.core.errors import ConfigurationError, StoreBroken, StoreUnavailable
from backwave_django.core.lifecycle.job import IfDuplicate
from backwave_django.migrations._mysql import fit_unmigrated
from backwave_django.models import Job
from backwave_django.store import celery_results as celery
from backwave_django.store import default_store
from backwave_django.store.opening import open_job_transaction
from backwave_django.store.sql.faults import translate_error
from backwave_django.store.sql.statements import Statement
from tests.support.builders import T0, claim_request, new_job, succeeded
from tests.support.pumps.attempts import temporary_job_type
from tests.support.store.mysql_sessions import run_on_other_connection, sql

pytestmark = [pytest.mark.database("mysql"), pytest.mark.django_db(transaction=True)]


def error_of(statement):
    with pytest.raises(DatabaseError) as caught:
        sql(statement)
    return translate_error(caught.value)


@pytest.mark.parametrize("number", [1792, 1644, 1030, 3098, 9001, 9006])
def test_number_that_is_not_a_known_fault_is_an_outage(number):
    error = error_of(f"SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = {number}")
    assert isinstance(error, StoreUnavailable)


@pytest.mark.parametrize("statement", ["SELEC 1", "SELECT nothing", "SELECT 1 FROM nowhere"])
def test_wrong_statement_is_no_outage(statement):
    assert isinstance(error_of(statement), StoreBroken)


@pytest.mark.parametrize("fails", [False, True])
def test_atomic_job_that_may_have_committed_is_not_retried(fails):
    def body():
        Group.objects.create(name=str(Group.objects.count()))
        sql("TRUNCATE django_session")
        assert not fails

    with temporary_job_type(
        body, atomic=True, retry=backwave.Retry(max_attempts=3, initial=0.001)
    ) as job:
        handle = job.enqueue()
        call_command("runpumps", "--drain")
    assert (handle.refresh().cause, Group.objects.count()) == ("gave_up", 1)


@pytest.mark.parametrize(
    "text", ["TRUNCATE django_session", "/* a */ -- b\n drop table if exists x"]
)
def test_atomic_job_that_has_committed_is_not_retried_after_a_lost_connection(text):
    def body():
        Group.objects.create(name=str(Group.objects.count()))
        sql(text)
        sql("KILL CONNECTION_ID()")

    with temporary_job_type(
        body, atomic=True, retry=backwave.Retry(max_attempts=3, initial=0.001)
    ) as job:
        handle = job.enqueue()
        call_command("runpumps", "--drain")
    assert (handle.refresh().cause, Group.objects.count()) == ("gave_up", 1)


def test_lock_timeout_that_rolls_back_the_transaction_is_not_taken_for_a_commit():
    """A procedure does what ``innodb_rollback_on_timeout`` does, which needs a restart."""

    def job():
        with open_job_transaction(default_store().executor):
            Group.objects.create(name="before")
            sql("CREATE TEMPORARY TABLE scratch (a int)")
            sql("DROP TEMPORARY TABLE scratch")
            sql("CALL time_out()")

    timeout = "SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1205"
    sql(f"CREATE PROCEDURE time_out() BEGIN ROLLBACK; {timeout}; END")
    try:
        with pytest.raises(DatabaseError, match="1205"):
            job()
    finally:
        sql("DROP PROCEDURE time_out")
    assert not Group.objects.exists()


def test_largest_output_is_sent_once(store):
    def sent():
        ((_name, value),) = store.executor.fetch(Statement("SHOW STATUS LIKE 'Bytes_received'"), {})
        return int(value)

    store.enqueue([new_job(1)])
    (job,) = store.claim(claim_request(), now=T0).jobs
    before = sent()
    store.report([succeeded(job, output=json.dumps("'" * (2**20 - 2)))], now=T0)
    assert sent() - before < 2**21 + 2**16


@pytest.mark.parametrize("name", ["größe", "😀", 'a"b', "a.b"])
@pytest.mark.parametrize("is_escaped", [False, True])
def test_tag_is_found_by_any_name(name, is_escaped):
    default_store().enqueue([new_job(1, tags=json.dumps({name: "groß"}, ensure_ascii=is_escaped))])
    wanted = monitor.JobConditions({"tag": f"{name}=groß"}, T0)
    assert Job.objects.filter(wanted.to_q_for_state(None)).count() == 1


def test_tag_with_a_hyphen_is_found_or_refused():
    default_store().enqueue([new_job(1, tags='{"-x": "a"}')])
    with pytest.raises(backwave.InvalidOption) if connection.mysql_is_mariadb else nullcontext():
        assert Job.objects.filter(monitor.JobConditions({"tag": "-x=a"}, T0).to_q_for_state(None))


def test_many_keys_do_not_wait_for_an_unrelated_one():
    def enqueue_many():
        sql("SET innodb_lock_wait_timeout = 5")
        return default_store().enqueue([new_job(n, unique_key=f"key {n}") for n in range(2, 3000)])

    with transaction.atomic():
        default_store().enqueue([new_job(1, unique_key="key 2000 and a half")])
        with run_on_other_connection(enqueue_many) as future:
            assert all(answer.created for answer in future.result(120))


def test_session_at_another_level_is_refused_whoever_has_set_it():
    sql("SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ")
    try:
        found = run_checks(tags=["models", "database"], databases=["default"])
        with pytest.raises(ConfigurationError, match="REPEATABLE-READ"), transaction.atomic():
            default_store().enqueue([new_job(1, unique_key="a", if_duplicate=IfDuplicate.WAIT)])
    finally:
        connection.close()
    assert [each.id for each in found if not each.is_silenced()] == ["backwave.E062"]


def test_tables_that_fit_are_not_rebuilt():
    with CaptureQueriesContext(connection) as queries:
        fit_unmigrated(connection)
    assert not [query for query in queries if "ALTER" in query["sql"]]


@pytest.mark.parametrize("has_prefix", [False, True])
def test_bytes_are_stored_with_and_without_the_drivers_prefix(monkeypatch, has_prefix):
    connection.close()
    monkeypatch.setitem(connection.settings_dict["OPTIONS"], "binary_prefix", has_prefix)
    try:
        celery.write_value("result", b"\xff\0'", is_final=True, keep_for=None)
        with celery.transaction():
            celery.add_chord_part(
                "chord",
                celery.ChordPartResult(task="a", position=0, value=b"\xff", has_failed=False),
            )
        assert celery.read_stored_values(["result"]) == {"result": b"\xff\0'"}
        assert sql("SELECT value FROM backwave_celerypart") == [(b"\xff",)]
    finally:
        connection.close()
