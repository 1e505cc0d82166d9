"""Closes the connections of threads that job functions start, which Django never does."""

import os
import threading
import weakref
from contextlib import suppress
from typing import Final

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.signals import connection_created

from backwave_django.pumps.sessions.connections import thread_connections
from backwave_django.pumps.sessions.session import used_outside_attempts
from backwave_django.store.pooled import has_pool


class _ThreadConnectionSet(set["BaseDatabaseWrapper"]):
    """The connections of one thread. Python frees this set when the thread ends."""


_local: Final = threading.local()


def close_connections_on_thread_exit() -> None:
    """Close each connection that is opened from now on when its thread ends.

    Without this, it keeps its slot in Django's pool forever.
    """
    connection_created.connect(_track_connection)


def _track_connection(*, connection: BaseDatabaseWrapper, **_: object) -> None:
    # Only a thread that runs attempts has this hook, and attempts release their own connections.
    if thread_connections.lend is not None:
        return
    if connection.vendor == "postgresql" and has_pool(connection.alias):
        # This code may change the session, so it has to be reset before an attempt gets it.
        used_outside_attempts.add(connection.connection)
    if threading.current_thread() is threading.main_thread():
        return
    if connection not in connections.all(initialized_only=True):
        return  # The code that made it by hand closes it.
    opened = vars(_local).setdefault("opened", _ThreadConnectionSet())
    if connection not in opened:
        opened.add(connection)
        # Close the connection when the thread's set is freed, but not when the interpreter exits.
        weakref.finalize(opened, _close_unless_shared, connection, os.getpid()).atexit = False


def _close_unless_shared(connection: BaseDatabaseWrapper, pid: int) -> None:
    # A fork frees the values of all other threads, whose sessions its parent still uses.
    if os.getpid() == pid and not connection.allow_thread_sharing:
        with suppress(Exception):
            connection.close()
