"""``.ci/release.py``, run on a copy of the project with a repository of its own."""

import os
import re
import shutil
import subprocess
import sys
import zipfile
from collections.abc import Callable
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parent.parent
RELEASED = ("README.md", "LICENSE", ".ci/release.py")
URLS = '[project.urls]\nRepository = "https://example.org/backwave"\n'
CHANGELOG = "# Changelog\n\n## Unreleased\n\n- Added: a thing.\n\n## 0.0.1 (2025-01-01)\n\n- Old.\n"
NOBODY = {
    "GIT_AUTHOR_NAME": "A",
    "GIT_AUTHOR_EMAIL": "a@example.org",
    "GIT_COMMITTER_NAME": "A",
    "GIT_COMMITTER_EMAIL": "a@example.org",
    "GIT_CONFIG_GLOBAL": os.devnull,
}


class Project:
    """A copy of the project whose changelog is known."""

    def __init__(self, root: Path, git: str) -> None:
        self.root = root
        self._git = git

    def git(self, *arguments: str) -> str:
        command = [self._git, *arguments]
        return subprocess.run(
            command,
            cwd=self.root,
            env=os.environ | NOBODY,
            check=True,
            capture_output=True,
            text=True,
        ).stdout

    def release(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, ".ci/release.py", *arguments]
        return subprocess.run(
            command,
            cwd=self.root,
            env=os.environ | NOBODY,
            check=False,
            capture_output=True,
            text=True,
        )

    def commit(self, path: str, text: str) -> None:
        (self.root / path).write_text(text)
        self.git("add", path)
        self.git("commit", "--quiet", "--message", f"Change {path}")


@pytest.fixture
def project(tmp_path: Path, need_program: Callable[[str], str]) -> Project:
    copy = Project(tmp_path, need_program("git"))
    for folder in ("backwave_django", "tests/released"):
        shutil.copytree(ROOT / folder, tmp_path / folder, ignore=shutil.ignore_patterns("*.pyc"))
    (tmp_path / "tests/__init__.py").touch()
    for name in RELEASED:
        (tmp_path / name).parent.mkdir(exist_ok=True)
        shutil.copy(ROOT / name, tmp_path / name)
    pyproject = (ROOT / "pyproject.toml").read_text()
    without_urls = re.sub(r"^\[project\.urls\]\n(.+\n)*", "", pyproject, flags=re.MULTILINE)
    (tmp_path / "pyproject.toml").write_text(f"{without_urls}\n{URLS}")
    (tmp_path / ".gitignore").write_text("dist/\n__pycache__/\n")
    (tmp_path / "docs").mkdir()
    (tmp_path / "docs/changelog.md").write_text(CHANGELOG)
    copy.git("init", "--quiet")
    copy.git("add", "--all")
    copy.git("commit", "--quiet", "--message", "Begin")
    return copy


@pytest.mark.slow
def test_release_is_dated_built_committed_and_tagged(project):
    answer = project.release("7.1.0")
    assert answer.returncode == 0, answer.stdout + answer.stderr
    assert project.git("describe", "--tags", "--dirty").strip() == "v7.1.0"
    assert project.git("show", "--format=%s", "--name-only").split() == [
        *("Release", "7.1.0"),
        *("docs/changelog.md", "pyproject.toml"),
        *(f"tests/released/data/7.1.0.{end}" for end in ("json", "postgresql.txt", "sqlite.txt")),
    ]
    assert 'version = "7.1.0"' in (project.root / "pyproject.toml").read_text()
    assert "\n## 7.1.0 (20" in (project.root / "docs/changelog.md").read_text()
    wheel = project.root / "dist/backwave_django-7.1.0-py3-none-any.whl"
    assert "backwave_django/py.typed" in zipfile.ZipFile(wheel).namelist()
    assert (project.root / "dist/backwave_django-7.1.0.tar.gz").exists()


@pytest.mark.parametrize(
    ("version", "reason"),
    [("0.0.1", "0.0.1 comes before the present version"), ("new", "'new' is not a version")],
)
def test_version_has_to_be_a_later_one(project, version, reason):
    answer = project.release(version)
    assert (answer.returncode, reason in answer.stdout) == (1, True)
    assert project.git("tag") == ""


def test_version_is_released_once(project):
    project.git("tag", "v7.1.0")
    answer = project.release("7.1.0")
    assert (answer.returncode, "the tag v7.1.0 exists already" in answer.stdout) == (1, True)


def test_changelog_has_to_say_something(project):
    project.commit("docs/changelog.md", CHANGELOG.replace("- Added: a thing.\n", ""))
    answer = project.release("7.1.0")
    assert (answer.returncode, 'says nothing under "## Unreleased"' in answer.stdout) == (1, True)


def test_package_has_to_say_where_its_project_is(project):
    text = (project.root / "pyproject.toml").read_text()
    project.commit("pyproject.toml", text.replace(URLS, ""))
    answer = project.release("7.1.0")
    assert (answer.returncode, "has no [project.urls]" in answer.stdout) == (1, True)


def test_changes_that_are_not_committed_are_not_released(project):
    (project.root / "notes.txt").write_text("not mine to release")
    answer = project.release("7.1.0")
    assert (answer.returncode, "the tree has changes" in answer.stdout) == (1, True)


def test_failed_build_leaves_the_tree_as_it_was(project):
    text = (project.root / "pyproject.toml").read_text()
    project.commit("pyproject.toml", text.replace("Framework :: Django", "Framework :: Jango"))
    before = project.git("rev-parse", "HEAD")
    answer = project.release("7.1.0")
    assert (answer.returncode, "Jango" in answer.stdout) == (1, True)
    assert (project.git("rev-parse", "HEAD"), project.git("status", "--porcelain")) == (before, "")
    assert project.git("tag") == ""


def test_wheel_that_lacks_a_file_is_refused(project):
    text = (project.root / "pyproject.toml").read_text()
    project.commit(
        "pyproject.toml", text.replace('artifacts = ["*.mo"]', 'exclude = ["admin.css"]')
    )
    answer = project.release()
    assert answer.returncode == 1
    assert "differ in ['backwave_django/static/backwave/admin.css']" in answer.stdout
