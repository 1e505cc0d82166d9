"""What is behind a PostgreSQL alias: the server itself, or a pooler, and then in which mode.

**Is there a pooler?** The server tells a new client its process ID, with which the client can
cancel statements. A pooler has not chosen a server session at that time, so it makes an ID up.

**In which mode?** A pooler does not tell. So each mode has a test, and both may be inconclusive:

- **Session mode** is stated by the project, with ``DIRECT_DATABASE``. A pump verifies it by opening
  two connections, and checking that each keeps its own server session. That verdict holds for the
  pump's process, and for the processes that it starts for jobs.
- **Shared sessions** are detected with a harmless setting, the *marker*. Sessions are shared if a
  new connection finds another client's marker, or sets the marker and then misses it. Each
  connection is tested anew, because the pooler may have been replaced since the last one.

Projects on other databases import this module too, so it imports psycopg late.
"""

from collections.abc import Callable
from contextlib import closing, suppress
from typing import Any, Final

from msgspec import Struct
lazy import psycopg

from backwave_django.conf import get_config

#: On a busy pooler, a client may get the same session again by chance.
_SESSION_CHECKS: Final = 20

#: The aliases behind a pooler in session mode, as stated by the project and checked by a pump.
verified_session_poolers: Final[set[str]] = set()


class Endpoint(Struct, frozen=True, kw_only=True):
    """All that is known about the other end of a connection."""

    is_pooler: bool
    #: Whether the project states that any pooler there is in session mode.
    is_session_mode_stated: bool
    is_session_mode_verified: bool
    #: Whether the marker has shown that the pooler ties no session state to a client.
    shares_sessions: bool = False


def describe_endpoint(alias: str, *, is_pooler: bool) -> Endpoint:
    """Combine what a connection has found with what the project and its pumps say of its alias."""
    config = get_config()
    return Endpoint(
        is_pooler=is_pooler,
        is_session_mode_stated=alias == config.database == config.direct_database,
        is_session_mode_verified=alias in verified_session_poolers,
    )


def is_direct_sql(raw: Any) -> str:
    """Return an SQL condition that holds if no pooler is between ``raw`` and the server."""
    return f"pg_backend_pid() = {raw.info.backend_pid:d}"


def is_behind_pooler(raw: Any) -> bool:
    """Return whether a pooler, in any mode, is between ``raw`` and the server."""
    return not _query(raw, f"SELECT {is_direct_sql(raw)}")


def examine_for_pump(
    alias: str, raw: Any, *, is_session_mode_stated: bool, connect: Callable[[], Any]
) -> Endpoint:
    """Find out what a pump has reached, and record whether a stated session mode is true."""
    is_pooler = is_behind_pooler(raw)
    is_verified = False
    if is_pooler and is_session_mode_stated:
        # A full pool has no second session, and then the stated mode cannot be checked.
        with suppress(psycopg.OperationalError), closing(connect()) as other:
            is_verified = has_dedicated_session(raw, other=other)
    if is_verified:
        verified_session_poolers.add(alias)
    else:
        verified_session_poolers.discard(alias)
    return Endpoint(
        is_pooler=is_pooler,
        is_session_mode_stated=is_session_mode_stated,
        is_session_mode_verified=is_verified,
    )


def has_dedicated_session(raw: Any, *, other: Any) -> bool:
    """Return whether a pooler seems to keep the session of ``raw`` for it alone.

    A pooler that shares sessions makes one of the two clients move, or gives both the same session.
    """
    own_pid = _query_backend_pid(raw)
    other_pid = _query_backend_pid(other)
    for _ in range(_SESSION_CHECKS):
        with other.transaction():
            if (_query_backend_pid(other), _query_backend_pid(raw)) != (other_pid, own_pid):
                return False
        # While the two clients strictly alternate, a sharing pooler may give each the same session
        # every time, whether it prefers the last released session or the longest idle one. So
        # ``raw`` also runs two statements in a row.
        if {_query_backend_pid(raw), _query_backend_pid(raw)} != {own_pid}:
            return False
    return own_pid != other_pid


def has_marker(raw: Any) -> bool:
    """Return whether the session that runs the next statement of ``raw`` has the marker."""
    return bool(_query(raw, "SELECT current_setting('backwave.marker', true) = 'on'"))


def loses_marker(raw: Any) -> bool:
    """Set the marker, and return whether the next statement of ``raw`` misses it."""
    # Not set_config(), which a pooler that follows its clients' settings may overlook.
    _query(raw, "SET backwave.marker = 'on'")
    return not has_marker(raw)


def _query_backend_pid(raw: Any) -> int:
    return int(_query(raw, "SELECT pg_backend_pid()"))


def _query(raw: Any, statement: str) -> Any:
    """Return the first value of a statement's result, whatever cursor class the project uses."""
    with psycopg.Cursor(raw, row_factory=psycopg.rows.scalar_row) as cursor:
        cursor.execute(statement.encode(), prepare=False)
        return cursor.fetchone() if cursor.description else None
