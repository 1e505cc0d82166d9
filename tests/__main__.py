"""``python -m tests``: the suite, on SQLite and on PostgreSQL.

Arguments are handed to pytest, except these:

- ``--database sqlite|postgresql|mariadb|mysql`` uses only one database.
- ``--quick`` leaves out more tests, to end within a minute. It uses SQLite unless you name a
  database.
- ``--long`` runs only most tests with real processes, and the searches through many cases. Other
  runs leave them out.
- ``--field`` runs only ``tests/field``, which other runs leave out. Each of its tests puts real
  processes through one fault, and mostly waits.
- ``--all`` runs each test on both, those of ``--long`` and ``--field`` too. Otherwise, only the
  tests of the store and of the pumps run on both, and each of the others runs on one of them.

PostgreSQL is a private server out of a wheel, and MariaDB and MySQL are private servers from
installed programs, unless ``DATABASE_URL`` names one. If it names MySQL, that is the default.
"""

import argparse
import os
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from zlib import crc32

import pytest

from testproject.devmysql import PROGRAMS, WITHOUT_SYNC, PrivateMySQL
from testproject.devpostgres import PrivatePostgres

ROOT = Path(__file__).resolve().parent.parent
TITLES = {"sqlite": "SQLite", "postgresql": "PostgreSQL", "mariadb": "MariaDB", "mysql": "MySQL"}
DATABASES = ("sqlite", "postgresql")
TIMEOUT_SECONDS = 180
#: Set in the environment of runs that share the tests.
SHARES = "TESTS_SHARE_DATABASES"
#: Set in the environment of a quick run.
QUICK = "TESTS_QUICK"
WORKERS = 3
FIELD = "tests/field"

# What touches no database needs no second run.
DATABASE_FREE = (
    "tests/core",
    "tests/simulation",
    "tests/typing",
    "tests/test_architecture.py",
    "tests/test_public_api.py",
    "tests/test_release.py",
    "tests/test_tidy.py",
)

# Real processes, and searches through many cases: most of the time, and few of the mistakes of a
# day. The tests of crashes are in the ordinary run.
LONG = (
    "tests/admin/base/test_addresses.py",
    "tests/admin/test_in_a_browser.py",
    "tests/broker",
    "tests/combinations",
    "tests/conformance/test_differential.py",
    "tests/core/test_cron_docs.py",
    "tests/core/test_cron_year.py",
    "tests/core/driver/test_driver_machine.py",
    "tests/core/driver/test_scheduled_runs_storm.py",
    "tests/core/driver/test_scheduled_runs_time.py",
    "tests/core/schedules/test_year.py",
    *(
        f"tests/e2e/{path.name}"
        for path in sorted(ROOT.glob("tests/e2e/test_*.py"))
        if path.name != "test_crashes.py"
    ),
    "tests/jobs/declare/test_discovery.py",
    "tests/jobs/pairs/test_in_a_pump.py",
    "tests/jobs/payload/test_extended_types.py",
    "tests/pumps/attempts/test_any_value.py",
    "tests/pumps/attempts/test_interruption.py",
    "tests/pumps/node/test_notifications.py",
    "tests/pumps/pump/test_schedules.py",
    "tests/shop",
    "tests/simulation",
    "tests/store/test_rates.py",
    "tests/store/test_rotation.py",
    "tests/test_release.py",
    "tests/monitor/test_remedies.py",
    "tests/testing/test_harness_limits.py",
    "tests/torture",
    "tests/waits/test_pumps.py",
)

# A quick run also leaves these out. Of the admin, it keeps the test that opens every page.
NOT_QUICK = (
    *(
        path.relative_to(ROOT).as_posix()
        for path in ROOT.glob("tests/admin/**/test_*.py")
        if path.name != "test_permissions.py"
    ),
    "tests/conformance/test_dependencies.py",
    "tests/conformance/test_races.py",
    "tests/e2e",
    "tests/pumps/event_loop/test_event_loop.py",
    "tests/released/test_released.py",
    "tests/store/test_races.py",
    "tests/test_migrations.py",
    "tests/test_tidy.py",
    "tests/waits/test_generated.py",
)

# What databases do in their own way.
ON_BOTH = (
    "tests/conformance",
    "tests/pumps",
    "tests/store",
    "tests/test_migrations.py",
)


