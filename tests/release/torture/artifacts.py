"""The directory in which a run leaves its files. Only failed runs keep theirs."""

import shutil
import tempfile
from pathlib import Path
from typing import Any


def create_run_directory(vendor: str) -> Path:
    """Create a temporary directory for one run."""
    return Path(tempfile.mkdtemp(prefix=f"torture-{vendor}-"))


def save_server_log(database: Any, directory: Path) -> None:
    """Copy the server's log, which would be deleted with the server."""
    (directory / "server.log").write_text(database.log())


def remove_run_directory(directory: Path) -> None:
    """Delete the files of a run that had no violations."""
    shutil.rmtree(directory, ignore_errors=True)
