"""The thread that commits the ``ctx.spend`` and ``ctx.throttle`` calls of all jobs of a process.

It writes all waiting calls in one transaction. A transaction locks its limit keys against claims
for several round trips, so with one per call, jobs that share a key would mostly compete for it.

The thread has its own connection. On a job's, a rollback would undo the requests, and the job's
timeout would cancel the statements of all others. A timeout can also raise an exception in a caller
at any instruction, so callers hold no lock, and nothing waits for them.

A *request* is what one ``ctx.spend`` or ``ctx.throttle`` asks of a limit key's rate. A caller
*withdraws* by taking its request back before the thread has begun to write it. It does that if the
thread is slow to connect, and then commits the request on the job's connection; see ``spending``.
"""

import math
import os
import threading
import time
from collections.abc import Iterator
from contextlib import closing, suppress
from copy import copy
from datetime import timedelta
from functools import cache
from queue import Empty, SimpleQueue
from typing import Final

from django.db import connections
from msgspec import Struct, field
from msgspec.structs import replace

from backwave_django.conf import get_config
from backwave_django.core.errors import StoreUnavailable
from backwave_django.core.limits.throttling import Clearance, RateRequest, prepare_retry
from backwave_django.logs import SafeLogger
from backwave_django.store.opening import PumpStore, open_pump_store
from backwave_django.store.sql.faults import translate_errors

logger = SafeLogger("backwave.pump")

#: Claims lock a key for milliseconds, unless their process is frozen.
_MAX_LOCK_WAIT: Final = timedelta(seconds=60)
_MIN_LOCK_PAUSE_SECONDS: Final = 0.01
_MAX_LOCK_PAUSE_SECONDS: Final = 0.25
#: After this long without a call, the thread ends and closes its connection. Behind a session
#: pooler, the next job may be waiting for that session.
_IDLE_SECONDS: Final = 5.0
#: If connecting takes longer, the callers themselves may be holding all of a pooler's sessions.
#: With TLS and a password, it takes about ten round trips, so a second from another region.
_MAX_CONNECT_SECONDS: Final = 3.0
#: How often a waiting caller wakes, because a timeout cannot raise in a thread that is asleep.
_WAKE_SECONDS: Final = 0.2


class KeyStaysLocked(StoreUnavailable):
    """Another transaction has held a limit key for too long."""


class WithdrawnError(Exception):
    """The writer was slow to get a session, so the caller has taken its request back."""


def lock_pauses(key: str) -> Iterator[float]:
    """Yield the seconds to wait after each try to lock ``key``, then raise ``KeyStaysLocked``."""
    began = time.perf_counter()
    while (waited := time.perf_counter() - began) < _MAX_LOCK_WAIT.total_seconds():
        yield min(_MIN_LOCK_PAUSE_SECONDS + waited / 4, _MAX_LOCK_PAUSE_SECONDS)
    raise KeyStaysLocked(f"could not spend from {key!r}: another transaction keeps it locked")


class _Call(Struct, frozen=True):
    """One caller's request. ``pauses`` paces its retries, and ``result`` takes the answer back."""

    request: RateRequest
    pauses: Iterator[float]
    result: SimpleQueue[Clearance | Exception | None] = field(default_factory=SimpleQueue)
    #: Acquired by the writer while it serves the call, or for good by a caller that withdraws.
    taken: threading.Lock = field(default_factory=threading.Lock)


class _WriterState(Struct):
    """What the callers share with the writer's thread."""

    #: ``None`` ends the thread's wait for a call.
    calls: SimpleQueue[_Call | None] = field(default_factory=SimpleQueue)
    #: Held by the thread that is serving the calls.
    running: threading.Lock = field(default_factory=threading.Lock)
    #: While the thread is connecting, the time after which callers may withdraw.
    connection_due_at: float = math.inf


class ExpenseWriter:
    """The callers' side, which hands requests to the writer's thread. Safe from any thread."""

    def __init__(self) -> None:
        self._state = _WriterState()
        self._serve_calls = _WriterThread(self._state).run

    def commit(self, request: RateRequest, *, may_withdraw: bool) -> Clearance | None:
        """Wait until ``request`` is committed, and return the store's answer.

        The request is committed even if the caller is interrupted meanwhile.

        With ``may_withdraw``, this may raise ``WithdrawnError``, and then counts nothing. Also
        raises ``InvalidOption`` and ``StoreError``.
        """
        call = _Call(request, lock_pauses(request.key))
        self._state.calls.put(call)
        while True:
            # Check on every wake, because the thread may have ended meanwhile. If two callers both
            # start one, the second thread finds ``running`` locked and ends.
            if not self._state.running.locked():
                threading.Thread(
                    target=self._serve_calls, name="backwave-spend", daemon=True
                ).start()
            is_late = time.perf_counter() > self._state.connection_due_at
            if may_withdraw and is_late and call.taken.acquire(blocking=False):
                raise WithdrawnError
            with suppress(Empty):
                answer = call.result.get(timeout=_WAKE_SECONDS)
                if isinstance(answer, Exception):
                    raise answer
                return answer

    def close(self) -> None:
        """Have the thread close its connection once it is idle. A later call opens another."""
        if self._state.running.locked():
            self._state.calls.put(None)


