"""Sends PostgreSQL's cancel request without holding up other threads."""

import ctypes
import inspect
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, Final

import psycopg

#: The timeout of a request without a pooler. While a request is on its way, its job is blocked, and
#: cannot even end its transaction.
_DIRECT_TIMEOUT_SECONDS: Final = 5.0


class CancelRequests:
    """Cancels the statements of one connection. Only one thread may use it at a time.

    ``is_direct`` means that there is no pooler. Otherwise a request has no timeout, because before
    version 1.21, PgBouncer can crash if its client hangs up first.
    """

    def __init__(self, raw: Any, *, is_direct: bool) -> None:
        self._raw = raw
        self._timeout_seconds = _DIRECT_TIMEOUT_SECONDS if is_direct else None
        self._request: Future[None] | None = None

    def send(self) -> None:
        """Cancel the running statement. Raises ``psycopg.Error`` and ``TimeoutError``."""
        if psycopg.capabilities.has_cancel_safe():
            self._raw.cancel_safe(timeout=self._timeout_seconds or 0)
            return
        # Before libpq 17, a request has no timeout, so it gets a thread that we can leave behind.
        if self._request is None or self._request.done():
            self._request = _call_on_new_thread(_prepare_for_old_libpq(self._raw.pgconn))
        try:
            self._request.result(self._timeout_seconds)
        except TimeoutError:
            raise TimeoutError("the server has not answered the cancel request") from None


def _call_on_new_thread(call: Callable[[], None]) -> Future[None]:
    """Use a daemon thread, because the process would wait for an executor's at its exit."""
    future: Future[None] = Future()

    def run() -> None:
        try:
            call()
        except Exception as error:  # The caller raises it.
            future.set_exception(error)
        else:
            future.set_result(None)

    threading.Thread(target=run, name="backwave-cancel", daemon=True).start()
    return future


def _prepare_for_old_libpq(pgconn: Any) -> Callable[[], None]:
    """Return a function that calls ``PQcancel`` once, even after the connection has been closed.

    psycopg's C extension would hold the GIL during that call.
    """
    if psycopg.pq.__impl__ == "python":
        cancel_in_python: Callable[[], None] = pgconn.get_cancel().cancel
        return cancel_in_python
    # Symbols are looked up through the extension, so they are those of the libpq that it uses.
    extension = inspect.getfile(type(pgconn))
    with_gil = ctypes.PyDLL(extension)
    without_gil = ctypes.CDLL(extension)
    with_gil.PQgetCancel.restype = ctypes.c_void_p
    request = ctypes.c_void_p(with_gil.PQgetCancel(ctypes.c_void_p(pgconn.pgconn_ptr)))

    def cancel() -> None:
        message = ctypes.create_string_buffer(256)
        try:
            if not without_gil.PQcancel(request, message, len(message)):
                raise psycopg.OperationalError(message.value.decode(errors="replace"))
        finally:
            with_gil.PQfreeCancel(request)

    return cancel
