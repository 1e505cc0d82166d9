"""Threads that compete on one database, each with a store of its own."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import timedelta

from django.db import connections

from backwave_django.core.errors import StoreUnavailable
from backwave_django.core.store_settings import StoreSettings
from backwave_django.store.opening import PumpStore, open_pump_store
from backwave_django.store.sql.faults import is_deadlock

APPLICATION_NAME = "rivalry"
#: A pump's statement may take a sixth of this, which is far more than any needs here.
LEASE = timedelta(minutes=10)


@contextmanager
def open_own_store(
    settings: StoreSettings | None = None, *, lease: timedelta = LEASE
) -> Iterator[PumpStore]:
    """A store on a connection of its own."""
    store = open_pump_store(
        "default",
        settings or StoreSettings(),
        application_name=APPLICATION_NAME,
        lease_duration=lease,
    )
    try:
        yield store
    finally:
        store.close()


def run_concurrently(*functions: Callable[[], object]) -> list[Exception]:
    """Run the functions at the same time, each on its own thread. Return their exceptions."""
    start = threading.Barrier(len(functions), timeout=30)

    def run(function: Callable[[], object]) -> Exception | None:
        try:
            start.wait()
            function()
        except Exception as error:
            return error
        finally:
            connections.close_all()
        return None

    with ThreadPoolExecutor(len(functions)) as pool:
        return [error for error in pool.map(run, functions) if error is not None]


def retry_while_busy[T](function: Callable[[], T]) -> T:
    """Call the function again while the database is busy. A deadlock is raised, not retried."""
    while True:
        try:
            return function()
        except StoreUnavailable as error:
            if is_deadlock(error):
                raise
