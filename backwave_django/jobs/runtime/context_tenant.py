"""Makes the tenant of a job follow its context into coroutines and threads (django-tenants).

django-tenants keeps the tenant on Django's connection object. Each event loop and each thread has
an object of its own, which starts in the public schema. Files, cache keys and queries would go
there too.

So inside a job, each call of ``connection.set_tenant`` is recorded in a context variable as a
*choice*. Whenever code looks up ``connections[alias]``, the connection *adopts* the choice of the
current context, which means that it switches to that tenant. This runs no query. ``_install_hooks``
patches both places, and ``share_tenant_with_context`` is the entry point.

The lookup of any database has that effect, because a project's ``EXTRA_SET_TENANT_METHOD`` may
switch other databases too, such as a replica. The lookups inside that method adopt nothing.

A copy of a job's context can outlive the job, as in an ``asyncio.Runner`` that a module keeps:

- On the thread or the connection of another job, the choice in that copy never applies.
- Any other thread cannot tell which job it works for, so there the choice applies until its job
  has ended.
- After that, queries in the copy raise, because they would otherwise go to the public schema. Code
  can avoid that with a *late switch*, by entering a tenant itself.
"""

import threading
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from copy import copy
from functools import cache
from typing import Any, Final

from asgiref.sync import AsyncToSync
from django.db import connections
from django.db.utils import ConnectionHandler
from django.utils.connection import BaseConnectionHandler
from msgspec import Struct
lazy from django_tenants.utils import get_public_schema_name

from backwave_django.core.errors import UsageError
from backwave_django.logs import SafeLogger

logger = SafeLogger("backwave.job")

#: The attribute in which a connection keeps the ``_Choice`` that it has last adopted.
_ADOPTED: Final = "_backwave_tenant_choice"
#: The attribute with the arguments of ``set_tenant`` that restore a connection's own tenant.
_OWN: Final = "_backwave_own_tenant"
#: The attribute with the running ``_Job`` that a connection belongs to.
_OWNER: Final = "_backwave_owner"


class _Choice(Struct, frozen=True):
    """The arguments of one call of ``set_tenant``, and the job that made it."""

    tenant: Any
    includes_public: bool
    job: _Job
    #: The connection on which the call was made, and the tenant that it had adopted before it began
    #: to make choices of its own. If ``tenant`` is that one again, a ``tenant_context()`` block has
    #: only switched back, which does not count as entering a tenant.
    connection: Any = None
    inherited_tenant: Any = None

    def applies_to(self, connection: Any) -> bool:
        """Return whether the choice is still in force for a connection."""
        if not self.job.has_ended:
            return True
        # A thread that outlives the job stays in a tenant that it has entered itself.
        return connection is self.connection and self.tenant is not self.inherited_tenant


class _LateSwitch(Struct, frozen=True):
    """A connection that has switched after its context's job had ended, and its tenant before."""

    connection: Any
    previous_tenant: Any


class _Job:
    """What the choices of one attempt share. Other threads write only ``has_logged_late_query``.

    A context variable alone is not enough for synchronous code. If that switches tenants inside
    ``copy_context().run()``, the variable reverts afterwards, but the code expects its connection
    to stay switched. So such choices are also kept here, in ``latest``.
    """

    def __init__(self, connection: Any) -> None:
        self.connection = connection
        self.has_ended = False
        self.has_logged_late_query = False
        #: The last choice of the job's synchronous code.
        self.latest = _Choice(connection.tenant, connection.include_public_schema, self)
        #: The choice in the context in which the job began. It is older than ``latest`` if the
        #: job's synchronous code has switched tenants inside a copy of that context.
        self.in_own_context = self.latest
        #: A token of the job's own context; see ``is_in_own_context``.
        self._probe = _context_probe.set(None)
        #: While a different call is the innermost, the job's thread is working for a coroutine.
        self._outer_async_to_sync_call = _get_async_to_sync_call()

    def is_in_own_context(self) -> bool:
        """Return whether the current context is the one in which the job began, and no copy."""
        try:
            _context_probe.reset(self._probe)
        except ValueError:  # A token is valid only in the context that has made it.
            return False
        self._probe = _context_probe.set(None)
        return True

    def is_in_synchronous_code(self, connection: Any) -> bool:
        """Return whether the job's thread is using ``connection``, and not for a coroutine."""
        is_own = connection is self.connection and _this_thread.job is self
        return is_own and _get_async_to_sync_call() is self._outer_async_to_sync_call

    def keep(self, choice: _Choice) -> None:
        """Record a choice of the job's synchronous code, so that it outlasts a copied context."""
        self.latest = choice
        if self.is_in_own_context():
            self.in_own_context = choice

    def update_own_context(self) -> None:
        """Bring the job's own context up to date, if that is the current one."""
        choice = _choice.get()
        if choice is None or choice is self.latest or not self.is_in_own_context():
            return
        # This context differs from ``latest`` for one of two reasons. If its choice is unchanged,
        # code has switched in a copy, and ``latest`` wins. Otherwise ``async_to_sync`` has brought
        # back a coroutine's choice, which wins.
        if choice is self.in_own_context:
            choice = self.latest
        # ``_find_choice`` replaces ``in_own_context`` by ``latest``, and compares by identity. Use
        # a new object, so that the context in which the choice was made is not affected by that.
        self.latest = self.in_own_context = copy(choice)
        _choice.set(self.latest)


