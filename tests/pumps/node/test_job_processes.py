"""A node whose group has a pool of processes."""

import pytest

from backwave_django.pumps.own_process.client import OwnProcessRunner
from tests.support.pumps.running import RunningNode
from tests.support.waiting import until


@pytest.mark.slow
@pytest.mark.platform("posix")
def test_pump_that_restarts_after_a_halt_starts_its_process(
    transactional_db, child_environ, monkeypatch
):
    for name in ("DATABASE_URL", "SHOP_VAR_DIR"):
        monkeypatch.setenv(name, child_environ[name])
    runner = OwnProcessRunner(started_by_runpumps=False)
    with RunningNode(name="default", POOL_TYPE="processes", own_processes=runner) as running:
        (halted,) = running.node.pumps
        (first,) = until(runner.by_pump[halted.name].pool.list_processes)
        halted.inbox.put(object())  # No pump can handle this.
        until(lambda: running.node.pumps != [halted])
        until(lambda: set(runner.by_pump[halted.name].pool.list_processes()) - {first})
