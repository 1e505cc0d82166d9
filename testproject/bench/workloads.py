"""The measurements. Each returns one dictionary of figures for one contestant and one repeat."""

import os
import random
import shutil
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from django.db import connection, transaction
from django.test import Client

from testproject.bench.bodies import AWAIT_SECONDS
from testproject.bench.contestants.protocol import Contestant
from testproject.bench.ledger import END, START, Ledger
from testproject.bench.logins import Logins
from testproject.bench.machine import cpu_seconds, memory_mib, private_memory_mib, server_pid
from testproject.bench.workers import TooSlow, Workers, running, wait_until

__all__ = [
    "Bench",
    "TooSlow",
    "await_answers",
    "drain",
    "enqueue",
    "enqueue_item",
    "gather",
    "idle",
    "latency",
    "limited",
    "ordered",
    "recovery",
    "setup",
    "shares",
    "start",
    "wake",
    "warm_up",
    "web",
]


@dataclass(frozen=True, slots=True, kw_only=True)
class Bench:
    """One contestant ready to be measured."""

    contestant: Contestant
    ledger: Ledger
    slots: int
    processes: int
    jobs: int
    log: Path
    seconds: float = float(os.environ.get("BENCH_SECONDS", "120"))
    #: Stops the workers that stay up between rounds.
    cleanup: ExitStack = field(default_factory=ExitStack)
    _standing: list[Workers] = field(default_factory=list)

    def standing_workers(self) -> Workers:
        """Return the workers that stay up between rounds. The first call starts them."""
        if not self._standing:
            self._standing.append(self.cleanup.enter_context(self.workers(self.processes)))
        return self._standing[0]

    def end_round(self) -> None:
        """Stop the standing workers of a contestant that cannot be left suspended."""
        if not self.contestant.can_be_suspended:
            self.stop_standing_workers()

    def stop_standing_workers(self) -> None:
        """Stop the workers that stay up between rounds."""
        self.cleanup.close()
        self._standing.clear()

    def workers(self, count: int) -> Any:
        """Start ``count`` worker processes."""
        return running(self.contestant.worker(slots=self.slots), count=count, log=self.log)

    def fill(self, body: str, count: int) -> None:
        """Enqueue jobs number 0 to ``count``, in bulk where there is a way."""
        if body == "mixed":
            with transaction.atomic():
                for number in range(count):
                    self.contestant.enqueue("orm" if number % 10 else "mail", number)
            return
        if body == "items" and body not in self.contestant.batch_bodies:
            body = "orm"  # A call for each item.
        for first in range(0, count, 10_000):
            numbers = range(first, min(first + 10_000, count))
            if not self.contestant.enqueue_many(body, numbers):
                with transaction.atomic():
                    for number in numbers:
                        self.contestant.enqueue(body, number)

    def drained(self, count: int) -> Callable[[], bool]:
        """A fact: ``count`` bodies returned. Looks at the size of the ledger only."""
        return lambda: self.ledger.count() >= 2 * count


def drain(bench: Bench, body: str) -> dict[str, Any]:
    """Jobs per second from the first start to the last end, and to the last committed end.

    The workers stay up for the next round, and are suspended while it is enqueued.
    """
    bench.ledger.clear()
    bench.fill(body, bench.jobs)
    _analyse()
    logins = Logins()
    workers, postgres = bench.standing_workers(), server_pid()
    before = workers.cpu(), cpu_seconds(postgres) if postgres else 0.0, workers.switches()

    def is_drained() -> bool:
        workers.check()
        return bench.drained(bench.jobs)()

    with workers.awake():
        wait_until(is_drained, seconds=bench.seconds, what="last end")
        committed = wait_until(
            lambda: bench.contestant.unfinished() == 0, seconds=60, what="last commit"
        )
        time.sleep(0.05)  # Nobody is suspended in the middle of a transaction.
    after = workers.cpu(), cpu_seconds(postgres) if postgres else 0.0, workers.switches()
    private_mib = private_memory_mib(workers.pids[0])
    bench.end_round()
    entries = list(bench.ledger.entries())
    first = min(entry.at for entry in entries if entry.kind == START)
    last = max(entry.at for entry in entries if entry.kind == END)
    per_thousand = 1000 / bench.jobs
    return {
        "jobs": bench.jobs,
        "rate_to_body": bench.jobs / (last - first),
        "rate_to_commit": bench.jobs / (committed - first),
        "worker_cpu_s_per_1000": (after[0] - before[0]) * per_thousand,
        "server_cpu_s_per_1000": (after[1] - before[1]) * per_thousand if postgres else None,
        "connections_per_job": logins.per_job(bench.jobs),
        "private_mib_per_process": private_mib,
        "switches_per_job": (after[2] - before[2]) / bench.jobs,
        "ran_once": bench.ledger.has_each_run_once(bench.jobs),
    }


