"""Decides whether a PostgreSQL connection passes from one attempt to the next, and how.

Without a pooler, it is simple to reset a session. A session pooler reserves a server session for
each connection, while a transaction pooler *shares* its sessions among clients, whom a reset would
hit too. ``Endpoint`` says what is known about that.

``tests/pumps/sessions/test_reuse.py`` has the decisions as a table.
"""

from msgspec import Struct

from backwave_django.pumps.sessions.churn import Obstacle
from backwave_django.store.backends.postgresql.endpoints import Endpoint


class Reuse(Struct, frozen=True, kw_only=True):
    """How a connection is reused, unless there is an ``obstacle``."""

    obstacle: Obstacle | None = None
    #: Whether the session is reset. That must never happen to one that other clients share.
    resets: bool = False
    #: Whether a connection that has been idle must answer a query before it is lent.
    pings: bool = True
    #: Whether reuse is ruled out if a job changes a setting that the server reports to its clients,
    #: such as ``search_path``. A pooler may keep those for each client.
    needs_same_settings: bool = False
    #: Whether a pooler may reserve a server session for the connection, even while it is idle.
    occupies_session: bool = False


def choose_reuse(
    endpoint: Endpoint, *, is_persistent: bool, may_reset: bool, prepares: bool
) -> Reuse:
    """Return how to reuse a connection to ``endpoint``.

    ``is_persistent`` means that ``CONNECTIONS`` is ``"persistent"``, which needs no reset.
    ``may_reset`` is false if the engine may have set up something that a reset would undo.
    ``prepares`` means that the driver prepares the statements that it sends often.
    """
    is_verified = endpoint.is_session_mode_verified
    is_shared = endpoint.shares_sessions
    # Whether the pooler may reserve a server session for this connection alone.
    may_own_session = is_verified or not is_shared
    if not endpoint.is_pooler:
        return Reuse(resets=may_reset, pings=is_persistent)
    if is_persistent:
        expects_reset = endpoint.is_session_mode_stated and may_reset and not is_shared
        if expects_reset and not is_verified:  # The reset might reach other clients.
            return Reuse(obstacle=Obstacle.UNVERIFIED_POOLER)
        return Reuse(resets=expects_reset, occupies_session=may_own_session)
    # The driver prepares a statement once a connection has sent it often enough, which reuse makes
    # likely. The pooler may then lose that statement.
    if prepares:
        return Reuse(obstacle=Obstacle.PREPARED)
    # If sessions are shared, closing the connection would clean nothing.
    return Reuse(obstacle=Obstacle.POOLER) if may_own_session else Reuse(needs_same_settings=True)
