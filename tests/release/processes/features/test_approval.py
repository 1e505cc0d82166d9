"""The shop's large order, whose process is killed at each step."""

import pytest

import backwave_django as backwave
from backwave_django.models import Job, Outcome
from testproject.shop.generate_orders import CSV_PATH
from testproject.shop.models import OrderLine
from testproject.shop.order_file import read_orders
from testproject.shop.orders import take_in

pytestmark = pytest.mark.long

BEFORE_THE_EVENT = ("saved ask", "saved ctx.wait_for approval", "saved ctx.waiting")
AFTER_THE_EVENT = (
    "saving ctx.gather shipments",
    "saved ctx.gather shipments",
    "returned shop.ship",
    "returned shop.approve_and_ship",
)


@pytest.mark.timeout(300)
def test_flow_survives_a_sigkill_at_each_step(runner):
    take_in(read_orders(CSV_PATH.with_name("large_order.csv"))[0])
    Job.objects.exclude(wire_name="shop.approve_and_ship").delete()
    handle = backwave.JobHandle(Job.objects.get().pk)

    def runpumps(step):
        environ = {
            "DJANGO_SETTINGS_MODULE": "tests.release.processes.stopping_settings",
            "STOP_AT": step,
        }
        return runner.manage("runpumps", environ={**environ, "STOPPED": str(runner.gate)})

    def kill_at_each(steps):
        for step in steps:
            process = runpumps(step)
            runner.until(runner.gate.exists, what=step)
            process.close()
            runner.gate.unlink()

    kill_at_each(BEFORE_THE_EVENT)
    assert handle.send("approval", value="approved").result == "done"
    kill_at_each(AFTER_THE_EVENT)
    runpumps("")
    runner.until(lambda: handle.refresh().state == "succeeded")
    assert (handle.output, handle.record.spent) == (2, 0)
    assert Outcome.objects.filter(kind="lapsed").count() >= 7
    assert Job.objects.filter(wire_name="shop.ship").count() == 2
    assert not OrderLine.objects.filter(shipped_at=None).exists()
