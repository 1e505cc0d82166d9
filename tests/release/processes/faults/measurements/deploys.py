"""How long after a kill during the shutdown a job resumes on another host, on default settings."""

import os
import shutil
from contextlib import ExitStack
from pathlib import Path

from testproject.devpgbouncer import PgBouncer
from tests.release.processes.app import jobs
from tests.release.processes.app.ledger import Ledger, now
from tests.release.processes.containers import CONTAINER, kill_container, stop_container
from tests.release.processes.faults.measurements.environment import print_line
from tests.release.processes.faults.pausing import sleep_for
from tests.release.processes.processes import ProcessRunner
from tests.support.waiting import until

#: The seconds until the kill, and whether the new worker starts before the old one stops.
DEPLOYS = ((5, False), (10, True), (12, True))


def run(directory: Path, *, behind_pooler: bool) -> int:
    """Deploy a few times while a job is running, and print how long it was stalled."""
    with ExitStack() as stack:
        environ, ledger = dict(os.environ), Ledger(directory / "ledger")
        if behind_pooler:
            pooler = PgBouncer(
                shutil.which("pgbouncer"), url=environ["DATABASE_URL"], directory=directory
            )
            environ["DATABASE_URL"] = stack.enter_context(pooler).url
        runner = ProcessRunner(environ=environ, directory=directory)
        stack.callback(runner.close)

        def start_worker():
            return runner.runpumps(prefix=CONTAINER, POLL_INTERVAL=1)

        jobs.until.enqueue(str(runner.gate))
        worker = start_worker()
        until(lambda: ledger.of("start"))
        for starts, (wait, is_rolling) in enumerate(DEPLOYS, start=1):
            successor = is_rolling and start_worker()
            stop_container(worker)
            sleep_for(wait)
            killed_at = now()
            kill_container(worker)
            worker = successor or start_worker()
            (resumed,) = until(lambda starts=starts: ledger.of("start")[starts:], seconds=120)
            kind = "rolling deploy" if is_rolling else "restart"
            print_line(
                f"{kind}, killed after {wait} s: resumed {resumed.at - killed_at:.1f} s later"
            )
    return 0
