"""The limit of any queue of this design: its job functions alone, and its statements alone."""

import gc
import os
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from django.db import connection

from testproject.bench.bodies import BODIES
from testproject.bench.contestants.backwave import Contestant
from testproject.bench.logins import Logins
from testproject.bench.states import CLAIM_SIZE, time_claims
from testproject.bench.workloads import Bench

__all__ = ["Contestant", "measure"]

#: These wait, so they get a thread for each slot.
WAITING = ("sleep", "mail")


def measure(bench: Bench, body: str) -> dict[str, Any]:
    """Return the rates of both, and the lower one as the limit."""
    if body == "own_process":
        return _bare_forks(bench)
    if body not in BODIES:
        raise SystemExit(f"there is no limit for {body}")
    threads = bench.slots if body in WAITING else 1

    def loop(first: int) -> None:
        for number in range(first, bench.jobs, threads):
            BODIES[body](number)
        connection.close()

    bench.ledger.clear()
    logins = Logins()
    began = time.perf_counter()
    with ThreadPoolExecutor(threads) as pool:
        list(pool.map(loop, range(threads)))
    functions = bench.jobs / (time.perf_counter() - began)
    bench.contestant.clear()
    bench.fill(body, bench.jobs)
    took, _ = time_claims(count=bench.jobs // CLAIM_SIZE + 1)
    statements = 1000 * bench.jobs / sum(took)
    return {
        "rate_to_body": min(functions, statements),
        "functions_alone": functions,
        "statements_alone": statements,
        "connections_per_job": logins.per_job(bench.jobs),
    }


def _bare_forks(bench: Bench) -> dict[str, Any]:
    """Return the CPU time of a fork that only connects and runs the ``orm`` function."""
    bench.ledger.clear()
    BODIES["orm"](0)  # The forks find its modules loaded.
    connection.close()
    gc.freeze()
    before = sum(os.times()[:4])
    for number in range(bench.jobs):
        if not (pid := os.fork()):
            BODIES["orm"](number)
            connection.close()
            os._exit(0)
        os.waitpid(pid, 0)
    return {"worker_cpu_s_per_1000": (sum(os.times()[:4]) - before) * 1000 / bench.jobs}
