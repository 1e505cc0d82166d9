"""A job that spends tokens of its rate."""

import os

import backwave_django as backwave
from tests.system.processes.app.jobs import ONCE

TOKENS = backwave.Limit("pool.tokens:*", rate="24/day", by="customer", strict=False)


@backwave.job("pool.spend", limit=TOKENS, retry=ONCE)
def spend(customer, amount, *, crashes=False):
    backwave.current().spend(TOKENS, amount)
    if crashes:
        os._exit(1)
    return os.getpid()
