"""Delivers wake-up notifications to the pumps of this process.

Correctness does not depend on them: if all are lost, pumps poll. A notification arrives in one of
three ways: from this process, without the database; from other processes through PostgreSQL's
NOTIFY, on a dedicated connection; or, on SQLite, by watching the file's version. Celery's prefork
pool has a process for each slot, so only its main process listens, and passes notifications on.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from threading import Thread
from typing import Final

from django.db import connections

from backwave_django.conf import Config
from backwave_django.core.driver.events import CancelHinted, JobsDueHinted, SettleHinted
from backwave_django.logs import SafeLogger
from backwave_django.pumps.node.listeners import PostgresListener, SqliteFileWatcher
from backwave_django.pumps.pump.pump import Pump
from backwave_django.store.backends import backend_for_alias
from backwave_django.store.hints import Hint, hub

logger = SafeLogger("backwave.pump")

_JOIN_TIMEOUT_SECONDS: Final = 2.0


@contextmanager
def forward_hints_to_pumps(
    config: Config, pumps: Sequence[Pump], *, listens: bool
) -> Iterator[None]:
    """Put wake-up notifications into the inboxes of the right ``pumps`` while the block runs.

    Without ``listens``, notifications from other processes must arrive through this process's
    ``hub``, which passes them on in memory.
    """

    def is_backing_off() -> bool:
        return all(pump.driver is not None and pump.driver.is_backing_off for pump in pumps)

    on_hint = partial(_forward_hint_to_pumps, pumps)
    with ExitStack() as stack:
        if listens:
            stack.enter_context(listening_for_hints(config, on_hint, is_backing_off=is_backing_off))
        # ``subscribe`` returns the function that ends the subscription.
        stack.callback(hub.subscribe(on_hint))
        yield


@contextmanager
def listening_for_hints(
    config: Config,
    on_hint: Callable[[Hint], None],
    *,
    is_backing_off: Callable[[], bool] = lambda: False,
) -> Iterator[None]:
    """Listen for the notifications of other processes while the block runs.

    A background thread calls ``on_hint`` with each of them.
    """
    with ExitStack() as stack:
        if (listener := _create_listener(config, is_backing_off=is_backing_off)) is not None:
            thread = Thread(
                target=_run_listener, args=(listener, on_hint), name="backwave-hints", daemon=True
            )
            thread.start()
            stack.callback(thread.join, _JOIN_TIMEOUT_SECONDS)
            stack.callback(listener.close)
        yield


def _forward_hint_to_pumps(pumps: Sequence[Pump], hint: Hint) -> None:
    """Give ``hint`` to each pump that it concerns, as an event.

    A hint says that jobs are due, that a running job is to be cancelled, or (``settle``) that the
    children of a finished job are waiting to be scheduled.
    """
    for pump in pumps:
        queues = pump.config.queues
        if hint.settle and (hint.queue is None or hint.queue in queues):
            pump.inbox.put(SettleHinted(is_urgent=hint.settle == "urgent"))
            if not hint.jobs:
                continue
        if hint.cancel:
            pump.inbox.put(CancelHinted())
        elif hint.queue is None:
            # The hint is for any queue, but the event must name one, so we use the pump's first.
            pump.inbox.put(JobsDueHinted(queue=next(iter(queues)), priority=0, jobs=hint.jobs))
        elif hint.queue in queues:
            pump.inbox.put(JobsDueHinted(queue=hint.queue, priority=hint.priority, jobs=hint.jobs))
        else:
            continue
        pump.health_tracker.record_hint_received()


def _run_listener(
    listener: SqliteFileWatcher | PostgresListener, on_hint: Callable[[Hint], None]
) -> None:
    try:
        listener.run(on_hint)
    except Exception:
        logger.exception("stopped listening for wake-up notifications, pumps continue by polling")
    finally:
        connections.close_all()


def _create_listener(
    config: Config, *, is_backing_off: Callable[[], bool]
) -> SqliteFileWatcher | PostgresListener | None:
    database = backend_for_alias(config.database)
    if database.notify is None:
        if database.has_one_writer:
            return SqliteFileWatcher.for_database(using=config.database)
        return None
    if config.is_behind_pooler and not config.direct_database:
        return None  # a transaction pooler would run LISTEN in a shared session
    return PostgresListener(
        using=config.database,
        direct=config.direct_database,
        is_backing_off=is_backing_off,
    )
