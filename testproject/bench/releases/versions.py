"""Each version runs in a folder of its own, which has its package and today's benchmark."""

import shutil
import subprocess
from pathlib import Path

from django.core.management.base import CommandError

from testproject.bench.releases.rounds import WORKING_TREE

ROOT = Path(__file__).resolve().parents[3]


def export(version: str, folder: Path) -> None:
    """Fill a new folder. The working tree is copied too, so that it may change meanwhile."""
    ignore = shutil.ignore_patterns("__pycache__", "var")
    shutil.copytree(ROOT / "testproject", folder / "testproject", ignore=ignore)
    if version == WORKING_TREE:
        shutil.copytree(ROOT / "backwave_django", folder / "backwave_django", ignore=ignore)
        return
    archive = folder / "package.zip"
    command = ["git", "archive", "-o", str(archive), "--end-of-options", version, "backwave_django"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    if done.returncode:
        raise CommandError(f"Git could not export {version!r}: {done.stderr.strip()}")
    shutil.unpack_archive(archive, folder)
