"""``python -m tests``: the suite, on SQLite and on PostgreSQL.

It starts the servers, and runs pytest on each. Arguments are handed to pytest, except these:

- ``--database sqlite|postgresql|mariadb|mysql`` uses only one database.
- ``--quick`` leaves out the slower tests. It uses SQLite unless you name a database.
- ``--long`` runs only most tests with real processes, and the searches through many cases. Other
  runs leave them out.
- ``--field`` runs only the tests of faults, which other runs leave out. Each of its tests puts real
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

import pytest

from testproject.devmysql import PROGRAMS, WITHOUT_SYNC, PrivateMySQL
from testproject.devpostgres import PrivatePostgres

ROOT = Path(__file__).resolve().parent.parent
TITLES = {"sqlite": "SQLite", "postgresql": "PostgreSQL", "mariadb": "MariaDB", "mysql": "MySQL"}
DATABASES = ("sqlite", "postgresql")
FAULTS = "tests/processes/faults"
TIMEOUT_SECONDS = 180
WORKERS = 3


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
    chosen = "field" if options.field else "long" if options.long else ""
    flags = (
        ["-m", f"{chosen} and not slow" if chosen else "not slow"] if chosen or options.all else []
    )
    if set(databases) == set(DATABASES) and not is_unabridged:
        flags.append("--share-databases")
    if options.field and not is_unabridged:
        flags.append(FAULTS)  # Collecting the other tests would take longer than many faults do.
    if options.quick:
        flags += ["--without=long", "--without=field", "--without=not_quick"]
    results: dict[str, tuple[int, float]] = {}
    for database in databases:
        started = time.perf_counter()
        _say(f"\n{TITLES[database]}\n{'=' * len(TITLES[database])}")
        again = ["--without=no_database"] if results else []
        with _url_of(database) as url:
            code = _pytest([*flags, *again, *rest], url=url)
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


def _names_tests(argument: str) -> bool:
    return argument.startswith("tests")


def _pytest(arguments: Sequence[str], *, url: str) -> int:
    unwanted = {"DATABASE_URL", "PYTHONDONTWRITEBYTECODE"}
    environ = {key: value for key, value in os.environ.items() if key not in unwanted}
    # Tests start hundreds of processes. None should compile what another one has compiled.
    environ["PYTHONPYCACHEPREFIX"] = str(ROOT / ".pytest_cache" / "bytecode")
    if url:
        environ["DATABASE_URL"] = url
    # One more than there are cores, since many tests wait for something.
    defaults = [f"--timeout={TIMEOUT_SECONDS}", f"-n{WORKERS}", "--dist=worksteal", "-q"]
    command = [sys.executable, "-m", "pytest", *defaults, *arguments]
    return subprocess.run(command, cwd=ROOT, env=environ, check=False).returncode


def _say(line: str) -> None:
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
