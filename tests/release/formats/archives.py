"""The code of the previous release, so that its pumps can run beside those of this tree.

It comes from the git history. Shallow clones and exports lack that, so the README's tests must not
use it.
"""

import json
import shutil
import subprocess
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.support.paths import ROOT

#: Oldest first. A release's own commit cannot name itself, so its title identifies it at first.
COMMITS = {
    "1.8.0": "478c8d802b5648a39868b3bc0d93c55623c58c2e",
    "1.8.1": "18ba0956251cc034d2bb0a4482b99c1433559091",
    "2.0.0": "06af15e71ca101fe86f67d905ab18c73a3a5ca67",
    "2.1.0": "d56596fff56fbe4203fe223382879e1166408683",
    "2.2.0": "d56895445aa114ada9e812478a7b4a9069c77ff3",
}
#: A release's pumps take part in the torture with the jobs and settings of their own time.
CONTENTS = ("backwave_django", "testproject", "tests", ":!tests/**/data/**")
EXPORTS = ROOT / "build" / "releases"


@cache
def last_release() -> str:
    """Return the release whose data was recorded last."""
    recorded = (Path(__file__).parent / "data").glob("*.json")
    return max(recorded, key=lambda path: json.loads(path.read_text())["at"]).stem


def _commit_of(release: str) -> str:
    return COMMITS.get(release, f"HEAD^{{/^Release {release}}}")


def _is_this_package(release: str) -> bool:
    command = ["git", "diff", "--quiet", _commit_of(release), "--", "backwave_django/*.py"]
    try:
        return subprocess.run(command, cwd=ROOT, capture_output=True, check=False).returncode == 0
    except FileNotFoundError:  # Without git, only the tests that unpack a release may fail.
        return False


def other_releases() -> list[str]:
    """Return the releases, oldest first, except the newest while this tree has its very code."""
    *older, newest = dict.fromkeys([*COMMITS, last_release()])
    return older if _is_this_package(newest) else [*older, newest]


PREVIOUS_RELEASE = other_releases()[-1]


def unpack(release: str) -> Path:
    """Return the folder from which Python imports a release. Change nothing in it.

    Each commit is exported only once, so that its modules are also compiled only once.
    """
    commit = _run_git("rev-parse", "--verify", f"{_commit_of(release)}^{{commit}}", release=release)
    target = EXPORTS / commit
    if target.exists():
        return target
    EXPORTS.mkdir(parents=True, exist_ok=True)
    with TemporaryDirectory(dir=EXPORTS) as folder:
        archive, unpacked = Path(folder, "release.zip"), Path(folder, "release")
        _run_git("archive", "-0", "-o", str(archive), commit, *CONTENTS, release=release)
        shutil.unpack_archive(archive, unpacked)
        try:
            unpacked.rename(target)
        except OSError:
            if not target.exists():  # Otherwise, another process has just exported it.
                raise
    return target


def _run_git(*arguments: str, release: str) -> str:
    command = ["git", *arguments]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(
            f"this test needs release {release} from the git history; use a clone, and run "
            f"`git fetch --unshallow` if it is shallow: {done.stderr.strip()}"
        )
    return done.stdout.strip()
