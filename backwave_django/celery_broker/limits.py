"""The interruption of a task's function: by its soft time limit, and by a request to terminate."""

from __future__ import annotations

import signal
import threading
from functools import partial
from typing import TYPE_CHECKING, NoReturn, TypeVar

from celery.exceptions import SoftTimeLimitExceeded

from backwave_django.core.driver.commands import CancelReason
from backwave_django.core.signals import Cancelled
from backwave_django.jobs.runtime.cancellation import Signals
from backwave_django.pumps.attempts.interruption import Interruption

if TYPE_CHECKING:
    from collections.abc import Callable

T = TypeVar("T")


def until_terminated(call: Callable[[], T], signals: Signals) -> T:
    """Return the result of ``call``. Raises ``Cancelled`` in it if its job is cancelled."""
    own, others = Signals(), signals.interrupt

    def interrupt(reason: CancelReason) -> None:
        if reason is CancelReason.OPERATOR:
            own.cancel(CancelReason.TIMEOUT)
        elif others is not None:
            others(reason)

    signals.interrupt = interrupt
    if signals.cancel_reason is CancelReason.OPERATOR:
        raise Cancelled
    return Interruption(own, Cancelled).run(call)


def within_soft_limit(call: Callable[[], T], seconds: float) -> T:
    """Return the result of ``call``. Raises ``SoftTimeLimitExceeded`` in it after ``seconds``.

    Only a signal interrupts a call into C, and only the main thread of a process gets signals.
    """
    if threading.current_thread() is threading.main_thread() and hasattr(signal, "SIGUSR1"):
        return _by_signal(call, seconds)
    own = Signals()
    timer = threading.Timer(seconds, own.cancel, [CancelReason.TIMEOUT])
    timer.daemon = True
    timer.start()
    try:
        return Interruption(own, SoftTimeLimitExceeded).run(call)
    finally:
        timer.cancel()


def _by_signal(call: Callable[[], T], seconds: float) -> T:
    """Use the signal of Celery's own pool, because tasks may use alarms themselves."""

    def exceed(*_: object) -> NoReturn:
        raise SoftTimeLimitExceeded

    timer = threading.Timer(
        seconds, partial(signal.pthread_kill, threading.get_ident(), signal.SIGUSR1)
    )
    before = signal.signal(signal.SIGUSR1, exceed)
    timer.start()
    try:
        return call()
    finally:
        signal.signal(signal.SIGUSR1, lambda *_: None)
        timer.cancel()
        timer.join()
        signal.signal(signal.SIGUSR1, before)
