"""``--http-bind``: health and metrics over HTTP, for all pumps of one command."""

import sys
import threading
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from datetime import datetime, timedelta
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from socket import AF_INET, AF_INET6, SHUT_RD, socket
from typing import Any, ClassVar, Final, NamedTuple

from django.db import connections

from backwave_django.core.errors import ConfigurationError
from backwave_django.logs import SafeLogger
from backwave_django.monitor.database import DATABASE_UNAVAILABLE_ERRORS, read_with_timeout
from backwave_django.monitor.health.metrics import render_metrics
from backwave_django.monitor.health.openmetrics import CONTENT_TYPE
from backwave_django.monitor.pumps import PumpLiveness, read_pump_views
from backwave_django.pumps.clock import SystemClock
from backwave_django.pumps.identity import get_process_identity

logger = SafeLogger("backwave.pump")

_PLAIN_TEXT_CONTENT_TYPE: Final = "text/plain; charset=utf-8"
_HEALTHY_LIVENESS_STATES: Final = frozenset({PumpLiveness.LIVE, PumpLiveness.LATE})
#: How long a client may take to send its whole request.
REQUEST_TIME: Final = timedelta(seconds=10)
#: Each connection has a thread.
MAX_CONNECTIONS: Final = 64
#: How many requests for ``/readyz`` and ``/metrics`` may wait for the database. Further ones get a
#: 503, so that the other connections stay free for ``/livez``.
MAX_QUERIES: Final = 8


class ProbeResponse(NamedTuple):
    """The response to one request."""

    text: str
    status: HTTPStatus = HTTPStatus.OK
    content_type: str = _PLAIN_TEXT_CONTENT_TYPE


class HealthProbes:
    """Answers health and metrics requests for the processes that ``pids`` returns.

    ``pumps`` is how many pumps must be running. Fewer are enough while ``is_replacing_child``
    returns true. ``are_pools_ready`` must return true as well.
    """

    def __init__(
        self,
        *,
        pids: Callable[[], Collection[int]],
        pumps: int,
        is_replacing_child: Callable[[], bool] = lambda: False,
        are_pools_ready: Callable[[], bool] = lambda: True,
    ) -> None:
        self._get_pids = pids
        self._expected_pump_count = pumps
        self._is_replacing = is_replacing_child
        self._are_pools_ready = are_pools_ready
        self._host = get_process_identity()
        self._query_semaphore = threading.BoundedSemaphore(MAX_QUERIES)

    def answer(self, path: str) -> ProbeResponse:
        """Return the response for a path. Leaves no connection open."""
        paths = ("/livez", "/readyz", "/metrics")
        if path not in paths:
            return ProbeResponse(f"use one of: {', '.join(paths)}\n", HTTPStatus.NOT_FOUND)
        if path == "/livez":  # No query, because restarting this process would not fix an outage.
            return ProbeResponse("ok\n")
        if not self._query_semaphore.acquire(blocking=False):
            return ProbeResponse(
                "too many requests are waiting for the database\n", HTTPStatus.SERVICE_UNAVAILABLE
            )
        try:
            if path == "/readyz":
                return self._check_readiness()
            return ProbeResponse(render_metrics(), content_type=CONTENT_TYPE)
        except DATABASE_UNAVAILABLE_ERRORS as error:
            reason = " ".join(str(error).split())
            return ProbeResponse(
                f"no response from the database: {reason}\n", HTTPStatus.SERVICE_UNAVAILABLE
            )
        finally:
            self._query_semaphore.release()
            connections.close_all()

    def _check_readiness(self) -> ProbeResponse:
        pids = set(self._get_pids())
        host = self._host
        views = [
            view
            for view in read_with_timeout(lambda clock: read_pump_views(clock=clock, gone=False))
            if (view.pump.hostname, view.pump.pid_namespace) == (host.hostname, host.pid_namespace)
            and view.pump.pid in pids
        ]
        healthy_count = sum(view.liveness in _HEALTHY_LIVENESS_STATES for view in views)
        # While a process is being replaced, it is enough that all remaining pumps are healthy.
        is_ready = healthy_count >= self._expected_pump_count or (
            self._is_replacing() and healthy_count == len(views)
        )
        if is_ready and not self._are_pools_ready():
            return ProbeResponse("a pool has no process for jobs\n", HTTPStatus.SERVICE_UNAVAILABLE)
        status = HTTPStatus.OK if is_ready else HTTPStatus.SERVICE_UNAVAILABLE
        return ProbeResponse(
            f"{healthy_count} of {self._expected_pump_count} pumps are running\n", status
        )


class _ProbeRequestHandler(BaseHTTPRequestHandler):
    probes: ClassVar[HealthProbes]
    timeout = REQUEST_TIME.total_seconds()  # a client that reads nothing must not keep a thread

    def do_GET(self) -> None:
        response = self.probes.answer(self.path.partition("?")[0])
        body = response.text.encode()
        self.send_response(response.status)
        self.send_header("Content-Type", response.content_type)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    do_HEAD = do_GET  # noqa: N815 - the library's name

    def log_message(self, format: str, *args: Any) -> None:  # noqa: A002 - the library's name
        """Log requests at debug level, because a probe comes every few seconds."""
        logger.debug("http: %s", format % args)


class _ProbeServer(ThreadingHTTPServer):
    """An HTTP server that limits the number of connections.

    It also limits the time that each client may take to send its request.
    """

    request_queue_size = MAX_CONNECTIONS

    def __init__(self, address: tuple[str, int], probes: HealthProbes) -> None:
        self.address_family = AF_INET6 if ":" in address[0] else AF_INET
        self._deadlines: dict[socket, datetime] = {}
        self._clock = SystemClock()
        # The server creates a handler for each request, so ``probes`` goes into a subclass.
        super().__init__(address, type("Handler", (_ProbeRequestHandler,), {"probes": probes}))

    def verify_request(self, request: Any, _address: Any) -> bool:
        """Start a new connection's time limit, and return whether there is room for it."""
        self._deadlines[request] = self._clock.now() + REQUEST_TIME
        return len(self._deadlines) <= MAX_CONNECTIONS

    def service_actions(self) -> None:
        """Stop reading from clients whose time is up. The server's loop calls this regularly."""
        for request, deadline in self._deadlines.copy().items():
            if deadline <= self._clock.now():
                with suppress(OSError):  # its thread may have closed it just now
                    request.shutdown(SHUT_RD)

    def shutdown_request(self, request: Any) -> None:
        self._deadlines.pop(request, None)
        super().shutdown_request(request)

    def handle_error(self, request: Any, client_address: Any) -> None:
        """Print a traceback, unless the client went away."""
        if not isinstance(sys.exception(), ConnectionError):
            super().handle_error(request, client_address)


@contextmanager
def serving_probes(probes: HealthProbes, address: tuple[str, int]) -> Iterator[int]:
    """Serve ``probes`` on an address, on threads, while the block runs; yield the port.

    Raises ``ConfigurationError`` if the address cannot be used.
    """
    host, port = address
    try:
        server = _ProbeServer(address, probes)
    except OSError as error:
        raise ConfigurationError(
            f"--http-bind {host}:{port} cannot be used: {error}.",
            "Use a free port on this machine.",
        ) from error
    threading.Thread(target=server.serve_forever, name="backwave-http", daemon=True).start()
    try:
        yield server.server_address[1]
    finally:
        server.shutdown()
        server.server_close()
