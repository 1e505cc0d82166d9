"""Tables that change while pumps work with them."""

from backwave_django.models import Outcome
from tests.release.processes.app.jobs import noop
from tests.release.processes.faults.servers import execute_sql
from tests.support.waiting import until


def test_columns_that_are_altered_under_a_pump_cost_no_job_an_attempt(
    runner, ledger, assert_healthy, own_server
):
    process = runner.start_pump_and_wait(pumps=2, PUMPS=2)
    for size in (201, 202, 203):
        handles = noop.enqueue_many([()] * 10)
        until(lambda: all(handle.refresh().state == "succeeded" for handle in handles))  # noqa: B023 - called at once
        execute_sql(f"ALTER TABLE backwave_job ALTER COLUMN wire_name TYPE varchar({size})")
        execute_sql(f"ALTER TABLE backwave_lease ALTER COLUMN limit_key TYPE varchar({size})")
        execute_sql(f"ALTER TABLE backwave_job ALTER COLUMN queue TYPE varchar({size})")
    assert_healthy()
    assert runner.stop(process) == [0]
    assert "halted" not in process.log
    assert set(Outcome.objects.values_list("kind", "attempt")) == {("succeeded", 1)}
    assert "a table was altered" in process.log
