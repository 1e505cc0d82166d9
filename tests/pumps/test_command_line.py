"""Which release a worker's further processes load."""

import os
import shutil
import sys

import pytest

from backwave_django.pumps.command_line import ReleaseCommand

pytestmark = pytest.mark.platform("posix")


@pytest.fixture
def home(tmp_path, monkeypatch):
    """A folder with the releases ``old`` and ``new``. This process runs through ``current``."""
    home = tmp_path.resolve()
    for release in ("old", "new"):
        for folder in ("venv/bin", "src"):
            (home / release / folder).mkdir(parents=True)
        (home / release / "manage.py").symlink_to("src/cli.py")
    (home / "current").symlink_to("old")
    monkeypatch.setattr(sys, "argv", [f"{home}/current/manage.py"])
    monkeypatch.setattr(sys, "path", [f"{home}/current/src", *sys.path])
    return home


def words_in(release):
    options = ["--pythonpath", f"{release}/src", f"--pythonpath={release}/src"]
    return [f"{release}/venv/bin/python", f"{release}/manage.py", "runpumps", *options]


def start_worker(home):
    search_path = [f"{home}/current", "/elsewhere"]
    return ReleaseCommand(words_in(home / "current"), search_path=search_path)


def command_in(release):
    return words_in(release), {**os.environ, "PYTHONPATH": f"{release}:/elsewhere"}


def deploy(home):
    (home / "current").unlink()
    (home / "current").symlink_to("new")


def test_paths_keep_their_spelling_while_no_link_moves(home):
    assert start_worker(home).build() == command_in(home / "current")


def test_link_that_has_moved_is_replaced_by_its_old_target(home):
    release = start_worker(home)
    deploy(home)
    assert release.build() == command_in(home / "old")


def test_new_release_starts_once_the_old_one_is_deleted(home):
    release = start_worker(home)
    deploy(home)
    shutil.rmtree(home / "old")
    assert release.build() == command_in(home / "current")
