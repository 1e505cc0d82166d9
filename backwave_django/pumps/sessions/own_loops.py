"""Lends a synchronous attempt's connections to the async ORM inside its own ``asyncio.run()``.

The loop occupies the attempt's thread, so ``sync_to_async`` needs another one. By default, asgiref
uses one thread for the whole process, whose connections have neither the attempt's transaction nor
its tenant. Here, the attempt gets a helper thread instead, which is started at the first such call.

A call can outlive its loop, as after ``asyncio.wait_for``, and two threads must never use a
connection at once. A lock around each statement would not do: ``atomic()`` and ``on_commit()`` read
the connection's state before they run any, and would take the call's transaction for the job's. So
a lent connection gets a subclass, in which each use of an attribute first waits for the calls.
"""

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Executor, Future, ThreadPoolExecutor, wait
from functools import cache, partial
from typing import Any, Final

from asgiref.sync import AsyncToSync, SyncToAsync, ThreadSensitiveContext
from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.utils.connection import BaseConnectionHandler

from backwave_django.jobs.enqueue import owners
from backwave_django.pumps.sessions.connections import thread_connections


class _HelperThread:
    """Runs the ``sync_to_async`` calls of one thread's loops in order. Only that thread uses it."""

    def __init__(self) -> None:
        self._executor = ThreadPoolExecutor(1, thread_name_prefix="backwave-sync-to-async")
        self._last_call: Future[Any] | None = None
        #: The connections that are lent, each with its real class.
        self._lent: dict[BaseDatabaseWrapper, type[BaseDatabaseWrapper]] = {}

    def submit[T](self, call: Callable[[], T]) -> Future[T]:
        """Queue a call. If this thread has an attempt's connections, the call gets them."""
        if this_thread.has_attempt:
            wrappers = _get_connections_outside_loop()
            for wrapper in wrappers.values():
                self._lend(wrapper)
            call = partial(_call_with_connections, call, wrappers)
            call = partial(_call_in_owner_scope, owners.this_thread.scope, call)
        future = self._last_call = self._executor.submit(call)
        return future

    def _lend(self, wrapper: BaseDatabaseWrapper) -> None:
        if wrapper not in self._lent:
            real_class: Any = type(wrapper)
            wrapper.inc_thread_sharing()
            self._lent[wrapper] = real_class
            object.__setattr__(wrapper, "__class__", _make_waiting_class(real_class))

    def take_connections_back(self) -> None:
        """Wait until all calls have ended, and make the connections this thread's own again."""
        if self._lent and self._last_call is not None:
            # Even if the last call was cancelled, this returns only when its turn has come.
            wait([self._last_call])
        for wrapper, real_class in self._lent.items():
            object.__setattr__(wrapper, "__class__", real_class)
        while self._lent:
            self._lent.popitem()[0].dec_thread_sharing()

    def end(self) -> None:
        """Take the connections back, and end the thread."""
        self.take_connections_back()
        self._executor.shutdown()
        this_thread.helper = None


class _ThreadState(threading.local):
    #: False on the threads that a job starts itself. Their helpers open connections of their own.
    has_attempt = False
    helper: _HelperThread | None = None


this_thread: Final = _ThreadState()


class _HelperThreadExecutor(Executor):
    """Passes each call to the helper of the thread on which its loop runs."""

    def submit[**P, T](
        self, call: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs
    ) -> Future[T]:
        # A loop of ``async_to_sync`` is not on the job's thread, but asgiref knows the way there.
        if bridge := AsyncToSync.loop_thread_executors.get(asyncio.get_running_loop()):
            return bridge.submit(call, *args, **kwargs)
        if this_thread.helper is None:
            this_thread.helper = _HelperThread()
        return this_thread.helper.submit(partial(call, *args, **kwargs))


def wait_for_outliving_calls() -> None:
    """Wait for the calls that this thread's loops have left behind with its connections."""
    if this_thread.helper is not None:
        this_thread.helper.take_connections_back()


def _get_connections_outside_loop() -> dict[str, BaseDatabaseWrapper]:
    """Return this thread's connections by alias. Django shows a running loop different ones."""
    loop = asyncio.get_running_loop()
    try:
        asyncio._set_running_loop(None)  # noqa: SLF001 - no other way
        # This skips the hook of ``context_tenant``, which would use a connection that is lent.
        look_up = partial(BaseConnectionHandler.__getitem__, connections)
        return {alias: look_up(alias) for alias in connections}
    finally:
        asyncio._set_running_loop(loop)  # noqa: SLF001 - likewise


def _call_with_connections[T](call: Callable[[], T], wrappers: dict[str, BaseDatabaseWrapper]) -> T:
    # Our receivers of ``connection_created`` skip any thread that has this hook, taking its
    # connections for an attempt's. So set a hook that does nothing.
    thread_connections.lend = lambda _wrapper: None
    for alias, wrapper in wrappers.items():
        connections[alias] = wrapper
    this_thread.has_attempt = True
    try:
        return call()
    finally:
        if this_thread.helper is not None:  # The call has run a loop of its own.
            this_thread.helper.end()


def _call_in_owner_scope[T](scope: owners.Scope | None, call: Callable[[], T]) -> T:
    owners.this_thread.scope = scope
    try:
        return call()
    finally:
        owners.this_thread.scope = None


def _close_if_lost(wrapper: BaseDatabaseWrapper) -> None:
    """Close a lent connection only if it has broken outside a transaction.

    This replaces what ``close_old_connections()`` does to it. Channels calls that function around
    each call, which could otherwise harm the job's transaction or cursors.
    """
    is_suspect = wrapper.connection is not None and wrapper.errors_occurred
    if is_suspect and not wrapper.in_atomic_block and not wrapper.is_usable():
        wrapper.close()


@cache
def _make_waiting_class(real_class: Any) -> type:
    """Return a subclass in which the job's thread waits for its helper before any access."""

    def take_back_first(method: Callable[..., Any]) -> Callable[..., Any]:
        def access(wrapper: BaseDatabaseWrapper, *args: object) -> Any:
            wait_for_outliving_calls()
            return method(wrapper, *args)

        return access

    namespace = {
        "__module__": real_class.__module__,
        "__getattribute__": take_back_first(real_class.__getattribute__),
        "__setattr__": take_back_first(real_class.__setattr__),
        "close_if_unusable_or_obsolete": _close_if_lost,
    }
    return type(real_class.__name__, (real_class,), namespace)


def _register_with_asgiref() -> Callable[[], object]:
    context = ThreadSensitiveContext()
    try:
        SyncToAsync.context_to_thread_executor[context] = _HelperThreadExecutor()
        _let_inner_contexts_replace(context)
        return partial(SyncToAsync.thread_sensitive_context.set, context)
    except AttributeError:  # ``private_apis`` reports it. Jobs without a loop must still run.
        return lambda: None


def _let_inner_contexts_replace(ours: ThreadSensitiveContext) -> None:
    """Give a job's own ``ThreadSensitiveContext`` its own thread, and so its own transactions.

    asgiref heeds only the outermost context, which would always be ours.
    """
    current = SyncToAsync.thread_sensitive_context
    enter: Any = ThreadSensitiveContext.__aenter__

    async def enter_and_replace_ours(context: ThreadSensitiveContext) -> ThreadSensitiveContext:
        await enter(context)
        if current.get(None) is ours:
            context.token = current.set(context)
        return context

    ThreadSensitiveContext.__aenter__ = enter_and_replace_ours  # type: ignore[method-assign]  # the patch


#: Sends the ``sync_to_async`` calls of the current context to helper threads.
use_helper_threads: Final = _register_with_asgiref()
