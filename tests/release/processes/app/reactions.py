"""A job that kills its process, and an observer of its dead letter."""

import os
import signal

import backwave_django as backwave
from tests.release.processes.app import ledger

ONCE = backwave.Retry(max_attempts=1)


@backwave.job("field.kill_for_good", retry=ONCE)
def kill_for_good(ctx: backwave.JobContext = backwave.context()) -> None:
    """Kill the whole process on the only attempt."""
    ledger.write(ctx, "start")
    os.kill(os.getpid(), signal.SIGKILL)


@backwave.on_outcome("dead_lettered", jobs=[kill_for_good])
@backwave.job("field.bury", retry=ONCE)
def bury(event: backwave.OutcomeEvent, ctx: backwave.JobContext = backwave.context()) -> str:
    """Return the id of the job that was lost."""
    ledger.write(ctx, "buried")
    return str(event.job_id)
