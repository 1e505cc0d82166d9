"""``manage.py bench``: real workers, a real database, the wall clock."""

from __future__ import annotations

import json
import math
import os
import subprocess
import sys
import tempfile
from argparse import ArgumentParser, RawDescriptionHelpFormatter
from base64 import urlsafe_b64encode
from contextlib import ExitStack, suppress
from fnmatch import fnmatch
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import IO, Any, cast

from django.core.management.base import BaseCommand, CommandError, CommandParser

from testproject import bench
from testproject.bench.contestants.catalogue import ON_REDIS, PEERS
from testproject.bench.hosting import Hosting, add_hosting_options
from testproject.bench.one import (
    ASYNC,
    ASYNC_QUERIES,
    DRAINS,
    ENDURANCE,
    FLAT,
    OURS,
    RELEASES,
    STATEMENT_COSTS,
    WORKLOADS,
)
from testproject.bench.private_redis import private_redis
from testproject.bench.releases.rounds import WORKING_TREE, Row, format_header
from testproject.bench.releases.situations import (
    ON_REQUEST,
    POSTGRESQL_SITUATIONS,
    REQUESTS,
    SITUATIONS,
)
from testproject.bench.releases.versions import export
from testproject.bench.report import HEADLINE, medians, ratio, table

ROOT = Path(__file__).resolve().parents[4]
#: The first round of these does not count: it starts the workers, or compiles modules.
_WARMED = (*DRAINS, ASYNC_QUERIES, "items-keys", "items-life", "keys-insert", "start", "setup")
_GROUPS = {"all": WORKLOADS, "flat": FLAT, "requests": tuple(REQUESTS)}


