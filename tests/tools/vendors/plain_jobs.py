"""The same jobs as release 2.0's manual wrote them, as a baseline."""

from datetime import timedelta

import backwave_django as backwave
from tests.tools.vendors import client

#: The rate, a second's savings and 18 calls of 4,000 tokens stay below 200,000 a minute.
TOKENS = backwave.Limit("llm", 18, rate="2,090/second", strict=False)
#: The running jobs and the rate add up to the vendor's 5 per second.
CARRIER = backwave.Limit("carrier", 2, rate="3/second", strict=True)


@backwave.job(limit=backwave.Limit("vendor", 16))
def capture() -> None:
    try:
        client.call("capture")
    except client.Down as error:
        pause = timedelta(seconds=error.seconds)
        backwave.QueueHandle("default").pause(until=pause, actor="capture")
        raise backwave.Snooze(pause) from None


@backwave.job(limit=TOKENS)
def summarize(tokens: int, ctx: backwave.JobContext = backwave.context()) -> None:
    ctx.spend(TOKENS, tokens)
    client.call("summarize", tokens=tokens)


@backwave.job(limit=CARRIER)
def ship() -> None:
    client.call("find")
    buy.enqueue()


@backwave.job(limit=CARRIER, priority=1)
def buy() -> None:
    client.call("buy")
