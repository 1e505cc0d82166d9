"""Compare the CPU time of two idle pumps: one without schedules, and one with many saved ones.

Both run at the same time, each on its own database. Linux only.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import psutil

from testproject.bench.workers import running
from testproject.devmysql import add_options, chosen_mysql
from testproject.devpostgres import PrivatePostgres

#: Saves one yearly schedule that is half a year away, and copies its row.
_FILL = """
import backwave_django as backwave
from django.utils import timezone
from backwave_django.models import Schedule
from testproject.bench.ours.jobs import NOOP
month = (timezone.now().month + 5) % 12 + 1
backwave.save_schedule("first", f"0 8 1 {{month}} *", job=NOOP.s(1))
row = Schedule.objects.values().get()
copies = (Schedule(**row | {{"name": f"report:{{number}}"}}) for number in range({count} - 1))
Schedule.objects.bulk_create(copies, batch_size=500)
"""
_START_SECONDS = 20


def cpu_seconds(pids: list[int]) -> float:
    """Return the CPU time of these processes and their children, in finer steps than psutil."""
    children = [each.pid for pid in pids for each in psutil.Process(pid).children(recursive=True)]
    files = (
        file for pid in (*pids, *children) for file in Path(f"/proc/{pid}/task").glob("*/schedstat")
    )
    return sum(int(file.read_text().split()[0]) for file in files) / 1e9


def main() -> None:
    """Print the CPU seconds of each pump, and their ratio."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--schedules", type=int, default=100_000)
    parser.add_argument("--seconds", type=float, default=60)
    add_options(parser)
    options = vars(parser.parse_args())
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench")))
        server: Any = PrivatePostgres() if options["postgres"] else chosen_mysql(options)
        if server is not None:
            stack.enter_context(server)
        os.environ["DJANGO_SETTINGS_MODULE"] = "testproject.bench.settings"
        os.environ["BENCH_CONTESTANT"] = "backwave"
        os.environ["BENCH_LEDGER"] = str(folder / "ledger")
        manage, pumps = [sys.executable, "-m", "django"], {}
        for name, count in {"many": options["schedules"], "none": 0}.items():
            file = f"sqlite:///{folder / name}.sqlite3"
            os.environ["DATABASE_URL"] = server.create_database(f"idle_{name}") if server else file
            fill = [["shell", "-v0", "-c", _FILL.format(count=count)]] if count else []
            for step in (["migrate", "-v0"], *fill):
                subprocess.run([*manage, *step], check=True)
            pump = running([*manage, "runpumps"], count=1, log=folder / f"{name}.log")
            pumps[name] = stack.enter_context(pump)
        time.sleep(_START_SECONDS)
        before = {name: cpu_seconds(pump.pids) for name, pump in pumps.items()}
        time.sleep(options["seconds"])
        for each in pumps.values():
            each.check()
        used = {name: cpu_seconds(pump.pids) - before[name] for name, pump in pumps.items()}
    used["ratio"] = used["many"] / used["none"]
    sys.stdout.write(json.dumps({name: round(value, 3) for name, value in used.items()}) + "\n")


if __name__ == "__main__":
    main()
