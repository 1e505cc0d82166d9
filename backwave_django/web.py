"""Pumps in the process that serves the site, for sites too small for a process of their own.

To use them, wrap the application in ``wsgi.py`` or ``asgi.py`` in ``with_pumps``.

Under gunicorn, uvicorn and Daphne, the pumps stop claiming at the server's stop signal, and keep
their leases until the last request is over. So if such a request waits for a new job, another
process must run it. Under other servers, the pumps stop only after the last request.
"""

import atexit
import concurrent.futures.process
import concurrent.futures.thread  # noqa: F401 - See _stop_at_exit().
import os
import threading
from collections.abc import Awaitable, Callable, MutableMapping
from contextvars import copy_context
from inspect import iscoroutinefunction
from typing import Any, Final

from asgiref.sync import sync_to_async
from django.db import Error as DatabaseError
from django.db import connections

from backwave_django import telemetry
from backwave_django.conf import get_config
from backwave_django.core.errors import ConfigurationError, StoreError
from backwave_django.core.groups import PumpStopConditions
from backwave_django.jobs.declare.registry import registry
from backwave_django.logs import SafeLogger
from backwave_django.pumps.connection_counts import connections_needed, pool_capacity
from backwave_django.pumps.platforms import find_greenlet_patcher
from backwave_django.pumps.web_servers import (
    find_gunicorn_worker,
    watch_asgi_server,
    watch_wsgi_server,
)
lazy from backwave_django.monitor.migrations import find_unapplied
lazy from backwave_django.pumps.node.node import Node
lazy from backwave_django.pumps.node.server_checks import warn_of_server_settings
lazy from backwave_django.pumps.node.sqlite_guard import raise_if_pumps_share_sqlite
lazy from backwave_django.pumps.own_process.client import create_own_process_runner
lazy from backwave_django.pumps.plans import max_shutdown_seconds, plan_node
lazy from backwave_django.store import default_store

type Message = MutableMapping[str, Any]

logger = SafeLogger("backwave.pump")

_THREAD_JOIN_MARGIN_SECONDS: Final = 5.0
_SERVER_CHECK_SECONDS: Final = 0.1
#: How long to wait before trying again if the database or its tables are unavailable.
_DATABASE_RETRY_SECONDS: Final = 2.0
#: How long to wait before restarting pumps that have halted.
_RESTART_DELAY_SECONDS: Final = 60.0


def with_pumps[A: "Callable[..., Any]"](
    application: A, *, groups: tuple[str, ...] = ("default",)
) -> A:
    """Return a WSGI or ASGI application that also runs the pumps of ``groups``.

    The pumps start with the first request that a process serves, so they start after the server
    has forked, and once in each process. A server that speaks ASGI's lifespan protocol starts them
    before the first request. They stop claiming jobs when the server is asked to stop. Running jobs
    may finish within ``SHUTDOWN_TIMEOUT``, and keep their leases until the server has finished
    its last request.

    Raises ``ConfigurationError`` if a group does not exist.

    >>> from django.core.handlers.wsgi import WSGIHandler
    >>> from backwave_django.web import with_pumps
    >>> application = with_pumps(WSGIHandler())
    """
    is_asgi = iscoroutinefunction(application) or iscoroutinefunction(type(application).__call__)
    pumps = _WebProcessPumps(groups, watch_asgi_server if is_asgi else watch_wsgi_server)
    if is_asgi:
        return _wrap_asgi_application(application, pumps)  # type: ignore[return-value]  # called in the same way

    def serve(environ: Any, start_response: Any) -> Any:
        pumps.start()
        return application(environ, start_response)

    return serve  # type: ignore[return-value]  # It has the application's signature.


def _wrap_asgi_application(
    application: Callable[..., Awaitable[None]], pumps: _WebProcessPumps
) -> Callable[..., Any]:
    async def serve(scope: Message, receive: Any, send: Any) -> None:
        if scope["type"] == "lifespan":
            await _AsgiLifespanHandler(pumps, receive, send).run(application, scope)
        else:
            pumps.start()
            await application(scope, receive, send)

    return serve


