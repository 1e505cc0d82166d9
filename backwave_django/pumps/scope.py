"""The scope of one attempt: what it gets for itself, closed when it ends.

Python's and Django's context variables (language, time zone, URL configuration) are as a thread
finds them that has done nothing yet. Database connections are opened at first use. Services live
in a container of their own and are closed in reverse order. What hides elsewhere in a thread or a
process (``threading.local``, the environment, the working directory) is shared by all attempts.
"""

from __future__ import annotations

import decimal
import os
from contextvars import copy_context
from typing import TYPE_CHECKING, Protocol, TypeVar

from asgiref.sync import sync_to_async
from django.conf import settings
from django.core.cache import caches, close_caches
from django.core.cache.backends.base import BaseCache

from backwave_django.logs import SafeLogger
from backwave_django.pumps import error_reports
from backwave_django.pumps.event_loop.families import end_strays
from backwave_django.pumps.forks import end_if_forked

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    import svcs

    from backwave_django.pumps.event_loop.errands import Errands

T = TypeVar("T")
logger = SafeLogger("backwave.job")


class Services:
    """The container of one attempt, made when it is first asked for."""

    def __init__(self, new_container: Callable[[], svcs.Container]) -> None:
        self._new_container = new_container
        self._container: svcs.Container | None = None

    def __call__(self) -> svcs.Container:
        """Return the container."""
        if self._container is None:
            self._container = self._new_container()
        return self._container

    def close(self) -> None:
        """Close all that was opened, the last first. A clean-up that raises is logged."""
        if self._container is None:
            return
        try:
            # Without the body's exception: what follows a factory's yield runs in any case.
            self._container.close()
        except BaseException:
            logger.exception("could not close a service")

    async def aclose(self) -> None:
        """``close`` for attempts on the event loop."""
        if self._container is None:
            return
        try:
            await self._container.aclose()
        except BaseException:
            logger.exception("could not close a service")


class Connections(Protocol):
    """The database connections of attempts."""

    def serve(self) -> None:
        """Prepare the calling thread, which will run attempts."""

    def end_attempt(self) -> None:
        """Take back what the attempt on the calling thread has used. Raises nothing."""


class Scopes:
    """Opens a scope per attempt. Used by all workers of a pump.

    ``new_container`` is called in attempts that use services.
    """

    def __init__(
        self, *, new_container: Callable[[], svcs.Container], connections: Connections
    ) -> None:
        self._new_container = new_container
        self._connections = connections
        self._pid = os.getpid()
        # Most cache backends have nothing to close, and looking takes as long as a small body.
        self._closes_caches = True

    def warm(self) -> None:
        """Prepare the calling thread: attempts start from copies of what it has by then.

        Cache clients live in context variables; without this each attempt would build its own.
        """
        self._connections.serve()
        for alias in settings.CACHES:
            try:
                caches[alias]
            except Exception:  # bodies that do not use it shall run all the same
                logger.warning("could not open cache %r", alias, exc_info=True)
        self._closes_caches = _are_caches_open()

    def run(self, call: Callable[[Services], T]) -> T:
        """Return what ``call`` returns inside a scope of its own, which is closed then.

        ``call`` raises nothing.
        """
        with error_reports.apart():
            return copy_context().run(self._inside, call)

    async def arun(self, call: Callable[[Services], Awaitable[T]], errands: Errands) -> T:
        """``run`` for attempts on the event loop, each in a context of its own.

        ``errands`` make their synchronous calls. Tasks that the job function has left behind end
        with it.
        """
        await errands.serve_task()
        services = Services(self._new_container)
        try:
            with error_reports.apart():
                return await call(services)
        finally:
            end_if_forked(self._pid)
            try:
                await services.aclose()
                await end_strays()
                if _are_caches_open():
                    await sync_to_async(_closed)("caches", close_caches)
            finally:
                await errands.end()

    def _inside(self, call: Callable[[Services], T]) -> T:
        # A main thread may have a decimal context already, and all copies would share it.
        decimal.setcontext(decimal.Context())
        services = Services(self._new_container)
        try:
            return call(services)
        finally:
            end_if_forked(self._pid)
            # What fails to close changes nothing about how the body ended.
            services.close()
            self._connections.end_attempt()
            if self._closes_caches:
                _closed("caches", close_caches)


def _closed(what: str, close: Callable[[], object]) -> None:
    try:
        close()
    except BaseException:
        logger.exception("could not close the %s of a job", what)


def _are_caches_open() -> bool:
    """Tell whether a cache client was made here that has anything to close."""
    clients = caches.all(initialized_only=True)
    return any(type(client).close is not BaseCache.close for client in clients)
