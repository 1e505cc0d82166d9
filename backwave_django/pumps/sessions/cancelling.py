"""Cancels the SQL of an attempt that has timed out.

A cancellation needs a connection of its own, and hits whatever the session is running when it
arrives. So it is sent from a thread of its own, and until it has been delivered, the attempt can
neither begin another statement nor give the session up. The session is then never reused.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from backwave_django.pumps.sessions.connections import BorrowedConnection

_CHECK_INTERVAL_SECONDS: Final = 1.0


@contextmanager
def cancelling_statements(
    list_connections: Callable[[], Sequence[BorrowedConnection]], *, still_runs: Callable[[], bool]
) -> Iterator[None]:
    """Cancel an attempt's running statements, and any slow ones that follow. Does not block.

    Tell the job of its timeout in the block. It then knows why its statement fails, and the brief
    statements with which it cleans up are spared.
    """

    def watch_connections() -> tuple[BorrowedConnection, ...]:
        current = tuple(list_connections())
        if not still_runs():  # They may be those of the thread's next attempt.
            return ()
        for borrowed in current:
            borrowed.watch_statements()
        return current

    def keep_cancelling(watched: tuple[BorrowedConnection, ...]) -> None:
        while still_runs():
            for borrowed in watched:
                borrowed.cancel_lingering_statement()
            watched = watch_connections()
            threading.Event().wait(_CHECK_INTERVAL_SECONDS)

    thread = threading.Thread(
        target=keep_cancelling, args=[watch_connections()], name="backwave-cancel", daemon=True
    )
    yield
    with suppress(RuntimeError):  # The system has no thread left.
        thread.start()
