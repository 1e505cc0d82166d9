"""What ``--reload`` and the processes of jobs tell each other.

A pool's processes keep the modules that their jobs import, so the worker must watch those too. And
Django reloads templates and translations without a restart, which each process must do for itself.
"""

import sys
from collections import Counter
from collections.abc import Mapping
from inspect import getattr_static
from itertools import islice
from pathlib import Path
from typing import Final

from django.utils.autoreload import file_changed

#: In the worker's process, the files of the modules that jobs have imported in a pool.
files_imported_by_pools: Final[set[str]] = set()
#: How often this process has reloaded each file without a restart.
reloaded_files: Final[Counter[str]] = Counter()


def reload_changed_files(counts_of_worker: Mapping[str, int]) -> None:
    """In a job's process, reload the files that the worker has reloaded since the last job."""
    for path, count in counts_of_worker.items():
        if reloaded_files[path] != count:
            reloaded_files[path] = count
            file_changed.send_robust(sender=None, file_path=Path(path))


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
