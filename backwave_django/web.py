"""Pumps in the process that serves the site, for sites too small for a process of their own.

To use them, wrap the application in ``wsgi.py`` or ``asgi.py`` in ``with_pumps``.
"""

from __future__ import annotations

import atexit
import os
import threading
from inspect import iscoroutinefunction
from typing import TYPE_CHECKING, Any, Final, TypeVar

from asgiref.sync import sync_to_async
from django.db import connections

from backwave_django.conf import get_config
from backwave_django.logs import SafeLogger

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, MutableMapping

    from backwave_django.pumps.nodes import Node

    Message = MutableMapping[str, Any]

logger = SafeLogger("backwave.pump")
A = TypeVar("A", bound="Callable[..., Any]")

_JOIN_SECONDS: Final = 5.0


def with_pumps(application: A, *, groups: tuple[str, ...] = ("default",)) -> A:
    """Return a WSGI or ASGI application that also runs the pumps of ``groups``.

    The pumps start with the first request that a process serves, so they start after the server
    has forked, and once in each process. A server that speaks ASGI's lifespan protocol starts them
    before the first request. When the process ends, running jobs may finish within
    ``SHUTDOWN_TIMEOUT``.

    Raises ``ConfigurationError`` if a group does not exist.
    """
    pumps = _Pumps(groups)
    if iscoroutinefunction(application) or iscoroutinefunction(type(application).__call__):
        return _asgi(application, pumps)  # type: ignore[return-value]  # called in the same way

    def serve(environ: Any, start_response: Any) -> Any:
        pumps.start()
        return application(environ, start_response)

    return serve  # type: ignore[return-value]  # as above


def _asgi(application: Callable[..., Awaitable[None]], pumps: _Pumps) -> Callable[..., Any]:
    async def serve(scope: Message, receive: Any, send: Any) -> None:
        if scope["type"] != "lifespan":
            pumps.start()
            await application(scope, receive, send)
            return
        # Django's own application does not speak this protocol.
        await receive()
        pumps.start()
        await send({"type": "lifespan.startup.complete"})
        await receive()
        await sync_to_async(pumps.stop, thread_sensitive=False)()
        await send({"type": "lifespan.shutdown.complete"})

    return serve


class _Pumps:
    """The pumps of one process. A copy of it that a fork makes starts pumps of its own."""

    def __init__(self, groups: tuple[str, ...]) -> None:
        # wsgi.py imports this module before it sets Django up, which models need.
        from backwave_django.pumps.plans import drain_seconds, plan_node  # noqa: PLC0415

        self._config = get_config()
        self._plan = plan_node(self._config, groups=groups)
        self._patience_seconds = drain_seconds(self._plan) + _JOIN_SECONDS
        self._lock = threading.Lock()
        self._process: int | None = None
        self._node: Node | None = None
        self._thread: threading.Thread | None = None

    def start(self) -> None:
        """Start the pumps, unless this process has done so."""
        with self._lock:
            if self._process == os.getpid():
                return
            self._process = os.getpid()
            self._thread = threading.Thread(target=self._run, name="backwave-web", daemon=True)
            self._thread.start()
            atexit.register(self.stop)

    def stop(self) -> None:
        """Let running jobs finish within their ``SHUTDOWN_TIMEOUT``; return when all is over."""
        if self._process != os.getpid() or self._node is None or self._thread is None:
            return
        self._node.drain()
        self._thread.join(self._patience_seconds)

    def _run(self) -> None:
        from backwave_django.pumps.nodes import Node  # noqa: PLC0415 - as above
        from backwave_django.pumps.sole_pump import refuse_other_pumps  # noqa: PLC0415 - as above

        names = ", ".join(group.name for group in self._plan.groups)
        logger.info("running pumps of %s in this web process, pid %d", names, os.getpid())
        try:
            refuse_other_pumps(self._plan, processes=1, using=self._config.database)
            self._node = Node(self._plan, config=self._config)
            code = self._node.run()
        except Exception:
            # Requests are still served; jobs wait for another process.
            logger.exception("the pumps of this web process could not start")
        else:
            if code:
                logger.error("the pumps of this web process have ended with code %d", code)
        finally:
            connections.close_all()
