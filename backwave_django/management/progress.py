"""Support for long-running commands.

They show their progress on the terminal, and stop gracefully on Ctrl-C or SIGTERM.
"""

import signal
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any, Final, Self

from django.core.management.base import BaseCommand, CommandError

from backwave_django.pumps.node.repeated_signals import is_same_request

_INTERRUPT_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM)
_ERASE_LINE: Final = "\r\x1b[K"


class InterruptibleProgress:
    """A context manager that defers Ctrl-C and SIGTERM until a command's current batch is done.

    A second request has its usual effect. Raises ``CommandError`` at the end if a signal came.
    """

    def __init__(self, command: BaseCommand) -> None:
        self._stderr = command.stderr
        self._previous_handlers: dict[int, Any] = {}
        self._received_signal = 0
        self._received_at = 0.0
        self._is_showing_progress = False

    def __enter__(self) -> Self:
        if threading.current_thread() is threading.main_thread():
            # A shell that starts a command in the background makes it ignore SIGINT.
            handled_signals = [
                signum
                for signum in _INTERRUPT_SIGNALS
                if signal.getsignal(signum) != signal.SIG_IGN
            ]
            self._previous_handlers = {
                signum: signal.signal(signum, self._handle_interrupt_signal)
                for signum in handled_signals
            }
        return self

    def __exit__(self, exc_type: type[BaseException] | None, *_: object) -> None:
        self._restore_signal_handlers()
        if self._received_signal and exc_type is None:
            message = "Interrupted. To continue, repeat the command."
            raise CommandError(message, returncode=128 + self._received_signal)

    def until_interrupted[T](self, items: Iterable[T]) -> Iterator[T]:
        """Yield the items, but fetch no more after a signal."""
        iterator = iter(items)
        with suppress(StopIteration):
            while not self._received_signal:
                yield next(iterator)

    def show_progress(self, text: str) -> None:
        """Replace the progress line on a terminal. An empty string removes it."""
        if self._stderr.isatty() and (text or self._is_showing_progress):
            self._is_showing_progress = bool(text)
            self._stderr.write(_ERASE_LINE + text, style_func=str, ending="")
            self._stderr.flush()

    def _handle_interrupt_signal(self, signum: int, _frame: object) -> None:
        now = time.perf_counter()
        if not self._received_signal:
            self._received_signal = signum
            self._received_at = now
        elif not is_same_request(signum, seconds_later=now - self._received_at):
            self._restore_signal_handlers()
            signal.raise_signal(signum)

    def _restore_signal_handlers(self) -> None:
        for signum, handler in self._previous_handlers.items():
            signal.signal(signum, handler)
