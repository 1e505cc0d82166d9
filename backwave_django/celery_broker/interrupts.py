"""Interrupts a Celery task at its soft time limit, or after ``revoke(terminate=True)``.

Celery does both with Unix signals, which only the main thread can receive. So a task is usually
interrupted by an ``InterruptGuard``, which raises an exception in the task's thread once its
``AttemptSignals`` are cancelled. Despite their name, those are flags, not Unix signals.
"""

import signal
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import NoReturn
from uuid import UUID

from celery.exceptions import SoftTimeLimitExceeded
from django.db import Error as DatabaseError
from django.db import connections

from backwave_django.celery_broker.connections import is_test_harness_active
from backwave_django.celery_broker.messages import termination_signal_key
from backwave_django.core.driver.commands import CancelReason
from backwave_django.core.signals import Cancelled
from backwave_django.jobs.runtime.cancellation import AttemptSignals
from backwave_django.jobs.runtime.context import JobContext
from backwave_django.pumps.attempts.interruption import InterruptGuard
from backwave_django.pumps.attempts.leaked_locks import release_leaked_locks
from backwave_django.pumps.joblog import interruption_errors
from backwave_django.store import celery_results as tables

# Tell the job log that this error may be raised into a task from outside, at any point.
interruption_errors.add(SoftTimeLimitExceeded)


def run_interruptible_by_revoke[T](call: Callable[[], T], ctx: JobContext) -> T:
    """Return the result of ``call``, but interrupt it if the job of ``ctx`` is cancelled."""
    signals = ctx.signals
    terminator = _TaskTerminator(ctx.job_id)
    previous_handler = signals.interrupt

    def interrupt(reason: CancelReason) -> None:
        if reason is CancelReason.OPERATOR:
            terminator.begin()
        elif previous_handler is not None:
            previous_handler(reason)

    signals.interrupt = interrupt
    if signals.cancel_reason is CancelReason.OPERATOR:
        raise Cancelled
    try:
        return terminator.guard.run(call)
    finally:
        terminator.is_over = True


class _TaskTerminator:
    """Interrupts a running task as ``revoke(terminate=True)`` does in a Celery worker."""

    def __init__(self, job_id: UUID) -> None:
        self._job_id = job_id
        self._signals = AttemptSignals()
        self._is_on_main_thread = threading.current_thread() is threading.main_thread()
        # The guard reacts only to timeouts. So it gets signals of its own, and cancelling those
        # with ``TIMEOUT`` raises its error in the task, without timing out the attempt.
        self.guard = InterruptGuard(self._signals, Cancelled)
        self.is_over = False

    def begin(self) -> None:
        """Start to terminate the Celery task.

        This never blocks, because the pump's thread calls it.
        """
        if is_test_harness_active():
            self._signals.cancel(CancelReason.TIMEOUT)
        else:
            threading.Thread(
                target=self._forward_revoke_signals, name="backwave-terminate", daemon=True
            ).start()

    def _forward_revoke_signals(self) -> None:
        """Poll for the signals that ``revoke`` requests, and send each to the task.

        It keeps polling, because SIGKILL may follow SIGTERM. The stored value is the signal's
        number, a space and a unique ID. So each new request differs from the last one that was
        sent, even if it repeats the signal.
        """
        name = termination_signal_key(self._job_id)
        sent = None
        # Waiting for this event is only a way to sleep.
        never_set = threading.Event()
        while not self.is_over:
            # Unless ``revoke`` has stored a signal, the task gets one SIGTERM.
            requested = sent or b"%d" % signal.SIGTERM
            with suppress(DatabaseError):
                requested = tables.read_stored_values([name]).get(name, requested)
            connections.close_all()
            if requested != sent and not self.is_over:
                signal_number = int(requested.split()[0])
                self._send_signal(signal_number)
            sent = requested
            never_set.wait(1.0)

    def _send_signal(self, number: int) -> None:
        # A real signal is sent only to a task on the main thread, and only if it kills the process
        # or the project handles it. Otherwise, the guard raises an error in the task.
        if self._is_on_main_thread and (
            number == signal.SIGKILL or _has_project_signal_handler(number)
        ):
            signal.pthread_kill(threading.main_thread().ident or 0, number)
            return
        # In Celery, SIGUSR1 is the signal for a soft time limit. Windows does not have it.
        if number == getattr(signal, "SIGUSR1", None):
            self.guard.error = SoftTimeLimitExceeded
        self._signals.cancel(CancelReason.TIMEOUT)


def _has_project_signal_handler(number: int) -> bool:
    """Return whether the project has set a handler for a signal."""
    handler = signal.getsignal(number)
    return callable(handler) and not str(getattr(handler, "__module__", "")).startswith("backwave_")


def run_with_soft_time_limit[T](
    call: Callable[[], T], seconds: float, announce: Callable[[], object]
) -> T:
    """Run ``call``. After ``seconds``, call ``announce`` and raise ``SoftTimeLimitExceeded`` in it.

    Only a signal interrupts a call into C, and only the main thread of a process gets signals.
    """
    if threading.current_thread() is threading.main_thread() and hasattr(signal, "SIGUSR1"):
        return _run_with_sigusr1_soft_limit(call, seconds, announce)
    stop_signals = AttemptSignals()
    timer = threading.Timer(
        seconds,
        _announce_and_interrupt,
        [announce, partial(stop_signals.cancel, CancelReason.TIMEOUT)],
    )
    timer.daemon = True
    timer.start()
    try:
        return InterruptGuard(stop_signals, SoftTimeLimitExceeded).run(call)
    finally:
        timer.cancel()


def _announce_and_interrupt(
    announce: Callable[[], object], interrupt: Callable[[], object]
) -> None:
    """Run on a timer's thread, and close any connection that ``announce`` opens there."""
    try:
        announce()
    finally:
        interrupt()
        connections.close_all()


def _run_with_sigusr1_soft_limit[T](
    call: Callable[[], T], seconds: float, announce: Callable[[], object]
) -> T:
    """Enforce a soft limit with SIGUSR1, as Celery does, because tasks may use SIGALRM."""
    was_interrupted = False

    def exceed(*_: object) -> NoReturn:
        nonlocal was_interrupted
        was_interrupted = True
        raise SoftTimeLimitExceeded

    interrupt = partial(signal.pthread_kill, threading.get_ident(), signal.SIGUSR1)
    timer = threading.Timer(seconds, _announce_and_interrupt, [announce, interrupt])
    previous_handler = signal.signal(signal.SIGUSR1, exceed)
    timer.start()
    try:
        return call()
    finally:
        # The timer may still fire, so its signal is ignored until the timer has ended.
        signal.signal(signal.SIGUSR1, lambda *_: None)
        if was_interrupted:
            release_leaked_locks()
        timer.cancel()
        timer.join()
        signal.signal(signal.SIGUSR1, previous_handler)
