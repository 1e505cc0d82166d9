"""Release the package: ``.venv/bin/python .ci/release.py 1.1.0``.

The command sets the version, dates the changelog's section "Unreleased", builds the package,
checks it, records data for the upgrade tests of later releases, commits and tags. It publishes
nothing: the last lines that it prints do. If anything fails, the tree stays as it was. Without a
version, the command only builds and checks.
"""

import argparse
import re
import runpy
import shlex
import shutil
import subprocess
import sys
import time
import zipfile
from collections.abc import Sequence
from pathlib import Path

from packaging.metadata import Metadata
from packaging.version import InvalidVersion, Version

ROOT = Path(__file__).resolve().parent.parent
PACKAGE = "backwave_django"
VERSIONING = ROOT / "hatch_version.py"
CHANGELOG = ROOT / "docs" / "changelog.md"
RELEASED = ROOT / "tests" / "release" / "formats"
DIST = ROOT / "dist"


class ReleaseError(Exception):
    """A reason not to release. The message says what to do."""


def main(arguments: Sequence[str]) -> int:
    """Release, or only build and check. Return the exit code."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("version", nargs="?", help="such as 1.1.0")
    version = parser.parse_args(arguments).version
    try:
        if version is None:
            _say(f"Built and checked {_names(build())}.")
        else:
            release(version)
    except ReleaseError as error:
        _say(f"Not released: {error}")
        return 1
    return 0


def release(text: str) -> None:
    """Make the release ``text``, as a commit with a tag and as files in ``dist/``."""
    version = _next_version(text)
    tag = f"v{version}"
    if _git("status", "--porcelain"):
        raise ReleaseError("the tree has changes; commit or remove them first")
    if _git("tag", "--list", tag):
        raise ReleaseError(f"the tag {tag} exists already; choose a later version")
    changelog = dated(CHANGELOG.read_text(), version, time.strftime("%Y-%m-%d", time.gmtime()))
    versioning = re.sub(
        r'^RELEASE = ".*"$', f'RELEASE = "{version}"', VERSIONING.read_text(), count=1, flags=re.M
    )
    before = _git("rev-parse", "HEAD")
    try:
        CHANGELOG.write_text(changelog)
        VERSIONING.write_text(versioning)
        # The commit comes first, because its title gives the build this version.
        _git("commit", "--quiet", "--all", "--message", f"Release {version}")
        files = build()
        _run(sys.executable, "-m", "tests.release.formats.record", str(version))
        _git("add", "--", str(RELEASED))
        _git("commit", "--quiet", "--amend", "--no-edit")
    except BaseException:
        _git("reset", "--quiet", "--hard", before)
        _git("clean", "--quiet", "--force", "--", str(RELEASED))
        raise
    _git("tag", "--annotate", "--message", f"Release {version}", tag)
    _say(f"Committed and tagged {tag}. To publish it:")
    _say("git push --follow-tags")
    _say(f".venv/bin/uv publish {_names(files)}")


def dated(changelog: str, version: Version, today: str) -> str:
    """Return ``changelog`` with its section "Unreleased" turned into that of ``version``."""
    section = re.search(r"^(## Unreleased\n)(.*?)(?=^## |\Z)", changelog, flags=re.M | re.S)
    if section is None or not section[2].strip():
        raise ReleaseError(
            f'{CHANGELOG.relative_to(ROOT)} says nothing under "## Unreleased"; '
            "list there what users will notice"
        )
    return changelog.replace(section[1], f"## {version} ({today})\n", 1)


def build() -> list[Path]:
    """Put the source archive, and the wheel that it gives, into ``dist/``. Check both."""
    shutil.rmtree(DIST, ignore_errors=True)
    _run(sys.executable, "-m", "hatchling", "build", "--target", "sdist")
    (archive,) = DIST.glob("*.tar.gz")
    # The backend is that of the lock file, and comes with this environment.
    pip_wheel = (sys.executable, "-m", "pip", "wheel", "--no-build-isolation", "--no-deps")
    _run(*pip_wheel, "--wheel-dir", str(DIST), str(archive))
    (wheel,) = DIST.glob("*.whl")
    _check(wheel)
    _run(sys.executable, "-m", "twine", "check", "--strict", str(archive), str(wheel))
    return [archive, wheel]


def _check(wheel: Path) -> None:
    """Raise unless ``wheel`` holds the whole package, nothing more, and metadata that is valid."""
    with zipfile.ZipFile(wheel) as archive:
        names = set(archive.namelist())
        (described,) = (name for name in names if name.endswith(".dist-info/METADATA"))
        # Package indexes refuse an upload by the same rules.
        metadata = Metadata.from_email(archive.read(described), validate=True)
    if metadata.version != _version():
        raise ReleaseError(f"{wheel.name} says that it is version {metadata.version}")
    packed = {name for name in names if ".dist-info/" not in name}
    wanted = {
        str(path.relative_to(ROOT))
        for path in (ROOT / PACKAGE).rglob("*")
        if path.is_file() and "__pycache__" not in path.parts
    }
    wanted.add(f"{PACKAGE}/cheat-sheet.md")  # Its source is in the manual.
    if packed != wanted:
        raise ReleaseError(f"{wheel.name} and {PACKAGE}/ differ in {sorted(packed ^ wanted)}")


def _next_version(text: str) -> Version:
    try:
        version = Version(text)
    except InvalidVersion:
        raise ReleaseError(f"{text!r} is not a version; use a form such as 1.1.0") from None
    if version <= _version():
        raise ReleaseError(f"{version} does not come after the present version, {_version()}")
    return version


def _version() -> Version:
    return Version(runpy.run_path(str(VERSIONING))["version"]())


def _git(*arguments: str) -> str:
    return _run("git", *arguments)


def _run(*command: str) -> str:
    """Return what ``command`` printed. Raise what it complained about if it failed."""
    answer = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    if answer.returncode:
        raise ReleaseError(f"{shlex.join(command)} failed:\n{answer.stdout}{answer.stderr}")
    return answer.stdout.strip()


def _names(files: Sequence[Path]) -> str:
    return " ".join(str(path.relative_to(ROOT)) for path in files)


def _say(line: str) -> None:
    sys.stdout.write(f"{line}\n")


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
