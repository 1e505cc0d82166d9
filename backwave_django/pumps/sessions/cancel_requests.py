"""Sends PostgreSQL's cancel request without holding up other threads."""

import ctypes
import inspect
from typing import Any

import psycopg


def send_cancel_request(raw: Any) -> None:
    """Cancel the running statement, and wait for the response however long it takes.

    Before version 1.21, PgBouncer can crash if its client hangs up first.
    """
    if psycopg.capabilities.has_cancel_safe() or psycopg.pq.__impl__ == "python":
        raw.cancel_safe(timeout=0)
    else:
        _cancel_with_old_libpq(raw.pgconn)


def _cancel_with_old_libpq(pgconn: Any) -> None:
    """Call ``PQcancel``, during which psycopg's C extension would hold the GIL."""
    # Symbols are looked up through the extension, so they are those of the libpq that it uses.
    extension = inspect.getfile(type(pgconn))
    with_gil, without_gil = ctypes.PyDLL(extension), ctypes.CDLL(extension)
    with_gil.PQgetCancel.restype = ctypes.c_void_p
    request = ctypes.c_void_p(with_gil.PQgetCancel(ctypes.c_void_p(pgconn.pgconn_ptr)))
    message = ctypes.create_string_buffer(256)
    try:
        if not without_gil.PQcancel(request, message, len(message)):
            raise psycopg.OperationalError(message.value.decode(errors="replace"))
    finally:
        with_gil.PQfreeCancel(request)
