"""The version of a build, which rises with each commit so that ``pip install -U`` takes new code.

A version is the last numbered release, the time of the commit in UTC, and the commit:
``0.1.0.post20261226122650+g341cac7``. Tags play no part, because forks and mirrors lack them.
A source distribution carries its version, so the build backend does not ask this file again.
"""

import hashlib
import os
import subprocess
import time
from pathlib import Path

RELEASE = "0.1.0"
#: ``git archive`` fills this in, as ``.gitattributes`` tells it to.
ARCHIVED = "$Format:%ct %H$"
ROOT = Path(__file__).resolve().parent


def version() -> str:
    """Return the version of this tree."""
    if os.environ.get("BACKWAVE_NUMBERED_RELEASE"):
        return RELEASE
    commits = _history() or ([] if ARCHIVED.startswith("$") else [ARCHIVED])
    if not commits:
        return f"{RELEASE}+copy.{_digest()}"
    # A rebase gives several commits the same second, and a wrong clock an earlier one. So each
    # commit counts as at least one second later than the one before it.
    seconds = max(int(commit.split()[0]) + later for later, commit in enumerate(commits))
    stamp = time.strftime("%Y%m%d%H%M%S", time.gmtime(seconds))
    return f"{RELEASE}.post{stamp}+g{commits[0].split()[1][:7]}"


def _history() -> list[str]:
    """Return the time and the hash of each commit, newest first. Empty outside our repository."""
    if not (ROOT / ".git").exists():
        return []
    command = ["git", "log", "--first-parent", "--no-show-signature", "--format=%ct %H"]
    command.append("--encoding=UTF-8")
    try:
        log = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True)  # noqa: S603  # a fixed command
    except (OSError, subprocess.CalledProcessError):
        return []
    return log.stdout.splitlines()


def _digest() -> str:
    """Return a name for the content of the package, which tells copies without a commit apart."""
    digest = hashlib.sha256()
    for path in sorted((ROOT / "backwave_django").rglob("*")):
        if path.is_file() and "__pycache__" not in path.parts:
            digest.update(path.relative_to(ROOT).as_posix().encode() + b"\0" + path.read_bytes())
    return f"h{digest.hexdigest()[:10]}"
