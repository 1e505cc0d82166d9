"""A database that goes away, and comes back."""

import sqlite3
from contextlib import closing

import psycopg
import pytest

ENQUEUE = "from tests.release.processes.app import jobs; jobs.until.enqueue_many([({gate!r},)] * 2)"


def test_an_outage_costs_no_outcome_and_one_line_each_way(
    runner, ledger, postgres_server, tmp_path
):
    url = postgres_server.create_database(tmp_path.name)
    environ = {"DATABASE_URL": url}
    assert runner.manage("migrate", "-v0", environ=environ).wait() == 0
    code = ENQUEUE.format(gate=str(runner.gate))
    assert runner.manage("shell", "-v0", "-c", code, environ=environ).wait() == 0
    process = runner.runpumps(environ=environ, POOL_SIZE=1, LEASE_DURATION=600)
    runner.until(lambda: ledger.of("start"))
    postgres_server.stop("immediate")
    runner.open_gate()
    runner.until(lambda: ledger.of("finish"))
    runner.until(lambda: "database call failed" in process.log)
    postgres_server.start()
    runner.until(lambda: states(url) == ["succeeded", "succeeded"])
    runner.until(lambda: "database recovered" in process.log)
    with psycopg.connect(url, autocommit=True) as connection:  # long before its next heartbeat
        healthy = "SELECT 1 FROM backwave_pump WHERE health = 'healthy'"
        runner.until(lambda: connection.execute(healthy).fetchone())
    process.terminate()
    assert process.wait() == 0
    assert [entry.attempt for entry in ledger.of("start")] == [1, 1]
    assert process.log.count("database call failed") == process.log.count("database recovered") == 1
    assert process.log.count("lost the connection for wake-up notifications") <= 1


@pytest.mark.long
def test_a_process_that_is_started_before_its_database_says_so(runner, postgres_server, tmp_path):
    url = postgres_server.create_database(tmp_path.name)
    postgres_server.stop()
    process = runner.runpumps(environ={"DATABASE_URL": url})
    assert process.wait() == 1
    assert "refused" in process.log


@pytest.mark.database("sqlite")
@pytest.mark.long
def test_after_a_fault_that_time_does_not_heal_pumps_start_again_five_times_at_most(
    runner, ledger, tmp_path
):
    path = tmp_path / "own.sqlite3"
    environ = {"DATABASE_URL": f"sqlite:///{path}"}
    assert runner.manage("migrate", "-v0", environ=environ).wait() == 0
    process = runner.runpumps(
        "--processes", "2", environ=environ, LEASE_DURATION=2, HEARTBEAT_INTERVAL=0.4
    )
    with closing(sqlite3.connect(path, isolation_level=None, timeout=20)) as database:
        runner.until(lambda: database.execute("SELECT 1 FROM backwave_pump").fetchall())
        database.execute("DROP TABLE backwave_lease")
        assert process.wait() == 3
        rows = database.execute("SELECT health, problem FROM backwave_pump").fetchall()
    halted = [problem for health, problem in rows if health == "halted"]
    assert len(halted) >= 5
    assert all("backwave_lease" in problem for problem in halted)
    assert "pumps halted 5 times in 10 minutes, shutting down this process" in process.log


def states(url: str) -> list[str]:
    with psycopg.connect(url) as connection:
        rows = connection.execute("SELECT state FROM backwave_job").fetchall()
    return sorted(state for (state,) in rows)