def await_answers(bench: Bench) -> dict[str, Any]:
    """Async jobs that only wait: their rate, as a share of what the slots allow, and their memory.

    ``memory_kib_per_job`` is what a process with all its slots full has more than an idle one.
    """
    bench.contestant.clear()
    bench.ledger.clear()
    with bench.workers(1) as workers:
        warm_up(bench, workers)
        empty, cpu = memory_mib(workers.pids[0]), workers.cpu()
        bench.ledger.clear()
        bench.fill("await", bench.jobs)
        wait_until(
            lambda: bench.ledger.count() >= bench.slots, seconds=bench.seconds, what="full slots"
        )
        full = memory_mib(workers.pids[0])
        wait_until(bench.drained(bench.jobs), seconds=bench.seconds, what="last end")
        cpu = workers.cpu() - cpu
    entries = list(bench.ledger.entries())
    rate = bench.jobs / (max(e.at for e in entries) - min(e.at for e in entries))
    ceiling = bench.slots / AWAIT_SECONDS
    return {
        "jobs": bench.jobs,
        "rate": rate,
        "ceiling": ceiling,
        "share": rate / ceiling,
        "memory_mib": full,
        "memory_kib_per_job": (full - empty) * 1024 / bench.slots,
        "worker_cpu_s_per_1000": cpu * 1000 / bench.jobs,
        "ran_once": bench.ledger.has_each_run_once(bench.jobs),
    }


def enqueue(bench: Bench, shape: str) -> dict[str, Any]:
    """Jobs per second of one producer: ``single``, ``atomic`` (1,000 a transaction) or ``many``."""
    bench.contestant.clear()
    count = min(bench.jobs, {"single": 2_000, "atomic": 4_000, "many": 10_000}[shape])
    for number in range(50):
        bench.contestant.enqueue("noop", number)  # connections and statements are warm
    began, cpu = time.perf_counter(), time.process_time()
    if shape == "many":
        if not bench.contestant.enqueue_many("noop", range(count)):
            return {"shape": shape, "rate": None}
    else:
        _enqueue_singly(bench, count, size=1 if shape == "single" else 1_000)
    took = time.perf_counter() - began
    cpu = time.process_time() - cpu
    return {"jobs": count, "rate": count / took, "client_cpu_s_per_1000": cpu * 1000 / count}


def enqueue_item(bench: Bench) -> dict[str, Any]:
    """The time of enqueuing a job with ``batch``, relative to a plain one, in interleaved pairs."""
    bench.contestant.clear()
    times: dict[str, list[float]] = {"items": [], "noop": []}
    for number in range(min(bench.jobs, 2_000)):
        for body, found in times.items():
            began = time.perf_counter()
            bench.contestant.enqueue(body, number)
            found.append(1000 * (time.perf_counter() - began))
    item, plain = map(statistics.median, times.values())
    return {"item_ms": item, "plain_ms": plain, "of_plain": item / plain}


def _enqueue_singly(bench: Bench, count: int, *, size: int) -> None:
    for first in range(0, count, size):
        if size == 1:
            bench.contestant.enqueue("noop", first)
            continue
        with transaction.atomic():
            for number in range(first, min(first + size, count)):
                bench.contestant.enqueue("noop", number)


