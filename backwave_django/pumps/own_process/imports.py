"""Tells ``--reload`` of the modules that jobs import in a pool, whose processes keep them."""

import sys
from inspect import getattr_static
from itertools import islice
from typing import Final

#: In the worker's process, the files of those modules.
files_imported_by_pools: Final[set[str]] = set()


class ImportTracker:
    """Finds the modules that a job's process has imported since it last looked."""

    def __init__(self) -> None:
        self._known_count = len(sys.modules)

    def list_new_files(self) -> list[str]:
        """Return the files of the new modules. This is quick if there are none."""
        new_count = max(len(sys.modules) - self._known_count, 0)
        self._known_count = len(sys.modules)
        # New modules come last. Touching the others would make a fork copy their memory pages.
        try:
            new = list(islice(reversed(sys.modules.values()), new_count))
        except RuntimeError:  # Another thread has just imported a module.
            new = list(sys.modules.values())
        # A lazy module would run its code if we simply asked for the attribute.
        files = [getattr_static(module, "__file__", None) for module in new]
        return [file for file in files if isinstance(file, str)]
