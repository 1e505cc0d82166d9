"""What the worker and its operators know of the memory of a pool."""

import pytest

from backwave_django.models import Pump
from backwave_django.monitor.health.metrics import render_metrics
from tests.release.processes.faults.pool import jobs as pool_jobs
from tests.release.processes.faults.pool.bakery import jobs

pytestmark = [pytest.mark.platform("linux"), pytest.mark.long]
MEGABYTE = 2**20


def test_pump_reports_its_largest_process(runner, start_bakery, finish):
    start_bakery("fork")
    finish(jobs.leak.enqueue(400))
    runner.until(Pump.objects.filter(memory_bytes__gt=400 * MEGABYTE).exists)
    (line,) = [
        each for each in render_metrics().splitlines() if 'memory_bytes{group="field' in each
    ]
    assert float(line.split()[1]) > 400 * MEGABYTE


@pytest.mark.parametrize("options", [(), ("--drain",)])
def test_pool_does_not_grow_without_room_for_its_services(
    *, runner, start_bakery, finish, with_headroom, options
):
    handles = [pool_jobs.pid.enqueue(str(runner.gate)) for _ in range(3)]
    worker = start_bakery(
        "fork",
        *options,
        POOL_SIZE=3,
        environ={"BAKERY_MEGABYTES": "300"},
        prefix=with_headroom(280 * MEGABYTE),
    )
    runner.until(lambda: "wait for a busy process" in worker.log)
    runner.open_gate()
    assert len({finish(handle).output for handle in handles}) == 1
