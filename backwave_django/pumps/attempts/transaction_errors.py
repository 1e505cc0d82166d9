"""Why Backwave could not write in a job's transaction: an outage, or what the job did to it.

The same error can mean either. A transaction is read-only after a failover, and after the job has
executed ``SET TRANSACTION READ ONLY``. A privilege is missing after the database user was replaced,
and after ``SET LOCAL ROLE``. A rollback undoes what the job has set, so a write after it tells the
two apart.
"""

from typing import Final

from django.db.backends.base.base import BaseDatabaseWrapper

from backwave_django.core.signals import Cancelled
from backwave_django.store.sql.executor import Executor
from backwave_django.store.sql.faults import (
    MYSQL_NO_SUCH_TABLE,
    database_errors,
    is_access_error,
    is_read_only_error,
    is_transient,
    mysql_error_number,
    sqlstate,
)
from backwave_django.store.sql.statements import Statement

#: The SQLSTATE of a serialization failure. The job would hit this error again, so it counts as a
#: failure and the retry policy applies.
_SERIALIZATION_FAILURE: Final = "40001"
_WRITE_NOTHING: Final = Statement("DELETE FROM {lease} WHERE 1 = 0")


def is_temporary(error: BaseException) -> bool:
    """Return whether ``error`` is of a kind that the job does not cause, such as a lost session."""
    return is_transient(error) and sqlstate(error) != _SERIALIZATION_FAILURE


def is_write_refused(error: BaseException) -> bool:
    """Return whether ``error`` means that the session may not write to Backwave's tables."""
    return is_read_only_error(error) or is_access_error(error)


def is_caused_by_job(error: BaseException, executor: Executor) -> bool:
    """Return whether the job is to blame for ``error``. Call it after the rollback."""
    if not is_write_refused(error):
        return not is_temporary(error)
    try:
        executor.execute(_WRITE_NOTHING, {})
    except Cancelled:  # It ends the wait for a connection.
        return False
    except database_errors() as later_error:
        return mysql_error_number(later_error) == MYSQL_NO_SUCH_TABLE  # USE outlasts a rollback.
    return True


def is_closed_by_job(connection: BaseDatabaseWrapper) -> bool:
    """Return whether the job closed ``connection``. A broken connection does not count."""
    raw = connection.connection
    # psycopg has ``closed`` and ``broken``, and MySQL's drivers have ``open``.
    closed = getattr(raw, "closed", False) and not getattr(raw, "broken", True)
    # mysqlclient stays "open" if its connection breaks.
    return connection.closed_in_transaction or bool(closed) or not getattr(raw, "open", True)


def name_likely_cause(error: BaseException) -> BaseException:
    """Return ``error``, or a copy that says what in a job's transaction can cause it."""
    if is_read_only_error(error):
        cause = "do not make that transaction read-only"
    elif is_access_error(error):
        cause = (
            "if the job changes its role, search_path or current database there, it must change "
            "them back before the transaction ends"
        )
    elif sqlstate(error) == _SERIALIZATION_FAILURE:
        cause = (
            "above the isolation level READ COMMITTED, that transaction conflicts with any "
            "heartbeat that renews the job's lease meanwhile"
        )
    else:
        return error
    # Put the server's message on one line, without the SQL that PostgreSQL quotes after "LINE".
    problem = " ".join(str(error.__cause__ or error).partition("\nLINE")[0].split())
    explained = type(error)(
        f"Backwave could not write in the job's transaction: {cause} ({problem})"
    )
    explained.__cause__ = error
    return explained