def latency(bench: Bench) -> dict[str, Any]:
    """Milliseconds from the call of ``enqueue`` to the start of the body, on an idle worker."""
    bench.contestant.clear()
    bench.ledger.clear()
    sent: dict[int, float] = {}
    spread = random.Random(7)  # noqa: S311 - not for secrets
    samples = min(bench.jobs, 200)
    with bench.workers(1) as workers:
        warm_up(bench, workers)
        for number in range(1_000_000, 1_000_000 + samples):
            sent[number] = time.clock_gettime(time.CLOCK_MONOTONIC)
            bench.contestant.enqueue("noop", number)
            time.sleep(0.08 + 0.04 * spread.random())
        wait_until(
            lambda: bench.contestant.unfinished() == 0, seconds=bench.seconds, what="last commit"
        )
    starts = {entry.job: entry.at for entry in bench.ledger.entries() if entry.kind == START}
    waits = sorted(1000 * (starts[number] - at) for number, at in sent.items())
    cuts = statistics.quantiles(waits, n=100)
    return {"samples": samples, "p50_ms": cuts[49], "p95_ms": cuts[94], "p99_ms": cuts[98]}


def web(bench: Bench) -> dict[str, Any]:
    """Milliseconds that enqueueing adds to a request, and until the job starts, while jobs run.

    A request reads and updates one row in a transaction, through Django's test client.
    """
    bench.contestant.clear()
    bench.ledger.clear()
    client = Client()
    times: dict[str, list[float]] = {"plain": [], "create": [], "enqueue": []}
    sent: dict[int, float] = {}
    with bench.workers(1) as workers:
        warm_up(bench, workers)
        for number in range(1_000_000, 1_000_000 + min(bench.jobs, 500)):
            for kind, found in times.items():
                time.sleep(0.005)  # so that no kind of request finds the caches warmer
                if kind == "enqueue":
                    sent[number] = time.clock_gettime(time.CLOCK_MONOTONIC)
                began = time.perf_counter()
                client.get(f"/{kind}/{number}")
                found.append(1000 * (time.perf_counter() - began))
            time.sleep(0.005)
        wait_until(
            lambda: bench.contestant.unfinished() == 0, seconds=bench.seconds, what="last commit"
        )
    starts = {entry.job: entry.at for entry in bench.ledger.entries() if entry.kind == START}
    plain, create, enqueue = (statistics.median(found) for found in times.values())
    return {
        "plain_ms": plain,
        "enqueue_ms": enqueue,
        "added_ms": enqueue - plain,
        "added_by_create_ms": create - plain,
        "start_p50_ms": statistics.median(1000 * (starts[job] - at) for job, at in sent.items()),
    }


def start(bench: Bench) -> dict[str, Any]:
    """Seconds from the start of a worker process until a waiting job's function starts."""
    bench.contestant.clear()
    bench.ledger.clear()
    bench.contestant.enqueue("noop", 0)
    began = time.clock_gettime(time.CLOCK_MONOTONIC)
    with bench.workers(1):
        wait_until(bench.drained(1), seconds=60, what="first end")
    return {"first_job_s": next(iter(bench.ledger.entries())).at - began}


def setup(_bench: Bench) -> dict[str, Any]:
    """What the contestant adds to a process that only calls ``django.setup()``, in percent.

    It counts instructions if valgrind is installed, and processor time otherwise.
    """
    plain, installed = (_setup_cost(name) for name in ("", os.environ["BENCH_CONTESTANT"]))
    unit = "instructions" if shutil.which("valgrind") else "seconds"
    return {"unit": unit, "plain": plain, "added_percent": 100 * (installed / plain - 1)}


def _setup_cost(contestant: str) -> float:
    command = [sys.executable, "-c", "import django; django.setup()"]
    environ = {**os.environ, "BENCH_CONTESTANT": contestant, "PYTHONHASHSEED": "0"}
    if not shutil.which("valgrind"):
        before = sum(os.times()[2:4])
        subprocess.run(command, env=environ, check=True)
        return sum(os.times()[2:4]) - before
    valgrind = [
        "valgrind",
        "--tool=cachegrind",
        "--cache-sim=no",
        f"--cachegrind-out-file={os.devnull}",
    ]
    done = subprocess.run([*valgrind, *command], env=environ, check=True, capture_output=True)
    return int(done.stderr.partition(b"refs:")[2].split()[0].replace(b",", b""))


