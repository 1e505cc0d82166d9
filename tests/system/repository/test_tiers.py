"""Each test is in exactly one tier on each of its databases, and a step of nox runs each tier."""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from django.db import connection

from tests.support.paths import ROOT

pytestmark = pytest.mark.ci

VENDORS = ("sqlite", "postgresql", "mysql")


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    """Write down the tiers of all tests, when ``collected`` loads this file as a plugin."""
    from tests.support.plugins.tiers import Tier, is_chosen, tier_of  # noqa: PLC0415 - pytest must load it first

    found = {
        item.nodeid: {
            "here": [tier for tier in Tier if is_chosen(item, [tier])],
            "is_here": is_chosen(item, ["all"]),
            "tiers": {vendor: tier_of(item, vendor) for vendor in VENDORS},
            "covers": [title for mark in item.iter_markers("covers") for title in mark.args],
        }
        for item in items
    }
    Path(os.environ["TIERS_FILE"]).write_text(json.dumps(found))


def collected(path, tier="all"):
    options = ["--collect-only", "-qq", f"--tier={tier}", "-p", __name__]
    environ = os.environ | {"TIERS_FILE": str(path)}
    subprocess.run([sys.executable, "-m", "pytest", *options], cwd=ROOT, env=environ, check=True)
    return json.loads(path.read_text())


def documented_risks():
    """Return the title of each promise and of each fault."""
    pages = (ROOT / "docs/explanation/promises.md", ROOT / "docs/internals/recovery.md")
    titles = set()
    for section in "\n".join(page.read_text() for page in pages).split("\n#"):
        entries = re.findall(r"(?m)^(?:- )?\*\*(.+?)\.\*\*", section)
        if entries or section.startswith("# "):  # A section without entries counts as one.
            titles.update(entries or [section.partition("\n")[0].removeprefix("# ")])
    return titles - {"Failure modes"}  # This section sums up the entries of recovery.md.


def assert_ci_covers_each_risk(tests):
    covered = {
        title
        for name, test in tests.items()
        if name.startswith("tests/system/processes/") and "ci" in test["tiers"].values()
        for title in test["covers"]
    }
    assert covered == documented_risks()


@pytest.mark.vendor(*VENDORS)
def test_each_test_is_in_one_tier_and_ci_covers_each_risk(tmp_path):
    tests = collected(tmp_path / "tiers.json")
    assert [name for name, test in tests.items() if len(test["here"]) != test["is_here"]] == []
    assert [name for name, test in tests.items() if not any(test["tiers"].values())] == []
    files = {str(path.relative_to(ROOT)) for path in ROOT.glob("tests/**/test_*.py")}
    skipped_as_a_whole = {"tests/jobs/runtime/test_lazy_annotations.py"}  # before Python 3.14
    assert files - {name.partition("::")[0] for name in tests} <= skipped_as_a_whole
    assert_ci_covers_each_risk(tests)
    everyday = {name for name, test in tests.items() if test["here"] == ["everyday"]}
    if connection.vendor != "mysql":  # The everyday tier has no tests there.
        assert everyday <= set(collected(tmp_path / "everyday.json", tier="everyday"))


def test_ci_and_the_long_tier_have_a_step_for_each_database():
    def steps(*arguments):
        command = [sys.executable, "-m", "nox", "--list", "--json", *arguments]
        return {step["session"] for step in json.loads(subprocess.check_output(command, cwd=ROOT))}

    databases = ("sqlite", "postgresql", "mariadb")
    assert steps("--tags", "ci") >= {"readme", *(f"ci({name})" for name in databases)}
    assert steps("--tags", "long") == {f"long({name})" for name in databases}


@pytest.mark.long
def test_a_failed_run_names_a_command_that_fails_again():
    def run(*arguments):
        done = subprocess.run(
            [sys.executable, *arguments], cwd=ROOT, capture_output=True, text=True, check=False
        )
        assert done.returncode == 1, done.stdout
        return done.stdout.splitlines()

    plugin = "tests.support.plugins.fifth_test_fails"
    first = run("-m", "tests", "--database", "sqlite", "-n2", "-p", plugin, "tests/core/limits")
    replay = next(line for line in first if line.startswith("Replay: "))
    again = run(*replay.partition("python ")[2].split(), "-p", plugin)
    (failure,) = {line for line in again if line.startswith("E ")}
    assert failure in first
    for line in first + again:
        if line.startswith("Replay: "):
            (ROOT / line.rpartition("@")[2]).unlink(missing_ok=True)
