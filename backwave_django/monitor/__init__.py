"""Read-only queries for operators: counts, timelines, and why a job is not running.

Counts stop at ``COUNT_LIMIT`` and lists are paged, but a search or a filter without an index reads
every job that it tests. Ages of heartbeats and leases are measured by the database's clock,
``database_clock``, because the nodes' clocks differ.

Most processes need none of this, so the queries are imported at the first ``monitor.NAME``.
"""

from functools import cache
from importlib import import_module
from importlib.util import find_spec
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from backwave_django.monitor.exports import *  # noqa: F403 - It imports only what it exports.
else:

    @cache
    def __getattr__(name: str) -> object:
        # ``from monitor import remedies`` asks here first, perhaps while the queries are loading.
        if find_spec(f"{__name__}.{name}") is not None:
            return import_module(f"{__name__}.{name}")
        return getattr(import_module(f"{__name__}.exports"), name)
