"""Users and settings of a PostgreSQL that change under real pumps."""

import json

import pytest

from backwave_django.models import Outcome, Pump
from tests.release.processes.app import jobs as field_jobs
from tests.release.processes.faults import jobs
from tests.release.processes.faults.servers import execute_sql
from tests.support.waiting import until

pytestmark = pytest.mark.database("postgresql")


def test_a_pump_reconnects_as_the_new_user(runner, ledger, own_server):
    """Like Vault, this lets each session act as a role, and then replaces that role."""
    login, old, new = (f"{own_server.name}_{name}" for name in ("login", "old", "new"))
    for role in (old, new):
        execute_sql(f"CREATE ROLE {role}; GRANT ALL ON ALL TABLES IN SCHEMA public TO {role}")
    execute_sql(f"CREATE ROLE {login} LOGIN IN ROLE {old}, {new}")
    execute_sql(f"ALTER ROLE {login} SET role = {old}")
    handle = field_jobs.until.enqueue(str(runner.gate))
    process = runner.start_pump_and_wait(database={"USER": login}, LEASE_DURATION=60)
    until(lambda: ledger.of("start"))
    execute_sql(f"ALTER ROLE {login} SET role = {new}")
    execute_sql(f"REVOKE ALL ON ALL TABLES IN SCHEMA public FROM {old}")
    until(lambda: "permission denied" in process.log)
    runner.open_gate()
    until(lambda: handle.refresh().state == "succeeded")
    assert runner.stop(process) == [0]
    assert list(Outcome.objects.values_list("kind", flat=True)) == ["succeeded"]
    assert (len(ledger.of("start")), Pump.objects.count()) == (1, 1)


def test_a_worker_warns_of_a_risky_setting_and_leaves_it_alone(runner, own_server):
    execute_sql(f"ALTER DATABASE {own_server.name} SET synchronous_commit = off")
    handle = jobs.show_setting.enqueue("synchronous_commit")
    process = runner.start_pump("--drain")
    assert process.wait() == 0
    assert "(backwave.W090) The database has synchronous_commit = off" in process.log
    assert handle.refresh().output == "off"


def test_row_level_security_that_hides_jobs_is_named(runner, own_server):
    role = f"{own_server.name}_worker"
    execute_sql(f"CREATE ROLE {role} LOGIN; GRANT ALL ON ALL TABLES IN SCHEMA public TO {role}")
    execute_sql("CREATE TABLE backwave_reports_invoice ()")  # This one is the project's own.
    for table in ("backwave_job", "backwave_reports_invoice"):
        execute_sql(f"ALTER TABLE {table} ENABLE ROW LEVEL SECURITY")
    as_worker = {"GROUND_DATABASE": json.dumps({"USER": role})}
    for command in (["runpumps", "--drain"], ["check", "--database=default"], ["backwave_doctor"]):
        process = runner.manage(*command, environ=as_worker)
        process.wait()
        assert "It is enabled on these tables: backwave_job." in process.log
    as_owner = runner.manage("check", "--database=default")
    assert (as_owner.wait(), "backwave.W098" in as_owner.log) == (0, False)
