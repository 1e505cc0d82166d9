"""Stress a database with dying processes for a while, and audit the result.

The default is one run of a minute on SQLite. A longer time is split into runs of a few minutes
each, with consecutive seeds.

The exit code is 1 if an invariant was violated. The tables and the journal of such a run are kept,
and its seed is printed. The seed reproduces the requests and the faults, but not their exact
timing.
"""

import argparse
import importlib
import os
import sys
import time
import traceback
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

import django

from tests.release.formats.archives import PREVIOUS_RELEASE, unpack
from tests.release.torture.actors.children import die_with_parent
from tests.support.paths import ROOT
from tests.support.pool_types import POOL_TYPE_VARIABLE

DATABASES = ("sqlite", "postgresql", "mariadb", "mysql")
LONGEST_RUN_SECONDS = 120.0


def main(arguments: Sequence[str]) -> int:
    """Do the runs and print their reports. Return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m tests.release.torture", description=__doc__)
    parser.add_argument("--database", choices=DATABASES, default="sqlite")
    parser.add_argument("--minutes", type=float, default=1.0, help="(default: 1)")
    parser.add_argument("--seconds", type=float, help="instead of minutes")
    parser.add_argument("--seed", type=int, help="of the first run (default: by the clock)")
    parser.add_argument("--pumps", type=int, default=4, help="processes (default: 4)")
    parser.add_argument("--parents", type=int, default=0, help="more, with --processes 2 each")
    parser.add_argument("--enqueuers", type=int, default=2, help="processes (default: 2)")
    parser.add_argument("--operators", type=int, default=1, help="processes (default: 1)")
    parser.add_argument("--no-faults", action="store_true", help="let everybody live")
    parser.add_argument(
        "--other-release",
        choices=[PREVIOUS_RELEASE, "none"],
        default=PREVIOUS_RELEASE,
        help="half of the pumps are of this release (default: %(default)s)",
    )
    parser.add_argument("--pooler", choices=["transaction", "session"], help="PgBouncer's mode")
    parser.add_argument("--connections", choices=["fresh", "persistent"], default="fresh")
    parser.add_argument(
        "--pool-type",
        choices=["threads", "processes"],
        default="threads",
        help="of this release's pumps; processes are also killed at random (default: threads)",
    )
    options = parser.parse_args(arguments)
    if options.pooler and (options.database, options.other_release) != ("postgresql", "none"):
        parser.error("--pooler needs --database postgresql --other-release none")
    remaining_seconds = options.seconds or 60 * options.minutes
    seed = int(time.time()) if options.seed is None else options.seed  # noqa: TID251 - any number
    failures = 0
    while remaining_seconds > 0:
        seconds = min(remaining_seconds, LONGEST_RUN_SECONDS)
        failures += _run_in_fork(options, seed=seed, seconds=seconds)
        remaining_seconds, seed = remaining_seconds - seconds, seed + 1
    return 1 if failures else 0


def _run_in_fork(options: argparse.Namespace, *, seed: int, seconds: float) -> int:
    """Do one run in a forked process, so that each starts from the same state."""
    parent = os.getpid()
    pid = os.fork()
    if pid == 0:
        code = 70
        try:
            die_with_parent(parent)
            code = _run_and_audit(options, seed=seed, seconds=seconds)
        except BaseException:
            traceback.print_exc()
        finally:
            sys.stdout.flush()
            sys.stderr.flush()
            os._exit(code)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


def _run_and_audit(options: argparse.Namespace, *, seed: int, seconds: float) -> int:
    os.environ.update(
        TORTURE_POOLER=options.pooler or "",
        TORTURE_CONNECTIONS=options.connections,
    )
    if options.pool_type == "processes":
        os.environ[POOL_TYPE_VARIABLE] = options.pool_type
    # The settings name the database and are read on import. So the modules of a run can be imported
    # only after the database is known.
    databases = importlib.import_module("tests.release.torture.databases")
    files = importlib.import_module("tests.release.torture.artifacts")
    directory = files.create_run_directory(options.database)
    with databases.open_database(
        options.database, directory=directory, pooler=options.pooler
    ) as database:
        _set_up_django(database.url, directory)
        if options.database != "sqlite" and database.host is None and not options.pooler:
            _print_line(
                "no network is cut: that needs ip, nsenter and the right to create namespaces"
            )
        runs = importlib.import_module("tests.release.torture.runs")
        plan = runs.RunPlan(
            seed=seed,
            seconds=seconds,
            pumps=options.pumps,
            parents=options.parents,
            enqueuers=options.enqueuers,
            operators=options.operators,
            with_faults=not options.no_faults,
            with_job_kills=options.pool_type == "processes",
            with_restarts=bool(options.pooler) or options.connections == "persistent",
            other_pumps=_prepare_other_release(options.other_release),
        )
        report = runs.TortureRun(plan, database, directory=directory).execute()
        if report.violations:
            files.save_server_log(database, directory)
    _print_report(report, options.database, directory)
    if not report.violations:
        files.remove_run_directory(directory)
    return 1 if report.violations else 0


def _set_up_django(url: str, directory: Path) -> None:
    os.environ.update(
        DATABASE_URL=url,
        DJANGO_SETTINGS_MODULE="tests.release.torture.settings",
        DEBUG="0",
        TORTURE_JOURNAL=str(directory / "journal"),
        SHOP_VAR_DIR=str(directory),
    )
    django.setup()


def _prepare_other_release(release: str) -> Any:
    if release == "none":
        return None
    _print_line(f"half of the pumps are of {release}")
    children = importlib.import_module("tests.release.torture.actors.children")
    code, environ = unpack(release), dict(os.environ)
    environ.pop(POOL_TYPE_VARIABLE, None)  # The audit knows its jobs by the pids of its pumps.
    (settings,) = code.glob("tests/*/torture/settings.py")  # Its folder differs between releases.
    environ["DJANGO_SETTINGS_MODULE"] = ".".join(settings.relative_to(code).with_suffix("").parts)
    return partial(children.exec_runpumps, path=(code, ROOT), environ=environ)


def _print_report(report: Any, vendor: str, directory: Path) -> None:
    audit = importlib.import_module("tests.release.torture.audits.audit")
    plan = report.plan
    _print_line(f"{vendor}, seed {plan.seed}, {plan.seconds:g} s:")
    for title in ("figures", "states", "kinds", "faults"):
        counts = getattr(report, title)
        _print_line(
            f"  {title}: " + ", ".join(f"{name} {count:,}" for name, count in counts.items())
        )
    if not report.violations:
        _print_line("  no invariant broke")
        return
    for line in audit.summarize_violations(report.violations):
        _print_line(f"  {line}")
    _print_line(
        f"  {len(report.violations)} violations; again with --seed {plan.seed}; see {directory}"
    )


def _print_line(line: str) -> None:
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
