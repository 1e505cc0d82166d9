"""Fixtures that give each test a process runner, and clean up its processes afterwards."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.release.processes.app.ledger import LEDGER_VARIABLE, Ledger
from tests.release.processes.containers import CONTAINER
from tests.release.processes.processes import ProcessRunner
from tests.support.scale import SCALE


@pytest.fixture
def ledger(tmp_path: Path) -> Ledger:
    return Ledger(tmp_path / "ledger")


@pytest.fixture
def runner(
    child_environ: dict[str, str], ledger: Ledger, tmp_path: Path, request: pytest.FixtureRequest
) -> Iterator[ProcessRunner]:
    runner = ProcessRunner(
        environ={
            **child_environ,
            "DJANGO_SETTINGS_MODULE": "tests.release.processes.app.settings",
            LEDGER_VARIABLE: str(ledger.path),
        },
        directory=tmp_path,
    )
    yield runner
    runner.close()
    # Shown with a test that failed, and swallowed otherwise.
    print(runner.logs())  # noqa: T201


@pytest.fixture(scope="session")
def number_of_jobs() -> int:
    """The number of jobs that competing pumps race for."""
    return 4000 * SCALE


@pytest.fixture
def namespace(runner, need_program):
    prefix = [need_program("unshare"), "--user", "--map-root-user", "--pid", "--kill-child"]
    probe = runner.start(*prefix, "true")
    probe.was_signalled = True
    if probe.wait():
        pytest.skip("needs the right to create namespaces")
    return prefix


@pytest.fixture
def container(namespace):
    """The prefix of a command that gets its own host name and process IDs."""
    return CONTAINER