def idle(bench: Bench) -> dict[str, Any]:
    """What a worker without work costs: statements and transactions a minute, CPU, memory."""
    bench.contestant.clear()
    bench.ledger.clear()
    window = float(os.environ.get("BENCH_IDLE_SECONDS", "60"))
    with bench.workers(1) as workers:
        warm_up(bench, workers)
        time.sleep(12)
        before, cpu = _statements(), workers.cpu()
        time.sleep(window)
        after = _statements()
        return {
            "statements_per_minute": _rate(before, after, 0, window),
            "transactions_per_minute": _rate(before, after, 1, window),
            "connections": count_sessions(),
            "worker_cpu_s_per_minute": (workers.cpu() - cpu) * 60 / window,
            "memory_mib": sum(memory_mib(pid) for pid in workers.pids),
        }


def recovery(bench: Bench) -> dict[str, Any]:
    """Seconds from SIGKILL and an immediate restart until all killed jobs were run again."""
    bench.contestant.clear()
    bench.ledger.clear()
    quick = bench.ledger.path.with_suffix(".quick")
    quick.unlink(missing_ok=True)
    count = min(20, bench.slots)
    bench.fill("nap", count)
    with bench.workers(1) as workers:
        wait_until(lambda: bench.ledger.count() >= 1, seconds=60, what="first start")
        time.sleep(1)
        running_then = bench.ledger.count()
        workers.kill()
    quick.touch()
    killed = time.clock_gettime(time.CLOCK_MONOTONIC)
    with bench.workers(1):
        again = wait_until(
            lambda: sum(entry.kind == END for entry in bench.ledger.entries()) >= count,
            seconds=400,
            what="all run again",
            every=0.05,
        )
    quick.unlink()
    return {"killed": running_then, "recovered_s": again - killed}


def limited(bench: Bench) -> dict[str, Any]:
    """Jobs per second under a limit of 5 while two processes enqueue, by turns without hints."""
    rates: dict[bool, list[float]] = {True: [], False: []}
    for hints in (True, False, True, False):
        os.environ["BENCH_NO_HINTS"] = "" if hints else "1"
        rates[hints].append(_limited(bench))
    with_hints, without = (statistics.mean(rates[hints]) for hints in (True, False))
    return {"rate": with_hints, "without_hints": without, "share": with_hints / without}


def shares(bench: Bench) -> dict[str, Any]:
    """What shares cost jobs that do nothing, and when the last job of each tenant starts.

    The jobs of the tenants sleep. Those of the biggest were enqueued first.
    """
    from testproject.bench.ours.jobs import TENANTS, tenant_of

    bench = replace(bench, jobs=sum(TENANTS.values()))
    plain, in_turns = (drain(bench, body)["rate_to_body"] for body in ("noop", "noop_in_turns"))
    found = {"rate": in_turns, "rate_plain": plain, "of_plain": in_turns / plain}
    for body, suffix in (("sleep", "plain_s"), ("sleep_in_turns", "s")):
        drain(bench, body)
        starts = sorted(
            (each.at, each.job) for each in bench.ledger.entries() if each.kind == START
        )
        last = {tenant_of(job): at - starts[0][0] for at, job in starts}
        found |= {f"{tenant}_{suffix}": last[tenant] for tenant in TENANTS}
    return found


def ordered(bench: Bench) -> dict[str, Any]:
    """Time for each job of one ordered key, with all jobs and with a tenth of them."""
    return _proportion(bench, lambda count: bench.fill("ordered", count))


def gather(bench: Bench) -> dict[str, Any]:
    """Time for each job of one fan-out, with all jobs and with a tenth of them."""
    from testproject.bench.ours import jobs

    return _proportion(bench, lambda count: jobs.gather.enqueue(count).wait(5 * bench.seconds))