def main(arguments: Sequence[str]) -> int:
    """Run the tests on each database in turn and say how it went. Return the exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m tests", description=__doc__, allow_abbrev=False
    )
    parser.add_argument("--database", choices=TITLES, action="append")
    parser.add_argument("--quick", action="store_true")
    parser.add_argument("--field", action="store_true")
    parser.add_argument("--long", action="store_true")
    parser.add_argument("--all", action="store_true")
    options, rest = parser.parse_known_args(arguments)
    databases = options.database or _default_databases(quick=options.quick)
    # Named tests run on both, for whoever works on them.
    is_unabridged = options.all or any(map(_names_tests, rest))
    shares = set(databases) == set(DATABASES) and not is_unabridged
    chosen = (FIELD,) if options.field else LONG if options.long else ()
    too_long = () if chosen or is_unabridged else (FIELD, *LONG)
    if options.quick:
        os.environ[QUICK] = "yes"
        too_long = (FIELD, *LONG, *NOT_QUICK)
    results: dict[str, tuple[int, float]] = {}
    for database in databases:
        started = time.perf_counter()
        ignored = too_long + (DATABASE_FREE if results else ())
        _say(f"\n{TITLES[database]}\n{'=' * len(TITLES[database])}")
        paths = [path for path in chosen if not path.startswith(ignored)]
        with _url_of(database) as url:
            code = _pytest([*rest, *paths], ignored=ignored, url=url, shares=shares)
        results[database] = (code, time.perf_counter() - started)
    _say("")
    for database, (code, seconds) in results.items():
        _say(f"{TITLES[database]}: {_verdict(code)} in {seconds:.0f} s")
    return _worst([code for code, _ in results.values()])


def _default_databases(*, quick: bool) -> tuple[str, ...]:
    if os.environ.get("DATABASE_URL", "").startswith("mysql://"):
        return ("mysql",)
    return ("sqlite",) if quick else DATABASES


def _verdict(code: int) -> str:
    if code == pytest.ExitCode.NO_TESTS_COLLECTED:
        return "no test for it was chosen"
    return "passed" if code == 0 else f"FAILED (pytest ended with {code})"


def _worst(codes: Sequence[int]) -> int:
    """The exit code of it all. A choice of tests may leave one database without any, not both."""
    of_tests = [abs(code) for code in codes if code != pytest.ExitCode.NO_TESTS_COLLECTED]
    return max(of_tests, default=int(pytest.ExitCode.NO_TESTS_COLLECTED))


@contextmanager
def _url_of(database: str) -> Iterator[str]:
    """The ``DATABASE_URL`` of a run; empty for the default, which is SQLite."""
    given = os.environ.get("DATABASE_URL", "")
    if database == "sqlite":
        yield ""
    elif given.startswith("mysql://" if database in PROGRAMS else ("postgres://", "postgresql://")):
        yield given
    elif database in PROGRAMS:
        with PrivateMySQL(database, settings=WITHOUT_SYNC) as mysql:
            yield mysql.create_database("shop")
    else:
        # Without autovacuum, a test's plans do not depend on when it runs.
        with PrivatePostgres(settings={"fsync": "off", "autovacuum": "off"}) as server:
            yield server.create_database("shop")


def is_for(database: str, test: str) -> bool:
    """Tell whether a test, by its node id, runs on this database where two share the tests."""
    if test.startswith("tests/conformance") and "[memory" in test:
        return database == DATABASES[0]
    if test.startswith(DATABASE_FREE) or (test.startswith(ON_BOTH) and not test.startswith(LONG)):
        return True
    return DATABASES[crc32(test.encode()) % len(DATABASES)] == database


def _names_tests(argument: str) -> bool:
    return argument.startswith("tests")


def _pytest(arguments: Sequence[str], *, ignored: Sequence[str], url: str, shares: bool) -> int:
    unwanted = {"DATABASE_URL", "PYTHONDONTWRITEBYTECODE", SHARES}
    environ = {key: value for key, value in os.environ.items() if key not in unwanted}
    # Tests start hundreds of processes. None should compile what another one has compiled.
    environ["PYTHONPYCACHEPREFIX"] = str(ROOT / ".pytest_cache" / "bytecode")
    if url:
        environ["DATABASE_URL"] = url
    if shares:
        environ[SHARES] = "yes"
    # One more than there are cores, since many tests wait for something.
    defaults = [f"--timeout={TIMEOUT_SECONDS}", f"-n{WORKERS}", "--dist=worksteal", "-q"]
    left_out = [f"--ignore={path}" for path in ignored]
    command = [sys.executable, "-m", "pytest", *defaults, *left_out, *arguments]
    return subprocess.run(command, cwd=ROOT, env=environ, check=False).returncode


def _say(line: str) -> None:
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
