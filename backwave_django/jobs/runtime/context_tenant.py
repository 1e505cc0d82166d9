"""Makes the tenant of a job follow its context into coroutines and threads (django-tenants).

django-tenants keeps the tenant on Django's connection object. Each event loop and each thread has
an object of its own, which starts in the public schema. Files, cache keys and queries would go
there too.

So in a job, a context variable has the latest choice of a tenant, and a connection adopts
that choice whenever code looks up a connection. Choosing a tenant runs no query.

That goes for the lookup of any database, because a project's ``EXTRA_SET_TENANT_METHOD`` may switch
others too, such as a replica. That method may itself look connections up, which adopts nothing.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache
from typing import Any, Final

from django.db import connections
from django.db.utils import ConnectionHandler
from django.utils.connection import BaseConnectionHandler
from msgspec import Struct

#: The attribute in which a connection keeps the ``_Choice`` that it has last adopted.
_ADOPTED: Final = "_backwave_tenant_choice"
#: The attribute with the arguments of ``set_tenant`` that restore a connection's own tenant.
_OWN: Final = "_backwave_own_tenant"


class _Choice(Struct, frozen=True):
    """The arguments of one call of ``set_tenant``, and the connection of the job that made it."""

    tenant: Any
    includes_public: bool
    job_connection: Any


_choice: Final[ContextVar[_Choice | None]] = ContextVar("backwave_tenant_choice", default=None)
_is_switching: Final = ContextVar("backwave_is_switching_tenant", default=False)
_install_lock: Final = threading.Lock()


@contextmanager
def share_tenant_with_context(alias: str) -> Iterator[None]:
    """Give the current tenant of a database to all code that inherits the context of the block."""
    with _install_lock:
        _install_hooks(alias)
    connection: Any = connections[alias]
    choice = _Choice(connection.tenant, connection.include_public_schema, connection)
    setattr(connection, _ADOPTED, choice)
    token = _choice.set(choice)
    try:
        yield
    finally:
        _choice.reset(token)


@cache
def _install_hooks(tenant_alias: str) -> None:
    look_up: Any = BaseConnectionHandler.__getitem__
    connection_class: Any = type(connections[tenant_alias])
    set_tenant = connection_class.set_tenant

    def set_and_share_tenant(self: Any, *args: Any, **kwargs: Any) -> None:
        # A new connection chooses the public schema for itself, which is not the job's choice.
        is_new = getattr(self, "tenant", None) is None
        with _switching():
            set_tenant(self, *args, **kwargs)
        previous = _choice.get()
        if previous is None or is_new or _is_switching.get() or self.alias != tenant_alias:
            return
        if self is look_up(connections, tenant_alias):
            choice = _Choice(self.tenant, self.include_public_schema, previous.job_connection)
            setattr(self, _ADOPTED, choice)
            _choice.set(choice)

    def look_up_with_tenant(self: ConnectionHandler, alias: str) -> Any:
        connection = look_up(self, alias)
        if self is connections and not _is_switching.get():
            _adopt_choice(connection if alias == tenant_alias else look_up(self, tenant_alias))
        return connection

    connection_class.set_tenant = set_and_share_tenant
    ConnectionHandler.__getitem__ = look_up_with_tenant  # type: ignore[method-assign, assignment]  # the hook


@contextmanager
def _switching() -> Iterator[None]:
    token = _is_switching.set(True)
    try:
        yield
    finally:
        _is_switching.reset(token)


def _adopt_choice(connection: Any) -> None:
    """Give a connection the tenant of the current context, or its own if there is none."""
    choice, adopted = _choice.get(), getattr(connection, _ADOPTED, None)
    if choice is not None and choice is not adopted:
        if adopted is None:
            setattr(connection, _OWN, (connection.tenant, connection.include_public_schema))
        with _switching():
            connection.set_tenant(choice.tenant, choice.includes_public)
        setattr(connection, _ADOPTED, choice)
    elif choice is None and adopted is not None and adopted.job_connection is not connection:
        # A thread that has worked for a tenant's job is now working for other code.
        setattr(connection, _ADOPTED, None)
        if (own := vars(connection).pop(_OWN, None)) is None:
            connection.set_schema_to_public()
        else:
            connection.set_tenant(*own)
