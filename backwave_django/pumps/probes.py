"""``--http-bind``: health and metrics over HTTP, for all pumps of one command."""

from __future__ import annotations

import threading
from contextlib import contextmanager
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from socket import AF_INET, AF_INET6
from typing import TYPE_CHECKING, Any, ClassVar, Final, NamedTuple

from django.db import connections
from django.db.utils import Error as DatabaseError

from backwave_django.core.errors import ConfigurationError, StoreError
from backwave_django.logs import SafeLogger
from backwave_django.monitor.clock import database_clock
from backwave_django.monitor.metrics import metrics_text
from backwave_django.monitor.openmetrics import CONTENT_TYPE
from backwave_django.monitor.patience import TookTooLong
from backwave_django.monitor.pumps import Pulse, pump_views
from backwave_django.pumps.identity import this_process

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterator

logger = SafeLogger("backwave.pump")

_PLAIN: Final = "text/plain; charset=utf-8"
_WELL: Final = frozenset({Pulse.LIVE, Pulse.LATE})


class Answer(NamedTuple):
    """What a path answers."""

    text: str
    status: HTTPStatus = HTTPStatus.OK
    content_type: str = _PLAIN


class Probes:
    """Answers for the ``pumps`` pumps in the processes that ``pids`` returns."""

    def __init__(self, *, pids: Callable[[], Collection[int]], pumps: int) -> None:
        self._pids = pids
        self._pumps = pumps
        self._host = this_process()

    def answer(self, path: str) -> Answer:
        """Return what a path answers. Leaves no connection open."""
        paths = {"/livez": self._alive, "/readyz": self._ready, "/metrics": self._metrics}
        if path not in paths:
            return Answer(f"use one of: {', '.join(paths)}\n", HTTPStatus.NOT_FOUND)
        try:
            return paths[path]()
        except (DatabaseError, StoreError, TookTooLong) as error:
            reason = " ".join(str(error).split())
            return Answer(
                f"no answer from the database: {reason}\n", HTTPStatus.SERVICE_UNAVAILABLE
            )
        finally:
            connections.close_all()

    def _alive(self) -> Answer:
        """Answer without the database: a restart of this process would not bring that back."""
        return Answer("ok\n")

    def _ready(self) -> Answer:
        pids, host = set(self._pids()), self._host
        well = sum(
            view.pulse in _WELL and view.pump.pid in pids
            for view in pump_views(clock=database_clock(), gone=False)
            if (view.pump.hostname, view.pump.pid_namespace) == (host.hostname, host.pid_namespace)
        )
        status = HTTPStatus.OK if well >= self._pumps else HTTPStatus.SERVICE_UNAVAILABLE
        return Answer(f"{well} of {self._pumps} pumps are running\n", status)

    def _metrics(self) -> Answer:
        return Answer(metrics_text(), content_type=CONTENT_TYPE)


class _Handler(BaseHTTPRequestHandler):
    """Answers GET and HEAD."""

    probes: ClassVar[Probes]
    timeout = 10  # a client that says nothing must not keep a thread

    def do_GET(self) -> None:
        answer = self.probes.answer(self.path.partition("?")[0])
        body = answer.text.encode()
        self.send_response(answer.status)
        self.send_header("Content-Type", answer.content_type)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    do_HEAD = do_GET  # noqa: N815 - the library's name

    def log_message(self, format: str, *args: Any) -> None:  # noqa: A002 - the library's name
        """Log requests for those who look for them: a probe comes every few seconds."""
        logger.debug("http: %s", format % args)


@contextmanager
def serving(probes: Probes, address: tuple[str, int]) -> Iterator[int]:
    """Serve ``probes`` on an address, on threads, while the block runs; yield the port.

    Raises ``ConfigurationError`` if the address cannot be used.
    """
    host, port = address

    class Server(ThreadingHTTPServer):
        address_family = AF_INET6 if ":" in host else AF_INET

    try:
        server = Server((host, port), type("Handler", (_Handler,), {"probes": probes}))
    except OSError as error:
        raise ConfigurationError(
            f"--http-bind {host}:{port} cannot be used: {error}.",
            "Use a free port of this machine.",
        ) from error
    threading.Thread(target=server.serve_forever, name="backwave-http", daemon=True).start()
    try:
        yield server.server_address[1]
    finally:
        server.shutdown()
        server.server_close()
