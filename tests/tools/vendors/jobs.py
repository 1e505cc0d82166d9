"""The benchmark's jobs, with ``outage=True``, ``ctx.throttle`` and ``margin``."""

import backwave_django as backwave
from tests.tools.vendors import client

VENDOR = backwave.Limit("vendor", 16)
TOKENS = backwave.Limit("llm", 50, rate="3,200/second", strict=False)
CARRIER = backwave.Limit("carrier", 8, rate="5/second", strict=True, margin=0.25)


@backwave.job(limit=VENDOR)
def capture() -> None:
    try:
        client.call("capture")
    except client.Down as error:
        raise backwave.Snooze(error.seconds, hold=VENDOR, outage=True) from None


@backwave.job(limit=TOKENS)
def summarize(tokens: int, ctx: backwave.JobContext = backwave.context()) -> None:
    ctx.throttle(TOKENS, tokens)
    client.call("summarize", tokens=tokens)


@backwave.job(limit=CARRIER)
def ship(ctx: backwave.JobContext = backwave.context()) -> None:
    for path in ("find", "buy"):
        ctx.throttle(CARRIER)
        client.call(path)


@backwave.job(limit=CARRIER)
def crawl(ctx: backwave.JobContext = backwave.context()) -> None:
    while True:
        ctx.throttle(CARRIER)
        client.call("crawl")


@backwave.job(limit=CARRIER)
def track(enqueued_at: float) -> None:
    client.call("track", enqueued_at=enqueued_at)


@backwave.job(limit=TOKENS)
def translate(ctx: backwave.JobContext = backwave.context()) -> None:
    while True:
        ctx.throttle(TOKENS, 2000)
        client.call("translate")


@backwave.job(limit=TOKENS)
def classify(enqueued_at: float) -> None:
    client.call("classify", enqueued_at=enqueued_at)
