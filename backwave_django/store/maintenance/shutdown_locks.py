"""The lock by which a stopping pump shows that its process is alive.

``core.lifecycle.shutdowns`` has the rules. The lock is on a connection of its own, because a pump
drops its usual one after any error. That connection stays idle, so no timeout can close it.

A restart or a failover frees all locks. So each lock goes with ``{server_run}``, a name for its
server that changes in both cases.
"""

import os
import threading
from concurrent.futures import Future
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.logs import SafeLogger
from backwave_django.store.sql.executor import LockConnection
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement

logger = SafeLogger("backwave.pump")


class LockState(NamedTuple):
    """Whether a pump's shutdown lock was free, and on which server."""

    is_free: bool
    server: str


type _LockRequest = Future[tuple[LockConnection, LockState]]

#: How long a pump waits for its lock. If the lock comes later, a later heartbeat records it.
MAX_WAIT_SECONDS: Final = 0.25
_TAKE_LOCK: Final = Statement(
    "SELECT {take_shutdown_lock} AS is_free, {server_run} AS server", LockState
)
_READ_LOCK: Final = Statement(
    "SELECT {is_shutdown_lock_free} AS is_free, {server_run} AS server", LockState
)
#: The file descriptor of each lock that this process holds.
_descriptors: Final[dict[ShutdownLock, int]] = {}


class ShutdownLock:
    """The shutdown lock of the pump that uses a session."""

    def __init__(self) -> None:
        self._connection: LockConnection | None = None
        #: The pending result of the thread that is taking the lock.
        self._request: _LockRequest | None = None
        #: Whether there is no connection for a lock, or taking it has failed. This is final.
        self.is_unavailable = False

    def verify(self, session: Session, pump_id: UUID) -> str | None:
        """Return the name of the session's server if this pump still holds its lock there.

        A stopping pump's heartbeats call this, and then ``take`` if the result is ``None``.
        """
        if self._connection is None:
            return None
        lock = read_shutdown_lock(session, pump_id)
        return None if lock.is_free else lock.server

    def take(self, session: Session, pump_id: UUID) -> str | None:
        """Take the lock on a new connection. Return the name of its server, or ``None``.

        A distant server or a full pooler must not hold up the pump, so another thread connects. If
        that takes more than a moment, a later call finds the result. After an error, this gives up.
        """
        if self._request is None and not self.is_unavailable:
            self.release()
            connection = session.executor.create_lock_connection()
            self._request = None if connection is None else _request_lock(connection, pump_id)
            self.is_unavailable = self._request is None
        if self._request is None or not self._request.done():
            return None
        request, self._request = self._request, None
        if error := request.exception():
            message = "could not take a lock, so after a kill, jobs would wait for their leases: %s"
            logger.warning(message, error)
            self.is_unavailable = True
            return None
        self._connection, lock = request.result()
        _descriptors[self] = self._connection.fileno()
        # The lock was free when we asked for it, so it is ours now.
        return lock.server if lock.is_free else None

    def release(self) -> None:
        """Free the lock by closing its connection, now or as soon as that is open."""
        request, self._request = self._request, None
        if request is not None:
            request.add_done_callback(_close_connection)
        connection, self._connection = self._connection, None
        if connection is not None:
            _descriptors.pop(self, None)
            connection.close()


def _request_lock(connection: LockConnection, pump_id: UUID) -> _LockRequest:
    """Start to take the lock on another thread, and wait a moment for that."""
    request: _LockRequest = Future()

    def take_lock() -> None:
        try:
            (lock,) = connection.fetch(_TAKE_LOCK, _lock_parameters(pump_id))
        except Exception as error:  # The pump's thread logs it.
            connection.close()
            request.set_exception(error)
        else:
            request.set_result((connection, lock))

    thread = threading.Thread(target=take_lock, name="backwave-shutdown-lock", daemon=True)
    try:
        thread.start()
    except RuntimeError as error:  # The interpreter is exiting, or has no thread left.
        request.set_exception(error)
    else:
        thread.join(MAX_WAIT_SECONDS)
    return request


def _close_connection(request: _LockRequest) -> None:
    if request.exception() is None:
        request.result()[0].close()


def may_hold_shutdown_lock(session: Session) -> bool:
    """Return false once it is certain that the session's pump gets no shutdown lock."""
    return not session.get_state(ShutdownLock).is_unavailable


def read_shutdown_lock(session: Session, pump_id: UUID) -> LockState:
    """Return the state of a pump's shutdown lock on the session's server."""
    return session.executor.fetch(_READ_LOCK, _lock_parameters(pump_id))[0]


def close_with_shutdown_lock(session: Session) -> None:
    """Close the session's connection for good, and free its shutdown lock."""
    session.get_state(ShutdownLock).release()
    session.executor.close()


def _lock_parameters(pump_id: UUID) -> dict[str, str]:
    return {"lock": f"backwave:shutdown:{pump_id.hex}"}


def _disconnect_fork() -> None:
    """Keep a job's forked process from holding a lock after its pump, or freeing it before."""
    while _descriptors:
        # Point the descriptor at /dev/null instead of closing it. The database driver still uses
        # its number, which the next opened file would otherwise get.
        null = os.open(os.devnull, os.O_RDWR)
        os.dup2(null, _descriptors.popitem()[1], inheritable=False)
        os.close(null)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_disconnect_fork)
