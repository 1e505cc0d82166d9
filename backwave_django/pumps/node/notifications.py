"""Delivers wake-up notifications to the pumps of this process.

Correctness does not depend on them: if all are lost, pumps poll. A notification arrives in one of
three ways: from this process, without the database; from other processes through PostgreSQL's
NOTIFY, on a dedicated connection; or, on SQLite, by watching the file's version.
"""

import threading
from collections.abc import Callable, Sequence
from typing import Final, Protocol, Self

from django.db import connections

from backwave_django.conf import Config
from backwave_django.core.driver.events import CancelHinted, DueHinted
from backwave_django.logs import SafeLogger
from backwave_django.pumps.node.listeners import FileWatch, PostgresListener
from backwave_django.pumps.pump.pump import Pump
from backwave_django.store.backends import database_of
from backwave_django.store.hints import Hint, hub

logger = SafeLogger("backwave.pump")

_JOIN_SECONDS: Final = 2.0


class NotificationListener(Protocol):
    """Receives wake-up notifications from other processes."""

    def run(self, tell: Callable[[Hint], None]) -> None:
        """Pass each notification to ``tell`` until closed. Transient errors are not raised."""

    def close(self) -> None:
        """Let ``run`` return soon. Safe from another thread, more than once."""


class HintSource:
    """A context manager that puts wake-up notifications into the inboxes of the right pumps."""

    def __init__(self, config: Config, pumps: Sequence[Pump]) -> None:
        self._pumps = pumps
        self._unsubscribe: Callable[[], object] | None = None
        self._listener = _listener(config)
        self._thread = threading.Thread(target=self._listen, name="backwave-hints", daemon=True)

    def __enter__(self) -> Self:
        self._unsubscribe = hub.subscribe(self.tell)
        if self._listener is not None:
            self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        if self._unsubscribe is not None:
            self._unsubscribe()
        if self._listener is not None:
            self._listener.close()
            self._thread.join(_JOIN_SECONDS)

    def tell(self, hint: Hint) -> None:
        """Forward a notification. Safe from any thread."""
        for pump in self._pumps:
            queues = pump.config.queues
            if hint.cancel:
                pump.inbox.put(CancelHinted())
            elif hint.queue is None:
                pump.inbox.put(DueHinted(queue=next(iter(queues)), priority=0, jobs=hint.jobs))
            elif hint.queue in queues:
                pump.inbox.put(DueHinted(queue=hint.queue, priority=hint.priority, jobs=hint.jobs))
            else:
                continue
            pump.vitals.count_hint()

    def _listen(self) -> None:
        listener = self._listener
        assert listener is not None, "started with a listener only"
        try:
            listener.run(self.tell)
        except Exception:
            logger.exception(
                "stopped listening for wake-up notifications, pumps continue by polling"
            )
        finally:
            connections.close_all()


def _listener(config: Config) -> NotificationListener | None:
    database = database_of(config.database)
    if database.notify is None:
        return FileWatch.of(using=config.database) if database.has_one_writer else None
    if config.is_pooled and not (config.direct_database or config.direct_url):
        return None  # a transaction pooler would run LISTEN in a shared session
    return PostgresListener(
        using=config.database,
        direct=config.direct_database,
        url=None if config.direct_database else config.direct_url,
    )
