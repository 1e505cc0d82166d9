"""Long work of a command: a counter on the terminal, and an orderly end on Ctrl-C or SIGTERM."""

import signal
import threading
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Any, Final, Self, TypeVar

from django.core.management.base import BaseCommand, CommandError

T = TypeVar("T")
_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM)
_ERASE_LINE: Final = "\r\x1b[K"


class LongWork:
    """A context manager that defers Ctrl-C and SIGTERM until a command's current batch is done.

    A second signal has its usual effect. Raises ``CommandError`` at the end if a signal came.
    """

    def __init__(self, command: BaseCommand) -> None:
        self._stderr = command.stderr
        self._handlers: dict[int, Any] = {}
        self._signal = 0
        self._is_showing = False

    def __enter__(self) -> Self:
        if threading.current_thread() is threading.main_thread():
            # A shell that starts a command in the background makes it ignore SIGINT.
            handled = [each for each in _SIGNALS if signal.getsignal(each) != signal.SIG_IGN]
            self._handlers = {each: signal.signal(each, self._interrupt) for each in handled}
        return self

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self._restore_handlers()
        if self._signal and kind is None:
            text = "Interrupted. To continue, repeat the command."
            raise CommandError(text, returncode=128 + self._signal)

    def until_interrupted(self, items: Iterable[T]) -> Iterator[T]:
        """Yield the items, but fetch no more after a signal."""
        rest = iter(items)
        with suppress(StopIteration):
            while not self._signal:
                yield next(rest)

    def show(self, text: str) -> None:
        """Replace the line of progress on a terminal; an empty text removes it."""
        if self._stderr.isatty() and (text or self._is_showing):
            self._is_showing = bool(text)
            self._stderr.write(_ERASE_LINE + text, style_func=str, ending="")
            self._stderr.flush()

    def _interrupt(self, number: int, _frame: object) -> None:
        self._signal = number
        self._restore_handlers()

    def _restore_handlers(self) -> None:
        for number, handler in self._handlers.items():
            signal.signal(number, handler)
