"""Jobs that end in each way while a release records its data, and succeed afterwards."""

import os
import threading
from datetime import timedelta

import backwave_django as backwave

IS_RECORDING = "RECORDING" in os.environ
ONCE = backwave.Retry(max_attempts=1)
HOUR = timedelta(hours=1)


@backwave.job(limit=backwave.Limit("gateway", 2))
def echo(value):
    return value


@backwave.job(retry=ONCE, timeout=timedelta(seconds=1))
def end(how):
    if how == "timed_out":
        threading.Event().wait(1.5)
    elif how == "output_refused":
        return object()
    raise backwave.GiveUp("no") if how == "gave_up" else ValueError("no such order")


@backwave.job(retry=backwave.Retry(initial=HOUR, maximum=HOUR))
def flaky():
    if IS_RECORDING:
        raise ConnectionError("try again")
    return backwave.current().attempt


@backwave.job
def killed():
    """Return the rows that the last attempt has read, and the answer of the paid call."""
    ctx, rows = backwave.current(), []
    receipt = ctx.remember("charge", lambda: IS_RECORDING) if hasattr(ctx, "remember") else None
    for chunk in ctx.chunks(range(6), size=2) if hasattr(ctx, "chunks") else ():
        with chunk as found:
            rows += found
        if IS_RECORDING:
            break
    if IS_RECORDING:
        os._exit(9)
    return [rows, receipt]


@backwave.schedule("0 3 * * *", catch_up="skip")
@backwave.job
def nightly():
    return "ran"