class _WriterThread:
    """What the writer's thread does. It ends when it is idle, and the next call starts another."""

    def __init__(self, state: _WriterState) -> None:
        self._state = state
        #: Whether the last write has failed. Only the first failure in a row is logged.
        self._is_failing = False
        #: Whether the last item in the queue was a request to close.
        self._is_closing = False

    def run(self) -> None:
        # A caller that sees ``running`` locked starts no thread. So this loop looks again for calls
        # that have arrived while this thread was closing its connection.
        while not self._state.calls.empty() and self._state.running.acquire(blocking=False):
            try:
                self._serve_until_idle()
            finally:
                self._state.running.release()
                connections.close_all()

    def _serve_until_idle(self) -> None:
        """Open a connection, and write calls until none arrives for a while, or an error occurs."""
        calls: list[_Call] = []
        has_written = False
        try:
            with closing(_open_store()) as store:
                self._wait_for_session(store)
                while calls := self._take_calls(timeout=_IDLE_SECONDS):
                    while calls:  # Those whose keys were locked are tried again.
                        calls = self._write(store, calls)
                        self._is_failing = False
                        has_written = True
        except Exception as error:  # The callers raise it.
            if has_written and isinstance(error, StoreUnavailable):
                # The server may only have closed an idle session, so ``run`` opens another.
                self._put_back(calls)
            else:
                self._fail(calls or self._take_calls(timeout=0), error)

    def _put_back(self, calls: list[_Call]) -> None:
        """Queue the calls again, and let their callers withdraw them if that takes too long."""
        for call in calls:
            call.taken.release()
            self._state.calls.put(replace(call, request=prepare_retry(call.request)))

    def _fail(self, calls: list[_Call], error: Exception) -> None:
        """Make each of these callers raise ``error``."""
        if not self._is_failing:
            logger.warning(
                "ctx.spend() or ctx.throttle() could not commit on its own connection: %s", error
            )
        self._is_failing = True
        for call in calls:
            # A shared exception would collect the tracebacks of all these jobs.
            own_error = copy(error)
            own_error.__cause__ = error
            call.result.put(own_error)

    @translate_errors
    def _wait_for_session(self, store: PumpStore) -> None:
        """Connect by running a first statement. If that takes too long, callers may withdraw."""
        self._state.connection_due_at = time.perf_counter() + _MAX_CONNECT_SECONDS
        try:
            store.clock()
        finally:
            self._state.connection_due_at = math.inf

    def _take_calls(self, *, timeout: float) -> list[_Call]:
        """Wait up to ``timeout`` for a call, and return all queued calls that are not withdrawn."""
        calls: list[_Call] = []
        with suppress(Empty):
            while True:
                call = self._state.calls.get(timeout=0 if calls or self._is_closing else timeout)
                # After a request to close, do not wait for more. A later call cancels that request.
                self._is_closing = call is None
                if call is not None and call.taken.acquire(blocking=False):
                    calls.append(call)
        return calls

    def _write(self, store: PumpStore, calls: list[_Call]) -> list[_Call]:
        """Add new calls to ``calls``, and answer those whose keys are free. Return the others."""

        # The store calls this again after a wait for a lock, so that the calls which have arrived
        # meanwhile join the same transaction.
        def list_requests() -> list[RateRequest]:
            calls.extend(self._take_calls(timeout=0))
            return [call.request for call in calls]

        results = store.try_spend(list_requests)
        blocked = []
        pauses = []
        for call in calls:
            if call.request in results:
                call.result.put(results[call.request])
                continue
            try:
                pauses.append(next(call.pauses))
                blocked.append(call)
            except KeyStaysLocked as error:
                call.result.put(error)
        # Pause only if all keys were locked.
        if blocked and not results:
            threading.Event().wait(min(pauses))
        return blocked


@cache
def get_writer(_pid: int) -> ExpenseWriter:
    """Return the writer of a process. A fork needs its own, because it inherits no thread."""
    return ExpenseWriter()


def _open_store() -> PumpStore:
    config = get_config()
    return open_pump_store(
        config.database,
        config.store_settings,
        application_name=f"backwave:spend:{os.getpid()}",
        lease_duration=_MAX_LOCK_WAIT,
        assume_pooler=True,
    )