class _AsgiLifespanHandler:
    """A handler of ASGI's lifespan protocol that starts and stops the pumps.

    The pumps run inside the application's lifespan, so that jobs can use the resources it opens.
    """

    def __init__(self, pumps: _WebProcessPumps, receive: Any, send: Any) -> None:
        self._pumps = pumps
        self._receive_from_server = receive
        self._send_to_server = send
        self._received_message_types: list[str] = []
        self._has_responded = False

    async def run(self, application: Callable[..., Awaitable[None]], scope: Message) -> None:
        try:
            await application(scope, self._receive, self._send)
        except Exception:
            if self._has_responded:
                raise
            # An application that does not speak this protocol raises, as Django's does.
            logger.debug("the application has no lifespan", exc_info=True)
        # The application has no lifespan, so answer the server's two messages on its behalf.
        if not self._has_responded:
            for message_type in ("lifespan.startup", "lifespan.shutdown"):
                if message_type not in self._received_message_types:
                    await self._receive()
                await self._send({"type": f"{message_type}.complete"})

    async def _receive(self) -> Message:
        message: Message = await self._receive_from_server()
        self._received_message_types.append(message["type"])
        if message["type"] == "lifespan.shutdown":
            await sync_to_async(self._pumps.stop, thread_sensitive=False)()
        return message

    async def _send(self, message: Message) -> None:
        self._has_responded = True
        if message["type"] == "lifespan.startup.complete":
            self._pumps.start()
        await self._send_to_server(message)