class Command(BaseCommand):
    """Measures Backwave beside its peers, or beside its earlier commits."""

    help = bench.__doc__ or ""

    def create_parser(self, prog_name: str, subcommand: str, **kwargs: Any) -> CommandParser:
        """Return a parser whose help keeps the lines of its description."""
        kwargs["formatter_class"] = RawDescriptionHelpFormatter
        return super().create_parser(prog_name, subcommand, **kwargs)

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Declare the options."""
        add_hosting_options(parser)
        parser.add_argument(
            "--workload",
            action="append",
            choices=[*WORKLOADS, *OURS, *ASYNC, *STATEMENT_COSTS, *ENDURANCE, *FLAT, *_GROUPS],
            help="what to measure; may be given several times (default: noop); flat is all large "
            "states of the tables, all is all the others",
        )
        _add_comparison_options(parser)
        parser.add_argument(
            "--rows",
            type=int,
            default=1_000_000,
            help="rows of a large state; four times as many finished ones (default: 1000000)",
        )
        parser.add_argument(
            "--explain",
            metavar="FILE",
            help="write the plans of the hot statements in the large states to this file",
        )
        parser.add_argument(
            "--peer", action="append", choices=PEERS, default=[], help="run it in turn with ours"
        )
        parser.add_argument(
            "--ours",
            choices=[name for name in PEERS if name.endswith("backwave")],
            default="backwave",
            help="whose figures the ratios compare with the peers' (default: backwave)",
        )
        parser.add_argument("--json", action="store_true", help="print the JSON lines only")
        parser.add_argument("--repeat", type=int, default=9, help="rounds (default: 9)")
        size = parser.add_mutually_exclusive_group()
        size.add_argument("--jobs", type=int, default=2_000, help="jobs a round (default: 2000)")
        size.add_argument(
            "--seconds",
            type=float,
            help="give each contestant enough jobs for rounds of at least this length",
        )
        parser.add_argument("--slots", type=int, default=20, help="POOL_SIZE (default: 20)")
        parser.add_argument(
            "--pumps", type=int, default=1, help="PUMPS; peers get as many slots (default: 1)"
        )
        parser.add_argument(
            "--processes", type=int, default=1, help="worker processes (default: 1)"
        )
        parser.add_argument(
            "--connections",
            choices=["fresh", "persistent", "new_session", "pool"],
            default="fresh",
            help="CONNECTIONS of ours; pool is fresh over Django's psycopg pool (default: fresh)",
        )
        parser.add_argument(
            "--prometheus", action="store_true", help="use django-prometheus's ENGINE for all"
        )
        parser.add_argument(
            "--conn-max-age",
            type=int,
            default=0,
            metavar="SECONDS",
            help="CONN_MAX_AGE of all; also sets CELERY_DB_REUSE_MAX (default: 0, no reuse)",
        )

    def handle(self, *args: Any, **options: Any) -> None:
        """Measure each workload with each contestant in turn, A B A B."""
        if options["compare"]:
            self._compare(list(dict.fromkeys(options["compare"])), options)
            return
        if options["situation"]:
            raise CommandError("--situation needs --compare.")
        chosen = options["workload"] or ["noop"]
        workloads = [name for one in chosen for name in _GROUPS.get(one, (one,))]
        contestants = list(dict.fromkeys([options["ours"], *options["peer"]]))
        for workload in workloads:
            _check_workload(workload, contestants, seconds=options["seconds"])
        rows: list[dict[str, Any]] = []
        with ExitStack() as stack:
            environments = _environments(stack, contestants, options)
            for workload in workloads:
                rows += map(medians, self._rounds(workload, environments, options))
        if not options["json"]:
            self.stdout.write(
                "\nMedians (quartiles); ratio is ours over the peer's, by " + _headlines(workloads)
            )
            self.stdout.write(table(rows))

    def _compare(self, commits: list[str], options: dict[str, Any]) -> None:
        """Print a row for each situation, and fail if the working tree is slower in any."""
        if options["workload"] or options["peer"]:
            raise CommandError("--compare takes --situation instead of --workload or --peer.")
        if options["seconds"] is not None:
            raise CommandError("--compare takes BENCH_WINDOW_SECONDS instead of --seconds.")
        rows = _choose_rows(options["situation"], is_postgresql=options["postgres"])
        with ExitStack() as stack:
            processes = _start_versions(stack, [WORKING_TREE, *commits], options)

            def run(situation: str, version: str) -> float:
                return float(_round(processes[version], version, situation)["figure"])

            self.stdout.write(format_header(commits))
            for row in rows:
                row.measure(commits, partial(run, row.name))
                self.stdout.write(row.format(commits))
                self.stdout.flush()
        if worse := [row.name for row in rows if any(map(row.is_worse_than, commits))]:
            raise CommandError(f"The working tree is slower in: {', '.join(worse)}.")

    def _rounds(
        self, workload: str, environments: dict[str, dict[str, str]], options: dict[str, Any]
    ) -> list[list[dict[str, Any]]]:
        """Return the lines of each contestant. Its process stays up for all rounds."""
        lines: dict[str, list[dict[str, Any]]] = {name: [] for name in environments}
        with ExitStack() as stack:
            processes = {
                name: _start_contestant(stack, workload, each, options)
                for name, each in environments.items()
            }
            is_warmed = workload in _WARMED or options["seconds"]
            for repeat in range(-1 if is_warmed else 0, options["repeat"]):
                for name, process in processes.items():
                    line = _round(process, name, workload, plans_to=options["explain"])
                    if repeat < 0:
                        continue
                    lines[name].append(line)
                    if name != options["ours"]:
                        line["ratio"] = ratio(workload, lines[options["ours"]][-1], line)
                    self._say({**line, "repeat": repeat})
        return list(lines.values())

    def _say(self, line: dict[str, Any]) -> None:
        self.stdout.write(json.dumps(line))
        self.stdout.flush()


def _add_comparison_options(parser: ArgumentParser) -> None:
    parser.add_argument(
        "--compare",
        action="append",
        metavar="COMMIT",
        help="compare the working tree with this commit in everyday situations, and exit with "
        "1 if it is slower; may be given several times",
    )
    parser.add_argument(
        "--situation",
        action="append",
        metavar="PATTERN",
        help="compare only rows such as 'limited-*' (default: all but 'full-*', '*keyed', "
        "'item-life' and '*supersede')",
    )


def _check_workload(workload: str, contestants: list[str], *, seconds: float | None) -> None:
    if workload == ASYNC_QUERIES and not {"backwave", "dramatiq"}.issuperset(contestants):
        raise CommandError(f"Only backwave and dramatiq have the workload {workload}.")
    if seconds is None:
        return
    if not 0 < seconds < math.inf:
        raise CommandError("--seconds must be a positive number.")
    if HEADLINE[workload] not in {"rate_to_body", "rate_to_commit"}:
        raise CommandError(f"--seconds does not apply to the workload {workload}. Use --jobs.")


def _choose_rows(patterns: list[str] | None, *, is_postgresql: bool) -> list[Row]:
    known = [name for name in SITUATIONS if is_postgresql or name not in POSTGRESQL_SITUATIONS]
    names = [] if patterns else [name for name in known if name not in ON_REQUEST]
    for pattern in patterns or ():
        if not (matches := [name for name in known if fnmatch(name, pattern)]):
            raise CommandError(f"{pattern!r} matches none of: {', '.join(known)}.")
        names += matches
    return [Row(name, SITUATIONS[name].unit) for name in dict.fromkeys(names)]


def _start_versions(
    stack: ExitStack, versions: list[str], options: dict[str, Any]
) -> dict[str, subprocess.Popen[str]]:
    """Start a contestant for each version of Backwave, and let it compile its modules."""
    directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench")))
    names = {version: f"v{number}-backwave" for number, version in enumerate(versions)}
    for version, name in names.items():
        export(version, directory / name)
    environments = _environments(stack, list(names.values()), options)
    processes = {}
    for version, name in names.items():
        own = {
            "BENCH_CONTESTANT": "backwave",
            "BENCH_SECRET_KEY": urlsafe_b64encode(os.urandom(32)).decode(),
            "PYTHONPATH": str(directory / name),
        }
        processes[version] = _start_contestant(stack, RELEASES, environments[name] | own, options)
        _round(processes[version], version, "plain-small-alone")
    return processes


def _start_contestant(
    stack: ExitStack, workload: str, environ: dict[str, str], options: dict[str, Any]
) -> subprocess.Popen[str]:
    """Start a process that ends when its input does."""
    # With -P, only PYTHONPATH decides which version is imported.
    command = [sys.executable, "-P", "-m", "testproject.bench.one", workload]
    for option in ("jobs", "processes", "rows"):
        command += [f"--{option}", str(options[option])]
    if options["explain"]:
        command.append("--explain")
    if options["seconds"]:
        command += ["--seconds", str(options["seconds"])]
    command += ["--slots", environ["BENCH_SLOTS"]]
    pipe = subprocess.PIPE
    return stack.enter_context(
        subprocess.Popen(command, cwd=ROOT, env=environ, stdin=pipe, stdout=pipe, text=True)
    )


def _round(
    process: subprocess.Popen[str], name: str, workload: str, *, plans_to: str | None = None
) -> dict[str, Any]:
    requests, answers = cast("IO[str]", process.stdin), cast("IO[str]", process.stdout)
    with suppress(BrokenPipeError):
        os.write(requests.fileno(), f"{workload}\n".encode())
    line = next((each for each in answers if each.startswith("{")), None)
    if line is None:
        raise CommandError(f"{name}, {workload}: the measurement failed, as it says above.")
    found = json.loads(line)
    plans = found.pop("plans", None)
    if plans is not None and plans_to:
        with Path(plans_to).open("a") as file:
            file.write(f"-- {workload}\n\n{plans}\n")
    return {"contestant": name, **found}


def _environments(
    stack: ExitStack, contestants: list[str], options: dict[str, Any]
) -> dict[str, dict[str, str]]:
    """Give each contestant a database and a ledger of its own."""
    if options["prometheus"] and not find_spec("django_prometheus"):
        raise CommandError("--prometheus needs django-prometheus, which is in the bench extra.")
    if "huey" in contestants and not options["postgres"]:
        # The other peers refuse a database by themselves, but huey connects when Django starts.
        raise CommandError("--peer huey needs --postgres.")
    hosting = Hosting(stack, options)
    memory = "/dev/shm" if Path("/dev/shm").is_dir() else None  # noqa: S108
    ledgers = stack.enter_context(tempfile.TemporaryDirectory(prefix="bench", dir=memory))
    # Celery prefers its variables to the settings, and the benchmark empties its broker.
    inherited = {key: value for key, value in os.environ.items() if not key.startswith("CELERY_")}
    found: dict[str, dict[str, str]] = {}
    for name in contestants:
        slug = name.replace("-", "_")
        # A peer has no pumps, so it gets as many slots as all of ours have together.
        slots = options["slots"] * (1 if name.endswith("backwave") else options["pumps"])
        found[name] = {
            **inherited,
            **hosting.create_database(f"bench_{slug}"),
            "BENCH_CONTESTANT": name,
            "BENCH_LEDGER": str(Path(ledgers) / f"{slug}.ledger"),
            "BENCH_SLOTS": str(slots),
            "BENCH_PUMPS": str(options["pumps"]),
            "BENCH_CONNECTIONS": options["connections"].replace("pool", "fresh"),
            "BENCH_CONN_MAX_AGE": str(options["conn_max_age"]),
            "BENCH_DJANGO_POOL": "1" if options["connections"] == "pool" else "",
            "BENCH_PROMETHEUS": "1" if options["prometheus"] else "",
            "DJANGO_SETTINGS_MODULE": "testproject.bench.settings",
            "PYTHONPATH": str(ROOT),
            "PYTHONDONTWRITEBYTECODE": "",  # as pip leaves what it installs
        }
        if name in ON_REDIS:
            found[name]["BENCH_REDIS_URL"] = stack.enter_context(private_redis())
    return found


def _headlines(workloads: list[str]) -> str:
    return ", ".join(dict.fromkeys(HEADLINE[name] for name in workloads))
