"""Cancels the SQL of an attempt that has timed out.

Each connection of an attempt has a ``StatementGuard``, through which its statements run. After a
timeout, a ``StatementCanceller`` uses the guards to cancel the running statement. It then checks
every second, and cancels any later statement that lasts from one check to the next.

A cancellation needs a connection of its own, and hits whatever the server session is running when
it arrives. So it is sent from a thread of its own, and until it has been delivered, the attempt can
neither begin another statement nor give the session up. The session is then never reused.

A ``COMMIT`` is never cancelled. If it is waiting for a synchronous standby, PostgreSQL would report
success for a write that a failover can lose. A statement in autocommit mode can be in that same
wait, which cannot be seen from outside. If a cancellation hits it there, the guard raises an error.

Behind a pooler, the answer is awaited without a time limit, because an old PgBouncer can crash if
its client hangs up first. If the pooler cannot reach the server, the attempt therefore keeps its
locks, unless ``idle_in_transaction_session_timeout`` ends its transaction.
"""

import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

from django.db import OperationalError
from msgspec import Struct

from backwave_django.conf import get_config
from backwave_django.logs import SafeLogger
from backwave_django.pumps.sessions.session import ServerSession

logger = SafeLogger("backwave.job")

_CHECK_INTERVAL_SECONDS: Final = 1.0


class StatementGuard:
    """Runs the statements of one Django connection, so that other threads can cancel them."""

    def __init__(self, alias: str) -> None:
        self.alias = alias
        self.session: ServerSession | None = None
        #: Whether the attempt has timed out, which rules out reuse.
        self.has_timed_out = False
        #: Held while a cancellation is on its way.
        self._lock = threading.Lock()
        #: Whether a statement may be running, and whether one has begun since the last check.
        self._may_be_busy = self._has_new_statement = False
        self._is_committing = self._has_warned = False

    def run(self, execute: Callable[..., Any], *arguments: Any, is_commit: bool = False) -> Any:
        """Run a statement, and return once no cancellation is on its way."""
        with self._lock:
            self._has_new_statement = self._may_be_busy = True
            self._is_committing = is_commit
        try:
            result = execute(*arguments)
        finally:
            with self._lock:
                self._may_be_busy = self._is_committing = False
        if self.has_timed_out and self.session is not None and self.session.has_unreplicated_commit:
            self.session.has_unreplicated_commit = False
            raise OperationalError(
                "the job timed out while this write was waiting for a synchronous standby: it is "
                "committed on the primary, but a failover can lose it"
            )
        return result

    def watch(self) -> None:
        """Note that the attempt has timed out. Does not block.

        A statement that is running now counts as old, so the next check cancels it.
        """
        if not self.has_timed_out:
            self.has_timed_out = self._may_be_busy = True
            self._has_new_statement = False

    def cancel_lingering_statement(self) -> None:
        """Cancel the running statement, unless it began after the previous call. Raises nothing."""
        with self._lock:
            is_new, self._has_new_statement = self._has_new_statement, False
            if (session := self.session) is None:
                return
            # If the driver cannot tell whether a statement is running, we use our own record.
            is_busy = self._may_be_busy if session.is_busy() is None else session.is_busy()
            # On SQLite, even brief statements can lock out all pumps, so none is spared.
            if session.locks_whole_database or (is_busy and not is_new):
                self._cancel(session)

    def abort_transaction(self, *, only_if: Callable[[], bool]) -> bool:
        """Roll back the session's transaction, and let it write no more. Return whether it did.

        ``only_if`` is asked under the lock, so that the session cannot be given up in between.
        """
        with self._lock:
            session = self.session
            return session is not None and only_if() and self._try(session.abort_transaction)

    def halt(self) -> None:
        """Cancel the running statement, and block the job for good. Only for a process that ends.

        The job must not see the error, or it might clean up what its next run needs.
        """
        self._lock.acquire()  # It is never released, so ``run`` blocks instead of returning.
        if self.session is not None and self.may_be_running_statement():
            self._cancel(self.session)

    def may_be_running_statement(self) -> bool:
        """Return false if the connection is certain to be idle."""
        session = self.session
        return session is not None and session.is_busy() is not False

    def forget_session(self) -> ServerSession | None:
        """Return the session, once no cancellation is on its way. None will follow."""
        with self._lock:
            session, self.session = self.session, None
            # An exception such as JobTimedOut can make a job leave its statement behind.
            if session is not None and session.is_busy():
                self._cancel(session)
        return session

    def _cancel(self, session: ServerSession) -> None:
        """Cancel the session's statement, unless it is a COMMIT. The caller holds the lock.

        ``CANCEL_SQL`` can turn this off, except where a statement locks the whole database.
        """
        if not self._is_committing and (session.locks_whole_database or get_config().cancel_sql):
            self._may_be_busy = not self._try(session.cancel_statement)

    def _try(self, stop: Callable[[], None]) -> bool:
        """Call ``stop``, and return whether it has worked. Only the first failure is logged."""
        try:
            stop()
        except Exception as error:
            if not self._has_warned:
                message = "could not cancel a job's SQL on database %r, so it may keep running: %s"
                logger.warning(message, self.alias, error)
            self._has_warned = True
            return False
        return True


