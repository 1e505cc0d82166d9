"""Run tests on SQLite and on PostgreSQL. Arguments that are not listed here go to pytest.

If you name folders, all their tests run, including those that run only before a release. Without
any, the quick tests of the code that can lose or repeat a job run.

Each server is a private one, unless DATABASE_URL names a server of that kind. PostgreSQL comes
with the packages. MariaDB and MySQL must be installed.
"""

import argparse
import os
import secrets
import subprocess
import sys
import time
from collections.abc import Sequence

import pytest

from tests.support.databases import BUNDLED_DATABASES, DISPLAY_NAMES, database_server
from tests.support.paths import LOGS, ROOT
from tests.support.quick_folders import QUICK_FOLDERS

#: Each process has a core to itself, because some tests have short leases.
WORKERS = min(os.cpu_count() or 2, 6)


def main(arguments: Sequence[str]) -> int:
    """Run the tests on each database in turn and say how it went. Return the exit code."""
    parser = argparse.ArgumentParser(
        prog="python -m tests", description=__doc__, allow_abbrev=False
    )
    parser.add_argument(
        "--database", choices=DISPLAY_NAMES, action="append", help="use only this one"
    )
    parser.add_argument(
        "--seed", type=int, default=secrets.randbits(32), help="repeat the run with this seed"
    )
    options, rest = parser.parse_known_args(arguments)
    results: dict[str, tuple[int, float]] = {}
    for database in options.database or _default_databases():
        started = time.perf_counter()
        _say(f"\n=== {DISPLAY_NAMES[database]}, with --seed {options.seed}")
        chosen = rest if _names_tests(rest) else [*rest, "--submission", *QUICK_FOLDERS[database]]
        with database_server(database) as server:
            code = _pytest(chosen, database=database, url=server.url, seed=options.seed)
            if code not in {0, pytest.ExitCode.NO_TESTS_COLLECTED}:
                server.copy_log_to(LOGS / f"server-{database}-{options.seed}.log")
        results[database] = (code, time.perf_counter() - started)
    _say("")
    for database, (code, seconds) in results.items():
        _say(f"{DISPLAY_NAMES[database]}: {_verdict(code)} in {seconds:.0f} s")
    return _worst([code for code, _ in results.values()])


def _names_tests(arguments: Sequence[str]) -> bool:
    """Return whether an argument is a path to tests, or a file with further arguments."""
    paths = ((ROOT / each.partition("::")[0]).resolve() for each in arguments)
    has_path = any(path.is_relative_to(ROOT / "tests") for path in paths)
    return has_path or any(each.startswith("@") for each in arguments)


def _default_databases() -> Sequence[str]:
    url = os.environ.get("DATABASE_URL", "")
    if url.startswith("mysql://"):
        return ["mysql"]
    if os.name == "nt" and not url.startswith("postgres"):
        _say("To test PostgreSQL on Windows as well, name a server in DATABASE_URL.")
        return ["sqlite"]
    return BUNDLED_DATABASES


def _verdict(code: int) -> str:
    if code == pytest.ExitCode.NO_TESTS_COLLECTED:
        return "no test for it was chosen"
    return "passed" if code == 0 else f"FAILED (pytest ended with {code})"


def _worst(codes: Sequence[int]) -> int:
    """Return the exit code of all runs. Some databases may have no test to run, but not all."""
    of_tests = [abs(code) for code in codes if code != pytest.ExitCode.NO_TESTS_COLLECTED]
    return max(of_tests, default=int(pytest.ExitCode.NO_TESTS_COLLECTED))


def _pytest(arguments: Sequence[str], *, database: str, url: str, seed: int) -> int:
    # Tests start hundreds of processes. None should compile what another one has compiled.
    unwanted = {"DATABASE_URL", "PYTHONDONTWRITEBYTECODE"}
    environ = {key: value for key, value in os.environ.items() if key not in unwanted}
    environ["PYTHONHASHSEED"] = str(seed)
    environ["TESTED_DATABASE"] = database  # Django has one vendor for MySQL and MariaDB.
    if url:
        environ["DATABASE_URL"] = url
    defaults = [f"-n{WORKERS}", "--dist=worksteal", "-q", f"--randomly-seed={seed}"]
    command = [sys.executable, "-m", "pytest", *defaults, *arguments]
    return subprocess.run(command, cwd=ROOT, env=environ, check=False).returncode


def _say(line: str) -> None:
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
