"""The limit of any queue of this design: its job functions alone, and its statements alone."""

import gc
import os
import time
from concurrent.futures import ThreadPoolExecutor
from threading import Barrier
from typing import Any

from django.db import connection

from testproject.bench.bodies import BODIES
from testproject.bench.contestants.backwave import Contestant
from testproject.bench.logins import Logins
from testproject.bench.states import CLAIM_SIZE, time_claims
from testproject.bench.workloads import Bench

__all__ = ["Contestant", "measure"]

#: These wait, so a thread for each slot is fastest.
WAITING = ("sleep", "mail")
#: One thread idles while the database works, and many compete for the GIL.
THREAD_COUNTS = (1, 2, 4, 6, 10)


def measure(bench: Bench, body: str) -> dict[str, Any]:
    """Return the rates of both, and the lower one as the limit.

    The rate of the functions is that of the fastest loop, with up to one thread for each slot.
    """
    if body == "own_process":
        return _bare_forks(bench)
    if body not in BODIES:
        raise SystemExit(f"there is no limit for {body}")
    fewer = [] if body in WAITING else [each for each in THREAD_COUNTS if each < bench.slots]
    loops = [_run_loop(bench, body, threads) for threads in (*fewer, bench.slots)]
    fastest = max(loops, key=lambda loop: loop["functions_alone"])
    bench.contestant.clear()
    bench.fill(body, bench.jobs)
    took, _ = time_claims(count=bench.jobs // CLAIM_SIZE + 1)
    statements = 1000 * bench.jobs / sum(took)
    return {
        "rate_to_body": min(fastest["functions_alone"], statements),
        **fastest,
        "statements_alone": statements,
        "ran_once": all(loop["ran_once"] for loop in loops),
    }


def _run_loop(bench: Bench, body: str, threads: int) -> dict[str, Any]:
    """Call the function once for each job, on so many threads, and return the figures."""
    all_have_connected = Barrier(threads, timeout=60)

    def loop(first: int) -> None:
        connection.ensure_connection()  # A standing worker is connected before its round, too.
        all_have_connected.wait()
        for number in range(first, bench.jobs, threads):
            BODIES[body](number)
        connection.close()

    bench.ledger.clear()
    logins, cpu_before = Logins(), time.process_time()
    with ThreadPoolExecutor(threads) as pool:
        list(pool.map(loop, range(threads)))
    cpu = time.process_time() - cpu_before
    times = [entry.at for entry in bench.ledger.entries()]
    return {
        "functions_alone": bench.jobs / (max(times) - min(times)),
        "threads": threads,
        "worker_cpu_s_per_1000": cpu * 1000 / bench.jobs,
        "connections_per_job": logins.per_job(bench.jobs),
        "ran_once": bench.ledger.has_each_run_once(bench.jobs),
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
