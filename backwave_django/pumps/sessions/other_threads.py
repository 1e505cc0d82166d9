"""In a job's own process, lets a kill also cancel the SQL of threads that the job has started.

Each connection of such a thread gets a ``StatementGuard``, through which another thread can cancel
its statement. Otherwise it stays an ordinary Django connection, which no attempt borrows. This
cannot work in a process that jobs share, where nobody can tell which job has started a thread.
"""

from functools import partial
from typing import Any, Final
from weakref import WeakKeyDictionary

from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.signals import connection_created

from backwave_django.pumps.sessions.cancelling import StatementGuard
from backwave_django.pumps.sessions.churn import Obstacle
from backwave_django.pumps.sessions.connections import thread_connections
from backwave_django.pumps.sessions.mysql import MySQLSession
lazy from backwave_django.pumps.sessions.postgresql import PostgresSession, ReusePolicy
lazy from backwave_django.pumps.sessions.server_settings import ServerSettings

_guards: Final[WeakKeyDictionary[BaseDatabaseWrapper, StatementGuard]] = WeakKeyDictionary()


def guard_connections_of_other_threads() -> None:
    """Guard each connection that is opened from now on, unless it belongs to an attempt."""
    connection_created.connect(_guard_connection)


def list_guards_of_other_threads() -> list[StatementGuard]:
    """Return the guards of those connections that are open."""
    wrappers = [reference() for reference in _guards.keyrefs()]  # Threads may add more meanwhile.
    return [_guards[wrapper] for wrapper in wrappers if wrapper and wrapper.connection is not None]


def _guard_connection(*, connection: Any, **_: object) -> None:
    if thread_connections.lend is not None or connection.vendor not in {"mysql", "postgresql"}:
        return
    if (guard := _guards.get(connection)) is None:
        guard = _guards[connection] = StatementGuard(connection.alias)
        # An ``execute_wrapper()`` block may be open, and would remove the last item at its end.
        connection.execute_wrappers.insert(0, guard.run)
        connection.commit = partial(guard.run, connection.commit, is_commit=True)
    if connection.vendor == "mysql":
        guard.session = MySQLSession(connection.connection, connection, {})
    elif connection.Database.__name__ == "psycopg":
        # A process that is stuck in C code cannot cancel anything, but the server notices its end.
        ServerSettings(connection.alias).apply(connection.connection)
        policy = ReusePolicy(obstacle=Obstacle.NEW_SESSION)
        guard.session = PostgresSession(connection.connection, connection, {}, policy)
