"""Jobs under a limit of one, and under a strict rate."""

import threading
from pathlib import Path

import backwave_django as backwave
from tests.release.processes.app import ledger

STARTS, PERIOD_SECONDS = 6, 2
VENDOR = backwave.Limit("vendor", rate=f"{STARTS}/{PERIOD_SECONDS} seconds", strict=True)


@backwave.job("limits.call_api", limit=backwave.Limit("api", 1))
def call_api(ctx: backwave.JobContext = backwave.context()) -> None:
    """Take a moment."""
    ledger.write(ctx, "start")
    threading.Event().wait(0.05)
    ledger.write(ctx, "finish")


@backwave.job("limits.call_vendor", limit=VENDOR)
def call_vendor(gate: str, ctx: backwave.JobContext = backwave.context()) -> None:
    """Run until there is a file."""
    ledger.write(ctx, "start")
    while not Path(gate).exists():
        threading.Event().wait(0.02)
