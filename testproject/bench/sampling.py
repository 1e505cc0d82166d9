"""Measure the CPU time of a worker whose async jobs are all waiting, so that it samples them.

The shares are of one core. The worker's main thread takes the samples. Linux only.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from testproject.bench.idle_schedules import cpu_seconds
from testproject.bench.workers import running
from testproject.devpostgres import PrivatePostgres

_ENQUEUE = """
from testproject.bench.ours.jobs import AWAIT
AWAIT.enqueue_many([(number,) for number in range({count})])
"""
_CHECK = """
from backwave_django.models import Lease
assert Lease.objects.filter(stack__contains="await_answer").count() == {count}
"""
_START_SECONDS = 20


def _read_cpu_seconds(pid: int) -> dict[str, float]:
    main_thread = Path(f"/proc/{pid}/schedstat").read_text(encoding="ascii")
    return {"worker": cpu_seconds([pid]), "main_thread": int(main_thread.split()[0]) / 1e9}


def main() -> None:
    """Print the share of a core that the worker takes, and that its main thread takes."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jobs", type=int, default=1_000)
    parser.add_argument("--seconds", type=float, default=60)
    options, manage = parser.parse_args(), [sys.executable, "-m", "django"]
    with tempfile.TemporaryDirectory(prefix="bench") as folder, PrivatePostgres() as server:
        os.environ.update(
            DJANGO_SETTINGS_MODULE="testproject.bench.settings",
            DATABASE_URL=server.create_database("sampling"),
            BENCH_CONTESTANT="backwave",
            BENCH_LEDGER=str(Path(folder, "ledger")),
            BENCH_SLOTS=str(options.jobs),
            BENCH_AWAIT_SECONDS=str(_START_SECONDS + options.seconds + 10),
        )
        shell = [*manage, "shell", "-v0", "-c"]
        subprocess.run([*manage, "migrate", "-v0"], check=True)
        subprocess.run([*shell, _ENQUEUE.format(count=options.jobs)], check=True)
        with running([*manage, "runpumps"], count=1, log=Path(folder, "worker.log")) as worker:
            time.sleep(_START_SECONDS)
            before = _read_cpu_seconds(worker.pids[0])
            time.sleep(options.seconds)
            after = _read_cpu_seconds(worker.pids[0])
            subprocess.run([*shell, _CHECK.format(count=options.jobs)], check=True)
    shares = {name: round((after[name] - before[name]) / options.seconds, 4) for name in after}
    sys.stdout.write(json.dumps(shares) + "\n")


if __name__ == "__main__":
    main()
