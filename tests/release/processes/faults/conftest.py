"""Fixtures for fault tests, which clean up all processes afterwards."""

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from testproject.devpostgres import PrivatePostgres
from tests.release.processes.app.ledger import LEDGER_VARIABLE, Ledger
from tests.release.processes.faults.final_checks import TimeBounds, assert_system_is_healthy
from tests.release.processes.faults.proxies import DatabaseProxy
from tests.release.processes.faults.runner import FaultRunner
from tests.release.processes.faults.servers import (
    TEMPLATE_DATABASE,
    OwnServer,
    create_database_from_template,
    use_database,
)

SETTINGS = "tests.release.processes.faults.settings"


@pytest.fixture
def ledger(tmp_path: Path) -> Ledger:
    return Ledger(tmp_path / "ledger")


@pytest.fixture
def runner(
    transactional_db: None, ledger: Ledger, tmp_path: Path, request: pytest.FixtureRequest
) -> Iterator[FaultRunner]:
    if "own_server" in request.fixturenames:
        request.getfixturevalue("own_server")  # before anything reads the database's address
    environ = {
        **request.getfixturevalue("child_environ"),
        "DJANGO_SETTINGS_MODULE": SETTINGS,
        LEDGER_VARIABLE: str(ledger.path),
    }
    runner = FaultRunner(environ=environ, directory=tmp_path)
    yield runner
    runner.close()
    # Shown with a test that failed, and swallowed otherwise.
    print(runner.logs())  # noqa: T201


@pytest.fixture
def assert_healthy(runner: FaultRunner, ledger: Ledger) -> Callable[[], None]:
    """Return a check of the final invariants. A test calls it just before it stops its pumps."""

    def check(bounds: TimeBounds | None = None) -> None:
        assert_system_is_healthy(runner, ledger, bounds)

    return check


@pytest.fixture(scope="session")
def _template(_postgres_server: PrivatePostgres) -> str:
    url = _postgres_server.create_database(TEMPLATE_DATABASE)
    environ = {**os.environ, "DATABASE_URL": url, "DJANGO_SETTINGS_MODULE": SETTINGS}
    subprocess.run(
        [sys.executable, "-m", "django", "migrate", "-v0"], env=environ, check=True, timeout=120
    )
    return TEMPLATE_DATABASE


@pytest.fixture
def own_server(
    transactional_db: None, postgres_server: PrivatePostgres, _template: str
) -> Iterator[OwnServer]:
    """A server that the test may disrupt. The test and its pumps use a fresh database on it."""
    name = create_database_from_template(postgres_server)
    with use_database(postgres_server, name):
        yield OwnServer(postgres_server, name)


@pytest.fixture
def proxy(database_url: str) -> Iterator[DatabaseProxy]:
    """A proxy in front of the test's database."""
    with DatabaseProxy(database_url) as proxy:
        yield proxy