class StatementCanceller(Struct, frozen=True, kw_only=True):
    """Cancels an attempt's running statements, and any slow ones that follow."""

    list_guards: Callable[[], Sequence[StatementGuard]]
    #: Returns whether the attempt may still run statements.
    still_runs: Callable[[], bool]
    #: Returns whether to roll back the transaction on a guard's connection. That is so for a
    #: ``fenced_transaction``, once the attempt has overrun for so long that it cannot commit.
    must_abort: Callable[[StatementGuard], bool]

    @contextmanager
    def starting(self) -> Iterator[None]:
        """Start to cancel after the block, on other threads.

        Tell the job of its timeout in the block. It then knows why its statement fails, and the
        brief statements with which it cleans up are spared.
        """
        first = self._watch_new_connections()
        yield
        _start_thread(self._keep_watching, first)

    def _watch_new_connections(self) -> list[StatementGuard]:
        """Tell the guards that do not know yet of the timeout, and return them."""
        new = [guard for guard in self.list_guards() if not guard.has_timed_out]
        if not self.still_runs():  # They may be those of the thread's next attempt.
            return []
        for guard in new:
            guard.watch()
        return new

    def _keep_watching(self, new: list[StatementGuard]) -> None:
        """Start a cancelling thread for each of ``new``, and for each connection opened later."""
        while self.still_runs():
            for guard in new:  # A database that hangs must not hold up the others.
                _start_thread(self._keep_cancelling, guard)
            new = self._watch_new_connections()
            threading.Event().wait(_CHECK_INTERVAL_SECONDS)

    def _keep_cancelling(self, guard: StatementGuard) -> None:
        while self.still_runs() and guard in self.list_guards():
            guard.cancel_lingering_statement()
            if guard.abort_transaction(only_if=lambda: self.must_abort(guard)):
                return
            threading.Event().wait(_CHECK_INTERVAL_SECONDS)


def halt_together(guards: Sequence[StatementGuard]) -> None:
    """Halt the guards, and wait for that. Their cancellations connect at the same time."""
    threads = []
    for guard in guards:
        # Only a cancellation takes time, and a single guard holds up no other.
        needs_thread = len(guards) > 1 and guard.may_be_running_statement()
        if needs_thread and (thread := _start_thread(StatementGuard.halt, guard)):
            threads.append(thread)
        else:
            guard.halt()
    for thread in threads:
        thread.join()


def _start_thread(target: Callable[[Any], None], argument: object) -> threading.Thread | None:
    """Start a thread, or return ``None`` if the system has none left."""
    thread = threading.Thread(target=target, args=[argument], name="backwave-cancel", daemon=True)
    try:
        thread.start()
    except RuntimeError:
        return None
    return thread
