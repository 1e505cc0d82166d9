"""The base class of sessions for all databases."""

import sys
import time
from collections.abc import Callable, Mapping
from types import SimpleNamespace
from typing import Any, Final, TypeAlias

from django.db.backends.base.base import BaseDatabaseWrapper

#: The driver's connection parameters, as Django builds them.
Parameters: TypeAlias = "Mapping[str, Any]"
#: Django's function that opens a driver's connection.
Connect: TypeAlias = "Callable[[Parameters], Any]"

#: A ``CONN_MAX_AGE`` of 0 is about requests. For attempts this is the maximum instead, so that
#: ``ALTER ROLE ... SET`` and the like reach them at some time.
_DEFAULT_MAX_AGE_SECONDS: Final = 300.0
CANCEL_TIMEOUT_SECONDS: Final = 5


def count_raw_connection_references(holder: Any) -> int:
    """Count the references to ``holder.raw``. Compare counts only within one Python version."""
    return sys.getrefcount(holder.raw)


class ServerSession:
    """A raw database connection. Later attempts can reuse it if a subclass can reset it."""

    #: The reference count of a connection that only its session refers to.
    baseline_refcount = count_raw_connection_references(SimpleNamespace(raw=object()))
    #: Whether a transaction of brief statements can lock out all pumps.
    locks_whole_database = False

    def __init__(self, raw: Any, wrapper: BaseDatabaseWrapper, parameters: Parameters) -> None:
        self.raw = raw
        self.is_reusable = True
        self.parameters = parameters_without_password(parameters)
        max_age = wrapper.settings_dict["CONN_MAX_AGE"]
        self._expires_at = (
            float("inf")
            if max_age is None
            else time.perf_counter() + (max_age or _DEFAULT_MAX_AGE_SECONDS)
        )

    def is_usable_for(self, parameters: Parameters) -> bool:
        """Return whether this connection is below its maximum age, and matches ``parameters``."""
        return (
            time.perf_counter() < self._expires_at
            and parameters_without_password(parameters) == self.parameters
        )

    def lend(self, wrapper: BaseDatabaseWrapper) -> None:
        """Set the attributes on ``wrapper`` that Django would set if it opened this connection."""

    def is_alive(self) -> bool:
        """Return false if the server is known to have closed this connection. Sends no query."""
        return True

    def is_busy(self) -> bool | None:
        """Return whether the server is running a statement, or ``None`` if the driver hides it."""
        return None

    def cancel_statement(self) -> None:
        """Cancel the statement that another thread runs, if the driver can. May block and raise."""

    def reset_for_reuse(self) -> bool:
        """Reset this connection, and return whether it is safe to reuse.

        May raise any database error.
        """
        return False

    def has_other_references(self) -> bool:
        """Return whether any other object still refers to the raw connection.

        A cursor in a global variable, or in the traceback of an error, could otherwise use the
        connection during the next attempt.
        """
        return count_raw_connection_references(self) > self.baseline_refcount


def parameters_without_password(parameters: Parameters) -> dict[str, Any]:
    """Return the parameters without the password, which some projects change each time."""
    return {name: value for name, value in parameters.items() if name != "password"}