class _ThreadState(threading.local):
    #: The synchronous job that the thread is running.
    job: _Job | None = None


_this_thread: Final = _ThreadState()
_choice: Final[ContextVar[_Choice | None]] = ContextVar("backwave_tenant_choice", default=None)
_late_switch: Final[ContextVar[_LateSwitch | None]] = ContextVar(
    "backwave_late_switch", default=None
)
_context_probe: Final[ContextVar[None]] = ContextVar("backwave_context_probe")
_is_switching: Final = ContextVar("backwave_is_switching_tenant", default=False)
_install_lock: Final = threading.Lock()


@contextmanager
def share_tenant_with_context(alias: str, *, shares_threads: bool) -> Iterator[None]:
    """Give the current tenant of a database to all code that inherits the context of the block.

    Pass ``shares_threads`` for an async job, which does not have its thread to itself.
    """
    with _install_lock:
        _install_hooks(alias)
    connection: Any = connections[alias]
    job = _Job(connection)
    outer_owner, outer_job = getattr(connection, _OWNER, None), _this_thread.job
    setattr(connection, _OWNER, job)
    setattr(connection, _ADOPTED, job.latest)
    if not shares_threads:
        _this_thread.job = job
    token = _choice.set(job.latest)
    try:
        yield
    finally:
        _choice.reset(token)
        if not shares_threads:
            _this_thread.job = outer_job
        try:
            # This waits for any call that has outlived its loop, and still needs the tenant.
            setattr(connection, _OWNER, outer_owner)
        finally:
            job.has_ended = True


@cache
def _install_hooks(tenant_alias: str) -> None:
    """Patch ``set_tenant`` to record choices, and ``connections[...]`` to adopt them, once.

    In a context whose job has ended, the lookup also adds ``guard_query`` to the connection.
    """
    look_up: Any = BaseConnectionHandler.__getitem__
    connection_class: Any = type(connections[tenant_alias])
    set_tenant = connection_class.set_tenant

    def set_and_share_tenant(self: Any, *args: Any, **kwargs: Any) -> None:
        # A new connection chooses the public schema for itself, which is not the job's choice.
        previous_tenant = getattr(self, "tenant", None)
        is_new = previous_tenant is None
        with _switching():
            set_tenant(self, *args, **kwargs)
        if is_new or _is_switching.get() or self.alias != tenant_alias:
            return
        previous = _find_choice(self)
        if previous is not None and self is look_up(connections, tenant_alias):
            _share_choice(self, previous)
        elif _find_ended_choice(self) is not None and _find_late_switch(self) is None:
            _late_switch.set(_LateSwitch(self, previous_tenant))

    def look_up_with_tenant(self: ConnectionHandler, alias: str) -> Any:
        connection = look_up(self, alias)
        if self is connections and not _is_switching.get():
            tenant_connection = connection if alias == tenant_alias else look_up(self, tenant_alias)
            _adopt_choice(tenant_connection)
            ended_choice = _find_ended_choice(tenant_connection)
            needs_guard = ended_choice and hasattr(connection, "set_tenant")
            if needs_guard and guard_query not in connection.execute_wrappers:
                # An open ``execute_wrapper()`` block will remove the last wrapper.
                connection.execute_wrappers.insert(0, guard_query)
        return connection

    def guard_query(execute: Callable[..., object], *arguments: object) -> object:
        _raise_if_tenant_has_ended(look_up(connections, tenant_alias))
        return execute(*arguments)

    connection_class.set_tenant = set_and_share_tenant
    ConnectionHandler.__getitem__ = look_up_with_tenant  # type: ignore[method-assign, assignment]  # the hook


