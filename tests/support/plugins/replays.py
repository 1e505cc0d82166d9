"""Makes a failed run repeatable: one seed decides all that is random, and the order is kept.

pytest-randomly chooses the seed. Hypothesis and the fixture ``seed`` follow it. A failed test may
depend on the tests that its process ran before, so each process with a failure saves its list.
"""

import os

import pytest
from django.db import connection

from tests.support.paths import LOGS


def _seed_of(config: pytest.Config) -> int:
    """Return the seed of the run, which is 0 with ``-p no:randomly``."""
    return config.getoption("randomly_seed", 0)


class Replays:
    """Notes which tests each process has run, and ends the output with the way to repeat them."""

    def __init__(self) -> None:
        self._ran: dict[str, list[str]] = {}
        self._until_failure: dict[str, list[str]] = {}

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        worker = getattr(report, "worker_id", "main")
        if report.when == "setup":
            self._ran.setdefault(worker, []).append(report.nodeid)
        if report.failed:
            self._until_failure.setdefault(worker, list(self._ran.get(worker, ())))

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        seed = _seed_of(terminalreporter.config)
        terminalreporter.write_line(f"Seed: {seed}")
        database = connection.vendor
        if database == "mysql":
            database = os.environ.get("TESTED_DATABASE", "mariadb")
        # With this variable, Hypothesis takes the same examples in each run, whatever the seed.
        prefix = "CI=true " if "CI" in os.environ else ""
        for worker, tests in self._until_failure.items():
            LOGS.mkdir(parents=True, exist_ok=True)
            path = LOGS / f"order-{database}-{seed}-{worker}.txt"
            path.write_text("".join(f"{test}\n" for test in tests), encoding="utf-8")
            terminalreporter.write_line(
                f"Replay: {prefix}python -m tests --database {database} --long --seed {seed} "
                f"-n0 --randomly-dont-reorganize @{os.path.relpath(path)}"
            )


def pytest_configure(config: pytest.Config) -> None:
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(Replays())


def pytest_sessionstart(session: pytest.Session) -> None:
    from hypothesis import core  # noqa: PLC0415 - pytest must rewrite its assertions first

    # This is what --hypothesis-seed sets, but that option is read before the seed is chosen.
    if core.global_force_seed is None:
        core.global_force_seed = _seed_of(session.config)


@pytest.fixture(scope="session")
def seed(pytestconfig: pytest.Config) -> int:
    """The seed of this run, for a test that wants other random values in each run."""
    return _seed_of(pytestconfig)
