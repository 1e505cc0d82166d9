"""What the pumps of a web process can learn about the server that runs it.

A server that is asked to stop first finishes its requests, and tells the application only then.
The platform may have killed it by that time, so the pumps watch for the request themselves.
"""

import signal
import threading
from collections.abc import Callable
from inspect import currentframe
from types import FrameType
from typing import Any

from backwave_django.logs import SafeLogger

logger = SafeLogger("backwave.pump")


def find_gunicorn_worker() -> Any:
    """Return gunicorn's worker if it has called this function, or else ``None``."""
    frame = currentframe()
    while frame is not None:
        is_in_worker = frame.f_globals.get("__name__", "").startswith("gunicorn.workers.")
        if is_in_worker and hasattr(worker := frame.f_locals.get("self"), "cfg"):
            return worker
        frame = frame.f_back
    return None


def watch_wsgi_server() -> Callable[[], bool] | None:
    """Return a function that tells whether the server is stopping. Only gunicorn reveals that."""
    worker = find_gunicorn_worker()
    if worker is None:
        return None
    # ``nr`` counts the worker's requests. A stop because of --max-requests does not count, because
    # no kill is coming, and the last request may still need a job to run.
    return lambda: not worker.alive and worker.nr < worker.max_requests


def watch_asgi_server() -> Callable[[], bool] | None:
    """Return a function that tells whether the server has handled a stop signal."""
    if threading.current_thread() is not threading.main_thread():
        return None
    handlers: dict[int, Callable[[int, FrameType | None], object]] = {}
    received: set[int] = set()

    def record_signal(signum: int, frame: FrameType | None) -> None:
        received.add(signum)
        handlers[signum](signum, frame)

    for signum in (signal.SIGTERM, signal.SIGINT):
        if callable(handler := signal.getsignal(signum)):
            handlers[signum] = handler
            signal.signal(signum, record_signal)
    _warn_if_uvicorn_has_no_lifespan(handlers.get(signal.SIGTERM))
    # gunicorn passes SIGINT on as SIGQUIT, which uvicorn's worker leaves to gunicorn's handler.
    is_gunicorn_stopping = watch_wsgi_server() or (lambda: False)
    return lambda: bool(received) or is_gunicorn_stopping()


def _warn_if_uvicorn_has_no_lifespan(signal_handler: object) -> None:
    # uvicorn's signal handler is a method of its server, which has the config.
    config = getattr(getattr(signal_handler, "__self__", None), "config", None)
    if getattr(config, "lifespan", None) == "off":
        logger.warning("with --lifespan off, uvicorn cuts off running jobs when it stops")
