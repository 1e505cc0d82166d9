"""Scripts: several statements in one query, on Django's PostgreSQL connection.

A script takes one round trip, but under READ COMMITTED, each of its statements still gets a new
snapshot. Outside a transaction, the server runs the whole query as one.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from itertools import count
from typing import Any, Final, cast

from django.db import Error, connections

from backwave_django.store.sql.executor import Executor
from backwave_django.store.sql.statements import Statement

#: Guards such as django-read-only judge a query by its first word, and let SET and SAVEPOINT pass.
# So each script begins with this comment, which such a guard does not take for a read.
_OPENING: Final = "/* writes */ "
_READ_COMMITTED: Final = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED"
# Savepoints are numbered, so that a rollback never reaches one that an interrupted script has left.
_SAVEPOINT: Final = "SAVEPOINT backwave_%(savepoint)s"
_RELEASE: Final = f"RELEASE {_SAVEPOINT}"
_ROLL_BACK: Final = f"ROLLBACK TO {_SAVEPOINT}; {_RELEASE}"
_savepoint_numbers: Final = count()
#: The aliases and users that have lacked a privilege for a script. They do not try again, because
#: the server logs each refused query, with the job's arguments.
_refused_logins: Final[set[tuple[str, str]]] = set()


def can_run_scripts(executor: Executor) -> bool:
    """Return whether this is Django's connection, and takes several statements in one query.

    psycopg can send such a query only if it binds the parameters itself, as a ``ClientCursor``
    does, and only outside pipeline mode. This connects if necessary, in order to find out.
    """
    if not executor.is_shared_with_caller:
        return False
    wrapper: Any = connections[executor.using]
    wrapper.close_if_health_check_failed()
    wrapper.ensure_connection()
    connection = wrapper.connection
    return (
        hasattr(wrapper.Database, "ClientCursor")  # psycopg2 returns only the last result.
        and isinstance(connection.cursor_factory, type)
        and issubclass(connection.cursor_factory, wrapper.Database.ClientCursor)
        and not connection.closed
        and not connection.info.pipeline_status
        # In another encoding, one character could fail the query before its savepoint is set.
        and connection.info.parameter_status("server_encoding") == "UTF8"
        and (executor.using, connection.info.user) not in _refused_logins
    )


def stop_running_scripts(executor: Executor) -> None:
    """Make ``can_run_scripts`` false for this connection's user, until the process ends."""
    connection: Any = connections[executor.using].connection
    _refused_logins.add((executor.using, connection.info.user))


def run_script[R: tuple[Any, ...]](
    executor: Executor, script: Statement[R], parameters: Mapping[str, Any], *, locks_rows: bool
) -> list[R]:
    """Run all of a script's statements or none, and return the rows of all of them.

    Inside the caller's transaction, the script runs in a savepoint, so that an error leaves the
    transaction usable. A script that ``locks_rows`` may lock a row and yet return nothing. It is
    then rolled back to free that lock, so ending its savepoint takes a second round trip.
    """
    sql = script.render(executor.database).named
    with connections[executor.using].cursor() as cursor, _collect_rows(executor, script) as rows:
        if not executor.in_transaction:
            try:
                cursor.execute(f"{_OPENING}{_READ_COMMITTED};\n{sql}", parameters)
            finally:
                if cursor.connection.closed:
                    executor.drop()  # As after ``atomic()``, the next query reconnects.
            return rows
        savepoint = {"savepoint": next(_savepoint_numbers)}
        texts = (_SAVEPOINT, sql) if locks_rows else (_SAVEPOINT, sql, _RELEASE)
        try:
            cursor.execute(_OPENING + ";\n".join(texts), {**parameters, **savepoint})
        except BaseException:
            _recover_transaction(cursor, savepoint)
            raise
        if locks_rows:
            cursor.execute(_RELEASE if rows else _ROLL_BACK, savepoint)
        return rows


@contextmanager
def _collect_rows[R: tuple[Any, ...]](
    executor: Executor, script: Statement[R]
) -> Iterator[list[R]]:
    """Yield a list that receives the script's rows before any other ``execute_wrapper`` returns.

    Wrappers such as django-pghistory's add statements of their own, and skip to the last result.
    """
    rows: list[R] = []
    columns = list(cast("Any", script.rows)._fields)

    def collect(execute: Callable[..., object], *arguments: Any) -> object:
        result = execute(*arguments)
        cursor = arguments[-1]["cursor"]
        while True:
            # A result with other columns belongs to a statement that is not the script's own.
            if [column.name for column in cursor.description or ()] == columns:
                rows.extend(executor.values.rows(script, cursor))
            if not cursor.nextset():
                return result

    with connections[executor.using].execute_wrapper(collect):
        yield rows


def _recover_transaction(cursor: Any, savepoint: Mapping[str, int]) -> None:
    """Roll a failed script back. If that fails too, mark the transaction as ``atomic()`` would."""
    if cursor.connection.info.transaction_status.name in {"IDLE", "INTRANS"}:
        return  # The error is not the server's, so there may be no savepoint.
    try:
        cursor.execute(_ROLL_BACK, savepoint)
    except Error:
        if cursor.db.in_atomic_block:
            cursor.db.set_rollback(True)
