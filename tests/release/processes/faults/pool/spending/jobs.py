"""Jobs that spend tokens of their rate, or wait for it."""

import os
import time
from datetime import timedelta
from pathlib import Path

from django.utils import timezone

import backwave_django as backwave
from backwave_django.models.queue import Hold
from tests.release.processes.app.jobs import ONCE

TOKENS = backwave.Limit("pool.tokens:*", rate="24/day", by="customer", strict=False)


@backwave.job("pool.spend", limit=TOKENS, retry=ONCE)
def spend(customer, amount, *, crashes=False):
    backwave.current().spend(TOKENS, amount)
    if crashes:
        os._exit(1)
    return os.getpid()


CARRIER = backwave.Limit("pool.carrier", 4, rate="3/second", strict=True, margin=0.25)


@backwave.job("pool.throttle", limit=CARRIER, retry=ONCE)
def throttle():
    calls = []
    for _ in range(3):
        backwave.current().throttle(CARRIER)
        calls.append(time.perf_counter())
    return [os.getpid(), calls]


BUDGET = backwave.Limit("pool.budget", 4, rate="100/second", strict=False)


@backwave.job("pool.wait_for_tokens", limit=BUDGET, retry=ONCE)
def wait_for_tokens(amount, pid_file):
    Path(pid_file).write_text(str(os.getpid()))
    backwave.current().throttle(BUDGET, amount)


@backwave.job("pool.meet_hold", limit=BUDGET, retry=ONCE, timeout=60)
def meet_hold():
    ctx = backwave.current()
    until = timezone.now() + timedelta(seconds=90)
    Hold.objects.create(key=BUDGET.key, until=until, job_id=ctx.job_id)
    ctx.throttle(BUDGET)
