"""The code of earlier releases, so that their pumps can run beside those of this tree.

It comes from the git history. Shallow clones and exports lack that, so the everyday tier must not
use it.
"""

import json
import shutil
import subprocess
from pathlib import Path

from tests.support.paths import ROOT

#: Oldest first. A release's own commit cannot name itself, so its title identifies it at first.
COMMITS = {
    "341cac7": "341cac7bf001ed71a4de5024a67a56a62dbcafdd",
    "ab0cb6a": "ab0cb6a15662235804ff1cee681d9a10e8218225",
    "1.0.0": "ea3bb72d9644b690bcdb9f4e2d42131a0c2c9df5",
    "1.1.0": "96e25ed42439b98c970401c472b06bd5c5eb9ef7",
    "1.2.0": "cd3f9502a99cfb1e36f524917a2f4bafa7af5ff7",
    "1.3.0": "ea971a36fec90a80401aba719bde1607bf4550a4",
    "1.4.0": "1240109730105ae91cdca431d5ee8d590660dc08",
    "1.5.0": "04f6a3a105a6a7fd45c473212c839d6822fb2e52",
    "1.6.0": "7d732f90f474d89dd37b8ba365caa9d04ae3961b",
    "1.7.0": "d24b6cd0f6bdab398b6167e4eca9add61ec6783f",
    "1.8.0": "478c8d802b5648a39868b3bc0d93c55623c58c2e",
    "1.8.1": "18ba0956251cc034d2bb0a4482b99c1433559091",
}
#: A release's pumps take part in the torture with the jobs and settings of their own time.
CONTENTS = ("backwave_django", "testproject", "tests", ":!tests/**/released/**")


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


RELEASES = other_releases()
PREVIOUS_RELEASE = RELEASES[-1]


def unpack(release: str, *, directory: Path) -> Path:
    """Export a release below ``directory``. Return the path from which Python imports it."""
    archive, target = directory / "release.zip", directory / "release"
    directory.mkdir(parents=True, exist_ok=True)
    command = ["git", "archive", "-0", "-o", archive, _commit_of(release), *CONTENTS]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(
            f"this test needs release {release} from the git history; use a clone, and run "
            f"`git fetch --unshallow` if it is shallow: {done.stderr.strip()}"
        )
    shutil.unpack_archive(archive, target)
    archive.unlink()
    return target
