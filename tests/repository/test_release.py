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
from packaging.version import Version

from tests.support.paths import ROOT

pytestmark = pytest.mark.slow

RELEASED = ("README.md", "LICENSE", ".ci/release.py", "hatch_version.py", ".gitattributes")
CHANGELOG = "# Changelog\n\n## Unreleased\n\n- Added: a thing.\n\n## 0.0.1 (2025-01-01)\n"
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

    def git(self, *arguments: str, **environ: str) -> str:
        command = [self._git, *arguments]
        return subprocess.run(
            command,
            cwd=self.root,
            env=os.environ | NOBODY | environ,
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

    def commit(self, path: str, text: str, **environ: str) -> None:
        (self.root / path).write_text(text)
        self.git("add", path)
        self.git("commit", "--quiet", "--message", f"Change {path}", **environ)


@pytest.fixture
def project(tmp_path: Path, need_program: Callable[[str], str]) -> Project:
    copy = Project(tmp_path, need_program("git"))
    for folder in ("backwave_django", "tests/release/formats"):
        shutil.copytree(ROOT / folder, tmp_path / folder, ignore=shutil.ignore_patterns("*.pyc"))
    for package in ("tests", "tests/release", "tests/support"):
        (tmp_path / package).mkdir(exist_ok=True)
        (tmp_path / package / "__init__.py").touch()
    for name in ("paths.py", "surface.py"):
        shutil.copy(ROOT / "tests/support" / name, tmp_path / "tests/support")
    for name in RELEASED:
        (tmp_path / name).parent.mkdir(exist_ok=True)
        shutil.copy(ROOT / name, tmp_path / name)
    shutil.copy(ROOT / "pyproject.toml", tmp_path)
    (tmp_path / ".gitignore").write_text("dist/\n__pycache__/\n")
    (tmp_path / "docs/reference").mkdir(parents=True)
    shutil.copy(ROOT / "docs/reference/cheat-sheet.md", tmp_path / "docs/reference")
    (tmp_path / "docs/changelog.md").write_text(CHANGELOG)
    copy.git("init", "--quiet")
    copy.git("add", "--all")
    copy.git("commit", "--quiet", "--message", "Begin")
    return copy


@pytest.mark.long
@pytest.mark.timeout(600)
def test_release_is_dated_built_committed_and_tagged(project):
    surface = "tests/release/formats/surface.txt"
    project.commit(surface, "backwave.removed_name\n")
    answer = project.release("7.1.0")
    assert answer.returncode == 0, answer.stdout + answer.stderr
    assert project.git("describe", "--tags", "--dirty").strip() == "v7.1.0"
    shown = project.git("show", "--format=%s", "--name-only").split()
    assert [each for each in shown if not each.endswith(("mariadb.txt", "mysql.txt"))] == [
        *("Release", "7.1.0"),
        *("docs/changelog.md", "hatch_version.py"),
        *(
            f"tests/release/formats/data/7.1.0.{end}"
            for end in ("json", "postgresql.txt", "sqlite.txt")
        ),
        surface,
    ]
    assert "removed_name" not in (project.root / surface).read_text()
    assert 'RELEASE = "7.1.0"' in (project.root / "hatch_version.py").read_text()
    assert "\n## 7.1.0 (20" in (project.root / "docs/changelog.md").read_text()
    wheel = project.root / "dist/backwave_django-7.1.0-py3-none-any.whl"
    assert "backwave_django/py.typed" in zipfile.ZipFile(wheel).namelist()
    assert (project.root / "dist/backwave_django-7.1.0.tar.gz").exists()


@pytest.mark.parametrize(
    ("version", "reason"),
    [("0.0.1", "0.0.1 does not come after the present"), ("new", "'new' is not a version")],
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


@pytest.mark.long
def test_wheel_that_lacks_a_file_is_refused(project):
    text = (project.root / "pyproject.toml").read_text()
    project.commit(
        "pyproject.toml", text.replace('artifacts = ["*.mo"]', 'exclude = ["admin.css"]')
    )
    answer = project.release()
    assert answer.returncode == 1
    assert "differ in ['backwave_django/static/backwave/admin.css']" in answer.stdout


def python(*arguments, cwd=None):
    command = [sys.executable, *map(str, arguments)]
    return subprocess.run(command, cwd=cwd, check=True, capture_output=True, text=True).stdout


def version_of(folder):
    return Version(python("-m", "hatchling", "version", cwd=folder).strip())


def change(project, number, at):
    project.commit("backwave_django/news.py", f"NUMBER = {number}\n", GIT_COMMITTER_DATE=at)


def test_version_rises_with_each_commit_whatever_its_clock_says(project):
    versions = [version_of(project.root)]
    for number, at in enumerate(["2090-01-02T03:04:05Z"] * 3 + ["2001-01-01T00:00:00Z"]):
        change(project, number, at)
        versions.append(version_of(project.root))
    assert versions == sorted(set(versions))
    assert versions[0] > Version("0.1.0")
    assert versions[1].post == 2090_01_02_03_04_05


@pytest.mark.long
def test_commit_has_one_version_in_archives_shallow_clones_and_wheels(project, tmp_path_factory):
    change(project, 1, "2090-01-02T03:04:05Z")
    version, folder = version_of(project.root), tmp_path_factory.mktemp("elsewhere")
    project.git("archive", "--output", str(folder / "main.zip"), "HEAD")
    shutil.unpack_archive(folder / "main.zip", folder / "archive")
    project.git("clone", "--quiet", "--depth=1", project.root.as_uri(), str(folder / "clone"))
    assert [version_of(folder / "archive"), version_of(folder / "clone")] == [version] * 2
    assert project.release().returncode == 0
    assert (project.root / f"dist/backwave_django-{version}-py3-none-any.whl").exists()


def test_release_has_its_plain_number_without_a_tag(project, tmp_path_factory):
    text = (project.root / "hatch_version.py").read_text()
    project.commit("hatch_version.py", re.sub(r'(?m)^RELEASE = ".*"', 'RELEASE = "7.1.0"', text))
    project.git("commit", "--quiet", "--amend", "--message", "Release 7.1.0")
    folder = tmp_path_factory.mktemp("elsewhere")
    project.git("archive", "--output", str(folder / "main.zip"), "HEAD")
    shutil.unpack_archive(folder / "main.zip", folder / "archive")
    assert {version_of(project.root), version_of(folder / "archive")} == {Version("7.1.0")}
    later = ("commit", "--quiet", "--allow-empty", "--message", 'Say "hi" to C:\\new')
    project.git(*later, GIT_COMMITTER_DATE="2090-01-02T03:04:05Z")
    project.git("archive", "--output", str(folder / "later.zip"), "HEAD")
    shutil.unpack_archive(folder / "later.zip", folder / "later")
    assert version_of(folder / "later") == version_of(project.root) > Version("7.1.0")
    project.git("commit", "--quiet", "--allow-empty", "--message", "Release 7.1.0.")
    assert version_of(project.root) > version_of(folder / "later")


def test_copies_that_know_no_commit_differ_by_their_code(project):
    shutil.rmtree(project.root / ".git")
    before = version_of(project.root)
    (project.root / "backwave_django/news.py").touch()
    assert version_of(project.root) != before


@pytest.mark.long
def test_upgrade_from_a_git_url_brings_the_new_code(project, tmp_path_factory):
    environment = tmp_path_factory.mktemp("environment")
    python("-m", "venv", "--without-pip", environment)
    url = f"backwave-django @ git+file://localhost{project.root}"  # Older pips need a host.
    for number in (1, 2):
        change(project, number, "2090-01-02T03:04:05Z")
        python("-m", "pip", "--python", environment, "install", "--no-deps", "-U", url)
        (news,) = environment.rglob("backwave_django/news.py")
        assert news.read_text() == f"NUMBER = {number}\n"
