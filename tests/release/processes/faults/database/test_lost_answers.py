"""Answers of the database that never arrive, and rows that it will not take."""

from functools import partial

import pytest
from django.db import connection

from backwave_django.models import Job, Lease, Outcome
from tests.release.processes.app import jobs as field_jobs
from tests.release.processes.faults import jobs
from tests.release.processes.faults.pausing import sleep_for
from tests.release.processes.faults.runner import QUICK_TIMINGS
from tests.release.processes.faults.servers import (
    PUMP_SESSIONS,
    RepeatingThread,
    execute_sql,
    kill_sessions,
)
from tests.support.waiting import until

pytestmark = pytest.mark.database("postgresql", "mysql")


def _succeeded(count: int) -> bool:
    return Job.objects.filter(state="succeeded").count() == count


def kinds(handle):
    rows = Outcome.objects.filter(job_id=handle.id).order_by("run")
    return list(rows.values_list("kind", flat=True))


def test_leases_of_a_claim_whose_answer_is_lost_come_back_unspent(
    runner, ledger, assert_healthy, proxy
):
    process = runner.start_pump_and_wait(environ={"DATABASE_URL": proxy.url}, LEASE_DURATION=60)
    proxy.drop_response_to("of-a-claim")
    handle = jobs.say.enqueue("of-a-claim")
    until(proxy.response_dropped.is_set, what="the claim's answer is lost")
    until(lambda: handle.refresh().state == "succeeded")
    assert_healthy()
    assert runner.stop(process) == [0]
    assert kinds(handle) == ["released", "succeeded"]
    job = Job.objects.get(pk=handle.id)
    assert (job.run, job.spent) == (2, 0)
    assert [entry.attempt for entry in ledger.of("finish")] == [1]
    assert process.log.count("database call failed") == process.log.count("database recovered") == 1


@pytest.mark.smoke
@pytest.mark.parametrize("waiting", [0, 1], ids=["alone", "with a claim"])
def test_a_report_whose_answer_is_lost_doubles_nothing(
    runner, ledger, assert_healthy, proxy, waiting
):
    process = runner.start_pump_and_wait(
        environ={"DATABASE_URL": proxy.url}, LEASE_DURATION=60, POOL_SIZE=1
    )
    handle = jobs.say.enqueue("of-a-report", str(runner.gate))
    until(lambda: ledger.of("start"))
    others = field_jobs.noop.options(priority=-1).enqueue_many([()] * waiting)
    proxy.drop_response_to("of-a-report")
    runner.open_gate()
    until(proxy.response_dropped.is_set, what="the report's answer is lost")
    until(lambda: Job.objects.filter(state="succeeded").count() == 1 + waiting)
    assert_healthy()
    assert runner.stop(process) == [0]
    assert kinds(handle) == ["succeeded"]
    assert process.log.count("before its result was confirmed") == 1
    assert len([entry for entry in ledger.of("start") if entry.job_id == handle.id]) == 1
    assert {entry.attempt for entry in ledger.entries()} == {1}
    assert all(kinds(other)[-1] == "succeeded" for other in others)


@pytest.fixture
def _poison(transactional_db):
    """Let the database refuse one value as data, wherever it comes from."""
    execute_sql(
        "CREATE FUNCTION ground_refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN "
        "IF NEW.output = '\"poison\"' THEN RAISE 'cannot be had' USING ERRCODE = '22023'; END IF; "
        "RETURN NEW; END $$; "
        "CREATE TRIGGER ground_refuse BEFORE UPDATE ON backwave_job FOR EACH ROW "
        "EXECUTE FUNCTION ground_refuse()"
    )
    yield
    execute_sql("DROP FUNCTION ground_refuse CASCADE")


@pytest.mark.smoke
@pytest.mark.database("postgresql")
@pytest.mark.usefixtures("_poison")
def test_a_row_that_is_refused_as_data_ends_alone_and_says_why(runner, ledger, assert_healthy):
    words = [*(["fine"] * 5), "poison", *(["fine"] * 5)]
    handles = jobs.say.enqueue_many([(word, str(runner.gate)) for word in words])
    process = runner.start_pump_and_wait(POOL_SIZE=len(words), LEASE_DURATION=60)
    until(lambda: len(ledger.of("start")) == len(words))
    runner.open_gate()
    until(lambda: Job.objects.filter(state="succeeded").count() == len(words) - 1)
    until(lambda: handles[5].refresh().state == "dead_lettered")
    assert_healthy()
    assert runner.stop(process) == [0]
    job, outcome = Job.objects.get(pk=handles[5].id), Outcome.objects.get(job_id=handles[5].id)
    assert (job.cause, job.run) == ("output_refused", 1)
    assert outcome.message is not None
    assert "cannot be had" in outcome.message
    assert "database call failed" not in process.log


@pytest.mark.database("postgresql")
def test_an_unknown_error_is_retried_like_an_outage(runner, ledger, assert_healthy):
    handle = jobs.say.enqueue("hello", str(runner.gate))
    process = runner.start_pump_and_wait(LEASE_DURATION=60)
    until(lambda: ledger.of("start"))
    execute_sql(
        "CREATE FUNCTION raise_unknown() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN "
        "RAISE 'never heard of' USING ERRCODE = 'ZZ123'; END $$; "
        "CREATE TRIGGER raise_unknown BEFORE UPDATE ON backwave_job FOR EACH ROW "
        "EXECUTE FUNCTION raise_unknown()"
    )
    try:
        runner.open_gate()
        until(lambda: "never heard of" in process.log)
    finally:
        execute_sql("DROP FUNCTION raise_unknown CASCADE")
    until(lambda: handle.refresh().state == "succeeded")
    assert_healthy()
    assert runner.stop(process) == [0]
    assert (kinds(handle), "halted" in process.log) == (["succeeded"], False)


@pytest.mark.long
@pytest.mark.parametrize("rounds", [1, 20], ids=["small", "large"])
def test_sessions_that_are_cut_again_and_again_cost_no_outcome(
    runner, ledger, assert_healthy, rounds
):
    process = runner.start_pump_and_wait(POOL_SIZE=8)
    for number in range(1, rounds + 1):
        handles = jobs.work.enqueue_many([(0.05 * n,) for n in range(12)])
        connection.close()  # On MySQL it would be cut too.
        with RepeatingThread(lambda: kill_sessions(PUMP_SESSIONS), every_seconds=0.1):
            sleep_for(1.5)
        until(partial(_succeeded, 12 * number))
        assert all(handle.refresh().state == "succeeded" for handle in handles)
    assert_healthy()
    assert runner.stop(process) == [0]
    assert not Lease.objects.exists()


@pytest.mark.smoke
def test_a_wire_that_hangs_is_given_up_in_time(runner, ledger, assert_healthy, proxy):
    handle = field_jobs.until.enqueue(str(runner.gate))
    process = runner.start_pump_and_wait(environ={"DATABASE_URL": proxy.url}, LEASE_DURATION=6)
    until(lambda: ledger.of("start"))
    proxy.hang()
    # A sixth of the lease, however long nobody says anything.
    words = "Lost connection" if connection.vendor == "mysql" else "silent for 1 s"
    until(lambda: words in process.log, seconds=1 + QUICK_TIMINGS["HEARTBEAT_INTERVAL"] + 10)
    proxy.resume()
    until(lambda: "database recovered" in process.log)
    runner.open_gate()
    until(lambda: handle.refresh().state == "succeeded")
    assert_healthy()
    assert runner.stop(process) == [0]
    assert kinds(handle) == ["succeeded"]
