"""Jobs under a strict rate that are late for their calls."""

import os
import threading
from pathlib import Path

import backwave_django as backwave
from tests.release.processes.app import ledger


class StartsLate:
    """A job that is ready for its call only once there is a file, as if its machine had stalled."""

    def __init__(self) -> None:
        while not Path(os.environ["LIMITS_GATE"]).exists():
            threading.Event().wait(0.02)

    def run(self, ctx: backwave.JobContext = backwave.context()) -> None:
        ledger.write(ctx, "start")


TWO_PER_SECOND = backwave.Limit("late_calls", rate="2/second", strict=True)


@backwave.job("limits.late_on_a_thread", limit=TWO_PER_SECOND)
class LateOnAThread(StartsLate):
    pass


@backwave.job("limits.late_in_a_process", limit=TWO_PER_SECOND, own_process=True)
class LateInAProcess(StartsLate):
    pass


@backwave.job(
    "limits.late_per_day",
    limit=backwave.Limit("quota", rate="3/day", strict=True),
    own_process=True,
)
class LatePerDay(StartsLate):
    pass


@backwave.job("limits.late_in_a_transaction", limit=TWO_PER_SECOND, atomic=True)
class LateInATransaction(StartsLate):
    pass


@backwave.job("limits.late_on_the_loop", limit=TWO_PER_SECOND)
class LateOnTheLoop(StartsLate):
    async def run(self, ctx: backwave.JobContext = backwave.context()) -> None:
        ledger.write(ctx, "start")
