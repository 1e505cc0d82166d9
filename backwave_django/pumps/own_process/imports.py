"""Tells ``--reload`` of the modules that jobs import in a pool, whose processes keep them."""

import sys
from inspect import getattr_static
from typing import Final

#: In the worker's process, the files of those modules.
files_imported_by_pools: Final[set[str]] = set()


class ImportTracker:
    """Finds the modules that a job's process has imported since it last looked."""

    def __init__(self) -> None:
        self._known = set(sys.modules)

    def list_new_files(self) -> list[str]:
        """Return the files of the new modules. This is quick if there are none."""
        if len(sys.modules) == len(self._known):
            return []
        modules = sys.modules.copy()
        new = [modules[name] for name in modules.keys() - self._known]
        self._known = set(modules)
        # A lazy module would run its code if we simply asked for the attribute.
        files = [getattr_static(module, "__file__", None) for module in new]
        return [file for file in files if isinstance(file, str)]
