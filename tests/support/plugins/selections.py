"""Lets the second part of a CI step skip the files in which the first part found nothing to run.

Each process of pytest collects tests for itself, and most files have none for a tier on a database.
"""

from pathlib import Path

import pytest

_WANTED_PATHS = pytest.StashKey[set[Path]]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--save-files", type=Path, help="list the files with tests of this tier here")
    parser.addoption("--only-files", type=Path, help="collect only the files of such a list")


def pytest_configure(config: pytest.Config) -> None:
    if listing := config.option.only_files:
        files = [Path(line) for line in listing.read_text(encoding="utf-8").splitlines()]
        config.stash[_WANTED_PATHS] = {path for file in files for path in (file, *file.parents)}


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    if _WANTED_PATHS in config.stash and collection_path not in config.stash[_WANTED_PATHS]:
        return True
    return None


def save_files(config: pytest.Config, items: list[pytest.Item]) -> None:
    """List the files of these tests, if that was asked for. One process does so for all."""
    worker = getattr(config, "workerinput", {}).get("workerid", "gw0")
    if config.option.save_files and worker == "gw0":
        files = sorted({item.path for item in items})
        config.option.save_files.write_text("".join(f"{each}\n" for each in files), "utf-8")