@contextmanager
def _switching() -> Iterator[None]:
    """Turn both hooks off in the block, so that a switch does not trigger further ones."""
    token = _is_switching.set(True)
    try:
        yield
    finally:
        _is_switching.reset(token)


def _get_async_to_sync_call() -> object:
    """Return an object that stands for the innermost ``async_to_sync`` call, or ``None``."""
    return getattr(AsyncToSync.executors, "current", None)


def _find_choice(connection: Any) -> _Choice | None:
    """Return the choice that applies to a connection in the current context and thread.

    If neither the connection nor the thread belongs to a job, only the context can say. Otherwise
    that job's latest choice replaces one that is missing, is another job's, or may be outdated.
    """
    choice = _choice.get()
    job: _Job | None = getattr(connection, _OWNER, None) or _this_thread.job
    if job is None:
        return choice if choice is not None and choice.applies_to(connection) else None
    if choice is None or choice.job is not job or choice is job.in_own_context:
        return job.latest
    return choice


def _find_ended_choice(connection: Any) -> _Choice | None:
    """Return the current context's choice if it has ended, and no other applies instead."""
    choice = _choice.get()
    if choice is None or not choice.job.has_ended or _find_choice(connection) is not None:
        return None
    return choice


def _find_late_switch(connection: Any) -> _LateSwitch | None:
    switch = _late_switch.get()
    return switch if switch is not None and switch.connection is connection else None


def _raise_if_tenant_has_ended(connection: Any) -> None:
    """Raise ``UsageError`` if code that has outlived its job still relies on the job's tenant."""
    choice = _find_ended_choice(connection)
    if choice is None or choice.tenant.schema_name == get_public_schema_name():
        return
    switch = _find_late_switch(connection)
    if switch is not None and connection.tenant is not switch.previous_tenant:
        return  # The code has entered a tenant itself, and has not switched back yet.
    message = (
        f"a query has outlived its job, and the job's tenant {choice.tenant.schema_name!r}: wait "
        "for the call before the job ends, or enter the tenant in the call with tenant_context()"
    )
    # Nobody may be left to read the exception. A handler's own queries must not log it again.
    if not choice.job.has_logged_late_query:
        choice.job.has_logged_late_query = True
        logger.error("%s", message, stack="".join(traceback.format_stack()))
    raise UsageError(message)


def _share_choice(connection: Any, previous: _Choice) -> None:
    """Pass on the tenant to which a connection has just switched."""
    job = previous.job
    inherited = previous.inherited_tenant if previous.connection is connection else previous.tenant
    choice = _Choice(
        connection.tenant, connection.include_public_schema, job, connection, inherited
    )
    setattr(connection, _ADOPTED, choice)
    _choice.set(choice)
    if job.is_in_synchronous_code(connection):
        job.keep(choice)


def _adopt_choice(connection: Any) -> None:
    """Give a connection the tenant of the current context, or its own if there is none."""
    if _this_thread.job is not None:
        _this_thread.job.update_own_context()
    choice, adopted = _find_choice(connection), getattr(connection, _ADOPTED, None)
    if choice is not None and choice is not adopted:
        if adopted is None:
            setattr(connection, _OWN, (connection.tenant, connection.include_public_schema))
        with _switching():
            connection.set_tenant(choice.tenant, choice.includes_public)
        setattr(connection, _ADOPTED, choice)
    elif choice is None and adopted is not None and adopted.job.connection is not connection:
        # A thread that has worked for a tenant's job is now working for other code.
        setattr(connection, _ADOPTED, None)
        with _switching():
            if (own := vars(connection).pop(_OWN, None)) is None:
                connection.set_schema_to_public()
            else:
                connection.set_tenant(*own)
