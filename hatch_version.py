"""The version of a build, which rises with each commit so that ``pip install -U`` takes new code.

The first commit with the title "Release 1.2.3" has the version ``1.2.3``. A later commit adds its
time in UTC and its hash: ``1.2.3.post20270105093000+g341cac7``. Tags play no part, because forks
and mirrors lack them.
Changes that are not committed play no part either. In archives and shallow clones, two commits
from the same second have versions in no certain order.
A source distribution carries its version, so the build backend does not ask this file again.
"""

import hashlib
import subprocess
import time
from pathlib import Path

RELEASE = "2.2.0"
#: ``git archive`` fills this in, as ``.gitattributes`` tells it to.
ARCHIVED = "$Format:%ct %H %f$"
ROOT = Path(__file__).resolve().parent


def version() -> str:
    """Return the version of this tree."""
    commits = _history() or ([] if ARCHIVED.startswith("$") else [ARCHIVED])
    if not commits:
        return f"{RELEASE}+copy.{_digest()}"
    is_release = [commit.split()[2:] == [f"Release-{RELEASE}"] for commit in commits]
    if is_release[0] and not any(is_release[1:]):
        return RELEASE
    # A rebase gives several commits the same second, and a wrong clock an earlier one. So each
    # commit counts as at least one second later than the one before it.
    seconds = max(int(commit.split()[0]) + later for later, commit in enumerate(commits))
    stamp = time.strftime("%Y%m%d%H%M%S", time.gmtime(seconds))
    return f"{RELEASE}.post{stamp}+g{commits[0].split()[1][:7]}"


def _history() -> list[str]:
    """Return the time, hash and title of each commit, newest first. Empty outside a checkout."""
    if not (ROOT / ".git").exists():
        return []
    command = ["git", "log", "--first-parent", "--no-show-signature", "--format=%ct %H %f"]
    command.append("--encoding=UTF-8")
    try:
        log = subprocess.run(command, cwd=ROOT, capture_output=True, encoding="utf-8", check=True)  # noqa: S603  # a fixed command
    except OSError, subprocess.CalledProcessError:
        return []
    return log.stdout.splitlines()


def _digest() -> str:
    """Return a name for the content of the package, which tells copies without a commit apart."""
    digest = hashlib.sha256()
    for path in sorted((ROOT / "backwave_django").rglob("*")):
        if path.is_file() and "__pycache__" not in path.parts:
            digest.update(path.relative_to(ROOT).as_posix().encode() + b"\0" + path.read_bytes())
    return f"h{digest.hexdigest()[:10]}"
