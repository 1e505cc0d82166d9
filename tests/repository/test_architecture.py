"""The pages for contributors tell the truth about the code."""

import re
import subprocess
import sys

import pytest

from tests.support.paths import ROOT

PACKAGE = ROOT / "backwave_django"
PAGES = ROOT / "docs" / "internals"


@pytest.mark.slow
def test_pictures_show_the_imports_of_today(tmp_path):
    subprocess.run([sys.executable, ROOT / "docs" / "diagram.py", tmp_path], check=True)
    drawn = {path.name: path.read_text() for path in tmp_path.iterdir()}
    shown = {path.name: path.read_text() for path in PAGES.glob("*.svg")}
    assert shown == drawn, "run: .venv/bin/python docs/diagram.py"


def test_page_says_what_each_package_does():
    table = (ROOT / "CONTRIBUTING.md").read_text().partition("| Package |")[2].partition("\n\n")[0]
    rows = re.findall(r"^\| (`.*?) \|", table, flags=re.MULTILINE)
    described = {name for row in rows for name in re.findall(r"`(\w+)`", row)}
    picture = (PAGES / "packages.svg").read_text()
    assert described == set(re.findall(r"<text.*?>(\w+)</text>", picture))


def test_files_that_contributors_are_sent_to_exist():
    text = (ROOT / "CONTRIBUTING.md").read_text() + (PAGES / "extending.md").read_text()
    named = re.findall(r"`([\w./]+(?:/|\.py))`", text)
    missing = {
        path
        for path in named
        if not any((place / path).exists() for place in (ROOT, PACKAGE, PACKAGE / "store"))
    }
    assert (bool(named), missing) == (True, set())
