"""The base class of sessions for all databases.

A session may outlive an attempt. Each attempt has a new wrapper, which borrows a session from a
pool. A subclass for each database knows how to check, reset and cancel it. An ``Obstacle`` prevents
its reuse.
"""

import sys
import time
from collections.abc import Callable, Mapping
from types import SimpleNamespace
from typing import Any, Final
from weakref import WeakSet

from django.db.backends.base.base import BaseDatabaseWrapper

from backwave_django.conf import get_config
from backwave_django.pumps.sessions.churn import Obstacle
from backwave_django.store.backends import backend_for_connection

#: The driver's connection parameters, as Django builds them.
type Parameters = Mapping[str, Any]
#: Django's function that opens a driver's connection.
type Connect = Callable[[Parameters], Any]

#: The maximum age if ``CONN_MAX_AGE`` is 0, because that value is meant for requests. Sessions must
#: be replaced at some time, so that ``ALTER ROLE ... SET`` and the like take effect.
_DEFAULT_MAX_AGE_SECONDS: Final = 300.0
#: A connection that was idle for less is reused without a ping, which saves a busy worker a round
#: trip. A fault within this time is no worse than one during the attempt itself.
_PING_AFTER_SECONDS: Final = 0.05
PING_TIMEOUT_SECONDS: Final = 2.0

#: The raw connections of Django's pool that were used outside an attempt, and so need a reset.
used_outside_attempts: Final[WeakSet[Any]] = WeakSet()


def count_raw_connection_references(holder: Any) -> int:
    """Count the references to ``holder.raw``. Compare counts only within one Python version."""
    return sys.getrefcount(holder.raw)


class ServerSession:
    """A raw database connection. Later attempts can reuse it if a subclass allows that."""

    #: The reference count of a connection that only its session refers to.
    baseline_refcount = count_raw_connection_references(SimpleNamespace(raw=object()))
    #: Whether a transaction of brief statements can lock out all pumps.
    locks_whole_database = False
    #: Whether a job's state stays in the session, although closing the connection would remove it.
    keeps_state = False
    #: Whether a cancellation has ended a commit's wait for a synchronous standby.
    has_unreplicated_commit = False

    def __init__(self, raw: Any, wrapper: BaseDatabaseWrapper, parameters: Parameters) -> None:
        self.raw = raw
        #: What is already known to prevent reuse.
        self.obstacle: Obstacle | None = None
        #: When the previous attempt last used it, or ``None`` during its first use.
        self.idle_since: float | None = None
        #: What the engine has stored about this connection on Django's connection object.
        self.engine_attributes: dict[str, Any] = {}
        #: Whether the effects of Django's ``init_connection_state()`` are known to be in place.
        self.is_initialized = False
        self.parameters = identify_parameters(parameters)
        max_age = wrapper.settings_dict["CONN_MAX_AGE"]
        if max_age is None:
            self._expires_at = float("inf")
        else:
            self._expires_at = time.perf_counter() + (max_age or _DEFAULT_MAX_AGE_SECONDS)

    def initialize(self, wrapper: BaseDatabaseWrapper) -> None:
        """Set this connection up as Django does, now that it belongs to ``wrapper``."""
        type(wrapper).init_connection_state(wrapper)

    def has_expired(self) -> bool:
        """Return whether this connection has reached its maximum age."""
        return time.perf_counter() >= self._expires_at

    def is_healthy(self) -> bool:
        """Return false if this idle connection has broken, or its server has become read-only."""
        return True

    def is_due_for_ping(self) -> bool:
        """Return whether this connection has been idle for too long to be trusted."""
        return time.perf_counter() - (self.idle_since or 0.0) > _PING_AFTER_SECONDS

    def is_needed_by_others(self) -> bool:
        """Return whether this connection must close to give a pooler's other clients a turn."""
        return False

    def is_busy(self) -> bool | None:
        """Return whether the server is running a statement, or ``None`` if the driver hides it."""
        return None

    def cancel_statement(self) -> None:
        """Cancel the statement that another thread runs, if the driver can. May block and raise."""

    def abort_transaction(self) -> None:
        """Roll back another thread's transaction, and let it write no more. May block and raise."""

    def is_in_transaction(self, wrapper: Any, *, may_give_up: bool = False) -> bool:  # noqa: ARG002 - for subclasses
        """Return whether a transaction is open, even one that began without Django's knowledge.

        With ``may_give_up``, a server that does not answer in time counts as an open transaction.
        """
        database = backend_for_connection(wrapper)
        try:
            return database is not None and database.is_raw_in_transaction(self.raw)
        except wrapper.Database.Error:  # the job function has closed it
            return False

    def prepare_for_reuse(self) -> Obstacle | None:
        """Reset this connection if that is safe, and return what prevents its reuse.

        ``is_in_transaction`` must just have returned false. May raise any database error.
        """
        return Obstacle.DRIVER

    def has_other_references(self) -> bool:
        """Return whether any other object still refers to the raw connection.

        A cursor in a global variable, or in the traceback of an error, could otherwise use the
        connection during the next attempt.
        """
        return count_raw_connection_references(self) > self.baseline_refcount


def identify_parameters(parameters: Parameters) -> dict[str, Any]:
    """Return the parameters in a form that is equal for interchangeable connections.

    Some projects change the password each time, and django-prometheus redefines its cursor class.
    """
    identity = dict(parameters, password=None, passwd=None)
    if isinstance(factory := identity.get("cursor_factory"), type):
        identity["cursor_factory"] = factory.__qualname__, factory.__bases__
    return identity


def may_be_replica(wrapper: BaseDatabaseWrapper) -> bool:
    """Return whether an alias can be read-only on purpose."""
    return wrapper.alias != get_config().database