class _WebProcessPumps:
    """The pumps of one web process. After a fork, the new process starts its own pumps."""

    def __init__(
        self, groups: tuple[str, ...], watch_server: Callable[[], Callable[[], bool] | None]
    ) -> None:
        self._config = get_config()
        self._plan = plan_node(
            self._config, groups=groups, stop=PumpStopConditions(is_embedded=True)
        )
        self._max_wait_seconds = max_shutdown_seconds(self._plan) + _THREAD_JOIN_MARGIN_SECONDS
        self._watch_server = watch_server
        self._lock = threading.Lock()
        self._started_in_pid: int | None = None
        self._node: Node | None = None
        self._thread: threading.Thread | None = None
        self._stopping = threading.Event()
        # Sentry copies its scope to new threads, and that of a request must not reach the jobs.
        self._startup_context = copy_context()

    def start(self) -> None:
        """Start the pumps, unless this process has done so."""
        with self._lock:
            if self._started_in_pid == os.getpid():
                return
            self._started_in_pid = os.getpid()
            self._node = None
            self._stopping = threading.Event()
            self._thread = threading.Thread(
                target=self._run_pumps_until_stopped, name="backwave-web", daemon=True
            )
            self._startup_context.copy().run(_start_thread_outside_trace, self._thread)
            if is_server_stopping := self._watch_server():
                watcher = threading.Thread(
                    target=self._drain_when,
                    args=[is_server_stopping],
                    name="backwave-web-stop",
                    daemon=True,
                )
                self._startup_context.copy().run(_start_thread_outside_trace, watcher)
            _stop_at_exit(self.stop)
            _warn_about_single_gunicorn_worker()

    def stop(self) -> None:
        """Stop the pumps, and return when they have stopped.

        Running jobs may finish within their ``SHUTDOWN_TIMEOUT``.
        """
        if self._started_in_pid != os.getpid() or self._thread is None:
            return
        thread, self._thread = self._thread, None
        self._drain()
        if self._node:
            for pump in self._node.pumps:
                pump.allow_exit()
        thread.join(self._max_wait_seconds)

    def _drain_when(self, is_server_stopping: Callable[[], bool]) -> None:
        while not self._stopping.wait(_SERVER_CHECK_SECONDS):
            if is_server_stopping():
                self._drain()

    def _drain(self) -> None:
        self._stopping.set()
        if self._node is not None and not self._node.is_draining:
            logger.info("the web server is stopping, shutting down its pumps")
            self._node.drain()

    def _run_pumps_until_stopped(self) -> None:
        """Run pumps until the process ends. Requests are served whatever happens here."""
        group_names = ", ".join(group.name for group in self._plan.groups)
        logger.info("running pumps of %s in this web process, pid %d", group_names, os.getpid())
        # The web server applies the patches of gevent or eventlet, so no system check sees them.
        if library := find_greenlet_patcher():
            message = (
                "with the monkey patches of %s, a timeout may do nothing or freeze this process"
            )
            logger.warning(message, library)
        self._warn_about_small_connection_pools()
        try:
            # Start the pumps again whenever they exit with an error code.
            while self._wait_for_database() and (exit_code := self._run_node()):
                logger.error("the pumps of this web process have exited with code %d", exit_code)
                self._stopping.wait(_RESTART_DELAY_SECONDS)
        except Exception:
            logger.exception("the pumps of this web process could not start")
        finally:
            connections.close_all()

    def _warn_about_small_connection_pools(self) -> None:
        groups = [self._config.groups[group.name] for group in self._plan.groups]
        needed = sum(connections_needed(group, registry.all()) for group in groups)
        for alias, database in connections.settings.items():
            capacity = pool_capacity(database)
            if capacity is not None and capacity <= needed:
                message = (
                    'the pool of DATABASES["%s"] holds %d connections, and jobs may use %d, which '
                    'leaves none for requests: raise its "max_size", or lower POOL_SIZE'
                )
                logger.warning(message, alias, capacity, needed)

    def _run_node(self) -> int:
        # ``registry.source`` is the Celery integration, if the project uses it.
        if registry.source is not None:
            registry.source.require_pool_choice()
        if registry.source is not None and registry.source.get_prefork_settings() is not None:
            raise ConfigurationError(
                'A web process cannot be a process of Celery\'s "pool": "prefork".',
                'Run manage.py runpumps, or set "pool" to "threads".',
            )
        processes = create_own_process_runner(self._plan.groups, started_by_runpumps=False)
        node = self._node = Node(self._plan, config=self._config, own_processes=processes)
        return 0 if self._stopping.is_set() else node.run()

    def _wait_for_database(self) -> bool:
        """Wait until pumps can use the database. Return false if the process ends first."""
        last_logged_problem = ""
        while not self._stopping.is_set():
            problem = self._find_startup_problem()
            if not problem:
                return True
            if problem != last_logged_problem:
                logger.warning("the pumps of this web process are waiting: %s", problem)
            last_logged_problem = problem
            self._stopping.wait(_DATABASE_RETRY_SECONDS)
        return False

    def _find_startup_problem(self) -> str:
        try:
            if find_unapplied(connections[self._config.database]):
                return "the database has unapplied backwave migrations; run manage.py migrate"
            default_store().check_environment(self._config.environment)
            raise_if_pumps_share_sqlite(self._plan, processes=1, using=self._config.database)
            warn_of_server_settings(using=self._config.database)
        except (ConfigurationError, DatabaseError, StoreError) as error:
            return " ".join(str(error).split())
        finally:
            connections.close_all()
        return ""


def _start_thread_outside_trace(thread: threading.Thread) -> None:
    with telemetry.suppress_tracing():
        thread.start()


def _stop_at_exit(stop: Callable[[], None]) -> None:
    """Call ``stop`` when the process ends, while running jobs can still use thread pools.

    ``concurrent.futures`` refuses new work before ``atexit`` runs. It registers that with this
    private function of ``threading``, which calls later registrations first.
    """
    getattr(threading, "_register_atexit", atexit.register)(stop)


def _warn_about_single_gunicorn_worker() -> None:
    """Warn if gunicorn has a single worker and ``--max-requests``.

    The site is then down whenever that worker restarts.
    """
    worker = find_gunicorn_worker()
    if worker is not None and worker.cfg.max_requests and worker.cfg.workers == 1:
        logger.warning(
            "gunicorn has --max-requests and one worker, so the site is down while that "
            "worker waits for its running jobs: use more workers, or run runpumps instead"
        )
