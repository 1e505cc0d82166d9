"""A short torture of this run's kind of database, and what its command says."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from django.db import connection

from tests.release.formats.archives import PREVIOUS_RELEASE
from tests.support.paths import ROOT
from tests.support.scale import SCALE

SECONDS = str(12 * SCALE)
#: The command makes a database of its own, and is told about it by nobody.
OWN = {"DATABASE_URL", "DJANGO_SETTINGS_MODULE", "SHOP_VAR_DIR"}


def torture(*arguments: str) -> subprocess.CompletedProcess[str]:
    environ = {name: value for name, value in os.environ.items() if name not in OWN}
    kind = "mariadb" if getattr(connection, "mysql_is_mariadb", False) else connection.vendor
    command = [sys.executable, "-m", "tests.release.torture", "--database", kind]
    return subprocess.run(
        [*command, *arguments],
        cwd=ROOT,
        env=environ,
        check=False,
        text=True,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    )


@pytest.mark.timeout(float(SECONDS) + 150)
@pytest.mark.django_db
@pytest.mark.parametrize("other", [pytest.param("none", marks=pytest.mark.smoke), PREVIOUS_RELEASE])
def test_no_invariant_breaks_under_torture(seed, other):
    done = torture("--seconds", SECONDS, "--seed", str(seed), "--other-release", other)
    print(done.stdout)  # noqa: T201 - shown with a failure, and swallowed otherwise
    assert done.returncode == 0
    assert "no invariant broke" in done.stdout
    assert f"seed {seed}" in done.stdout
    dead, observers = _counted(done.stdout, "dead letters"), _counted(done.stdout, "observers")
    assert dead == observers > 0
    assert (_counted(done.stdout, "in the other release") > 0) == (other != "none")


@pytest.mark.timeout(float(SECONDS) + 150)
@pytest.mark.django_db
@pytest.mark.parametrize(
    "options",
    [
        pytest.param("--pooler=transaction", marks=pytest.mark.database("postgresql")),
        pytest.param(
            "--pooler=session --connections=persistent", marks=pytest.mark.database("postgresql")
        ),
        pytest.param("--connections=persistent", marks=pytest.mark.database("mysql")),
    ],
)
@pytest.mark.long
def test_no_invariant_breaks_with_reused_connections(seed, options, need_program):
    if "pooler" in options:
        need_program("pgbouncer")
    done = torture(
        f"--seconds={SECONDS}", f"--seed={seed}", "--other-release=none", *options.split()
    )
    assert done.returncode == 0, done.stdout
    assert re.search(r"restart \d", done.stdout)
    assert ("restart pooler" in done.stdout) == ("pooler" in options)


@pytest.mark.timeout(3 * float(SECONDS) + 300)
@pytest.mark.django_db
@pytest.mark.long
def test_no_invariant_breaks_in_a_pool_whose_processes_are_killed(seed):
    seconds = 3 * float(SECONDS)  # Each new worker must first start its fork server.
    done = torture(
        f"--seconds={seconds}", f"--seed={seed}", "--other-release=none", "--pool-type=processes"
    )
    assert done.returncode == 0, done.stdout
    assert _counted(done.stdout, "killed job processes") > 0


def _counted(printed: str, what: str) -> int:
    found = re.search(rf", {what} ([\d,]+)", printed)
    assert found is not None, printed
    return int(found[1].replace(",", ""))


def test_processes_of_another_release_take_its_package(tmp_path: Path) -> None:
    package = tmp_path / "backwave_django"
    package.mkdir()
    (package / "__init__.py").write_text("raise SystemExit(42)")
    code = "import os, sys; from tests.release.torture.actors.children import exec_runpumps; "
    code += "exec_runpumps('strict', path=sys.argv[1:], environ=os.environ)"
    begun = [sys.executable, "-c", code, str(tmp_path), str(ROOT)]
    assert subprocess.run(begun, cwd=ROOT, check=False).returncode == 42
