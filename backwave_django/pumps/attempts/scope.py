"""The scope of one attempt: its own resources, which are closed when it ends.

Python's and Django's context variables (language, time zone, URL configuration) start as
``environment`` says. Database connections are opened at first use. Services live in the attempt's
own container and are closed in reverse order. All attempts share any other state of a thread or
process (``threading.local``, environment variables, the working directory).
"""

import decimal
import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import copy_context
from typing import Final

from asgiref.sync import sync_to_async
from django.conf import settings
from django.core.cache import caches, close_caches
from django.core.cache.backends.base import BaseCache
from django.core.cache.backends.redis import RedisCache
from django.utils.module_loading import import_string
lazy import svcs

from backwave_django.core.driver.events import AttemptCommitted, AttemptSnoozed, AttemptSucceeded
from backwave_django.logs import SafeLogger
from backwave_django.pumps.attempts.environment import InheritedEnvironment
from backwave_django.pumps.event_loop.executor import SyncCallExecutor
from backwave_django.pumps.event_loop.task_groups import cancel_leftover_tasks
from backwave_django.pumps.forks import exit_if_forked
from backwave_django.pumps.sessions.connections import AttemptConnections
from backwave_django.pumps.sessions.own_loops import this_thread, use_helper_threads

#: After any other end, the job function may not have cleaned up its database sessions.
_ORDERLY_ENDS: Final = (AttemptSucceeded, AttemptCommitted, AttemptSnoozed)
logger = SafeLogger("backwave.job")


class AttemptServices:
    """The ``svcs`` container with one attempt's injected services, created at first use."""

    def __init__(self, new_container: Callable[[], svcs.Container]) -> None:
        self._new_container = new_container
        self._container: svcs.Container | None = None

    def __call__(self) -> svcs.Container:
        """Return the attempt's service container, and create it on the first call."""
        if self._container is None:
            self._container = self._new_container()
        return self._container

    def close(self) -> None:
        """Close all services in reverse order. A cleanup that raises is logged."""
        if self._container is None:
            return
        try:
            # The job's exception is not passed, so the code after a factory's yield always runs.
            self._container.close()
        except BaseException:
            logger.exception("could not close a service")

    async def aclose(self) -> None:
        """Close all services of an async attempt in reverse order. Errors are only logged."""
        if self._container is None:
            return
        try:
            await self._container.aclose()
        except BaseException:
            logger.exception("could not close a service")


class AttemptScopes:
    """Gives each attempt its own context variables, services and database connections.

    All workers of a pump share this object. ``new_container`` is called in attempts that use
    services. Without ``connections``, attempts leave the database connections alone, as tests need.
    """

    def __init__(
        self,
        *,
        new_container: Callable[[], svcs.Container],
        connections: AttemptConnections | None,
        environment: InheritedEnvironment | None = None,
    ) -> None:
        self._environment = environment or InheritedEnvironment()
        self._new_container = new_container
        self._connections = connections
        self._pid = os.getpid()
        # Most cache backends have nothing to close, and checking takes as long as a short job.
        self._should_close_caches = True
        self._shared_caches: dict[str, BaseCache] | None = None

    def prepare_worker_thread(self) -> None:
        """Prepare the calling thread's connections and cache clients for the attempts it runs.

        Each attempt starts from a copy of the thread's context variables, which hold the cache
        clients. Without this, each attempt would build its own.
        """
        self._environment.apply_to_current_context()
        if self._connections is not None:
            self._connections.manage_current_thread()
        for alias in settings.CACHES:
            try:
                caches[alias]
            except Exception:  # jobs that do not use this cache must still run
                logger.warning("could not open cache %r", alias, exc_info=True)
        self._should_close_caches = _has_caches_to_close()

    def prepare_async_context(self) -> None:
        """Prepare the context of an async attempt, which starts empty."""
        self._environment.apply_to_current_context()
        if self._shared_caches is None:
            self._shared_caches = _open_thread_safe_caches()
        for alias, client in self._shared_caches.items():
            caches[alias] = client

    def run[T](self, call: Callable[[AttemptServices], T]) -> T:
        """Return the result of ``call``, run with its own context variables and services.

        The services and database connections are closed when ``call`` returns or raises.
        """
        return copy_context().run(self._call_and_clean_up, call)

    async def arun[T](
        self, call: Callable[[AttemptServices], Awaitable[T]], sync_calls: SyncCallExecutor
    ) -> T:
        """Await ``call`` with its own services, close them, and return the result.

        ``sync_calls`` runs the attempt's synchronous calls. Any asyncio tasks that the job function
        leaves behind are cancelled.
        """
        await sync_calls.bind_to_current_task()
        services = AttemptServices(self._new_container)
        try:
            return await call(services)
        finally:
            # A fork that the job function has made must neither clean up nor report.
            exit_if_forked(self._pid)
            try:
                await services.aclose()
                await cancel_leftover_tasks()
                if _has_caches_to_close():
                    await sync_to_async(_close_caches)()
            finally:
                await sync_calls.end()

    def _call_and_clean_up[T](self, call: Callable[[AttemptServices], T]) -> T:
        # The decimal context is mutable, and all copies of the thread's variables would share it.
        decimal.setcontext(decimal.getcontext().copy())
        # If the job runs an event loop, a helper thread makes that loop's ``sync_to_async`` calls.
        use_helper_threads()
        this_thread.has_attempt = True
        services = AttemptServices(self._new_container)
        result = None
        try:
            result = call(services)
            return result
        finally:
            # A fork that the job function has made must neither clean up nor report.
            exit_if_forked(self._pid)
            # A failure to close does not change the outcome.
            services.close()
            if this_thread.helper is not None:
                this_thread.helper.end()
            if self._connections is not None:
                self._connections.end_attempt(has_failed=not isinstance(result, _ORDERLY_ENDS))
            if self._should_close_caches:
                _close_caches()


def _open_thread_safe_caches() -> dict[str, BaseCache]:
    """Return the cache clients that async attempts can share, by alias.

    Each of Django's Redis clients has its own connection pool, so a client per attempt would mean a
    connection per attempt. A pool with ``max_connections`` is left out, because it may raise when
    several threads use it.
    """
    clients = {}
    for alias, options in settings.CACHES.items():
        with suppress(Exception):  # A job that uses this cache gets the same error.
            is_redis = issubclass(import_string(options["BACKEND"]), RedisCache)
            if is_redis and "max_connections" not in options.get("OPTIONS", {}):
                clients[alias] = caches[alias]
    return clients


def _close_caches() -> None:
    try:
        close_caches()
    except BaseException:
        logger.exception("could not close the caches of a job")


def _has_caches_to_close() -> bool:
    """Return whether this context has a cache client that needs closing."""
    clients = caches.all(initialized_only=True)
    return any(type(client).close is not BaseCache.close for client in clients)