def wake(bench: Bench) -> dict[str, Any]:
    """Time of an attempt that replays as many steps as there are jobs, and of one with 10."""
    from testproject.bench.ours import jobs

    each, wakes = [], 20
    bench.contestant.clear()
    bench.ledger.clear()
    with bench.workers(bench.processes) as workers:
        warm_up(bench, workers)
        for steps in (10, bench.jobs):
            attempts = jobs.replay.enqueue(steps, wakes).wait(5 * bench.seconds).history().attempts
            seconds = [(one.finished_at - one.started_at).total_seconds() for one in attempts[1:]]
            each.append(1000 * statistics.median(seconds))
    few, many = each
    return {"jobs": bench.jobs, "ms_per_wake": many, "ms_per_wake_of_10": few, "growth": many / few}


def _proportion(bench: Bench, begin: Callable[[int], object]) -> dict[str, Any]:
    """Measure from the first enqueue until no job is unfinished."""
    each = []
    bench.contestant.clear()
    bench.ledger.clear()
    with bench.workers(bench.processes) as workers:
        warm_up(bench, workers)
        for count in (max(bench.jobs // 10, 1), bench.jobs):
            bench.ledger.clear()
            began = time.perf_counter()
            begin(count)
            wait_until(bench.drained(count), seconds=5 * bench.seconds, what="last end")
            wait_until(lambda: bench.contestant.unfinished() == 0, seconds=60, what="last commit")
            each.append(1000 * (time.perf_counter() - began) / count)
    few, many = each
    found = {"jobs": bench.jobs, "ms_per_job": many, "ms_per_job_of_tenth": few}
    return {**found, "growth": many / few, "ran_once": bench.ledger.has_each_run_once(bench.jobs)}


def _limited(bench: Bench) -> float:
    bench.contestant.clear()
    bench.ledger.clear()
    bench.fill("limited", bench.jobs)
    producer = [sys.executable, "-m", "testproject.bench.producer"]
    with bench.workers(bench.processes), running(producer, count=2, log=bench.log) as producers:
        wait_until(lambda: bench.ledger.count() > 100, seconds=60, what="first jobs")
        time.sleep(1)
        before, began = bench.ledger.count(), time.perf_counter()
        time.sleep(float(os.environ.get("BENCH_LIMITED_SECONDS", "8")))
        rate = (bench.ledger.count() - before) / 2 / (time.perf_counter() - began)
        producers.check()
    return rate


def warm_up(bench: Bench, workers: Workers) -> None:
    for number in range(20):
        bench.contestant.enqueue("noop", number)
    wait_until(bench.drained(20), seconds=60, what="warm-up")
    wait_until(lambda: bench.contestant.unfinished() == 0, seconds=60, what="warm-up commit")
    workers.check()
    time.sleep(1)


def _analyse() -> None:
    if connection.vendor == "postgresql":
        with connection.cursor() as cursor:
            cursor.execute("ANALYZE")


def _statements() -> tuple[int, int] | None:
    if connection.vendor != "postgresql":
        return None
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT coalesce(sum(calls), 0)::bigint FROM pg_stat_statements WHERE dbid ="
            " (SELECT oid FROM pg_database WHERE datname = current_database())"
        )
        calls = int(cursor.fetchone()[0])
        cursor.execute(
            "SELECT xact_commit + xact_rollback FROM pg_stat_database"
            " WHERE datname = current_database()"
        )
        return calls, int(cursor.fetchone()[0])


def _rate(
    before: tuple[int, int] | None, after: tuple[int, int] | None, index: int, window: float
) -> float | None:
    if before is None or after is None:
        return None
    # The two looks at the counters are statements themselves.
    return max(0, after[index] - before[index] - 2) * 60 / window


def count_sessions() -> int | None:
    if connection.vendor != "postgresql":
        return None
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database()"
            " AND backend_type = 'client backend' AND pid <> pg_backend_pid()"
        )
        return int(cursor.fetchone()[0])
