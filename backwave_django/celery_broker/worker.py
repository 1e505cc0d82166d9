"""The start and end of a process that runs tasks, as Celery's worker announces them."""

from __future__ import annotations

import os
from contextlib import contextmanager
from functools import cache
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from celery import signals
from celery.utils.imports import symbol_by_name
from django.db import connections

from backwave_django.celery_broker.messages import HOSTNAME

if TYPE_CHECKING:
    from collections.abc import Iterator


class Worker:
    """The sender of a worker's signals, and the parent of its boot steps."""

    hostname = HOSTNAME
    pool_cls = "threads"

    def __init__(self, app: Any) -> None:
        self.app = app
        self.steps: list[object] = []


def import_tasks(app: Any) -> None:
    """Import the modules of an app's tasks, as its worker would."""
    # Celery's support for Django would set it up again, and close connections around each task.
    for fixup in app._fixups:  # noqa: SLF001 - no public list
        if hasattr(fixup, "_worker_fixup"):
            fixup.worker_fixup = SimpleNamespace(validate_models=bool, install=bool)
    app.loader.import_default_modules()
    app.finalize()


def boot_steps(app: Any) -> list[Any]:
    """Return the classes of the project's own boot steps."""
    return [symbol_by_name(step) for step in (*app.steps["worker"], *app.steps["consumer"])]


@cache
def prepare(app: Any) -> Worker:
    """Do what a worker does before it starts its pool."""
    worker = Worker(app)
    signals.celeryd_init.send(sender=HOSTNAME, instance=worker, conf=app.conf, options={})
    app.loader.init_worker()
    signals.worker_init.send(sender=worker)
    # Steps connect receivers when they are made, and Celery holds receivers weakly.
    worker.steps = [step(worker) for step in boot_steps(app)]
    signals.celeryd_after_setup.send(sender=HOSTNAME, instance=worker, conf=app.conf)
    return worker


@contextmanager
def running(app: Any, *, has_pumps: bool) -> Iterator[None]:
    """Send the signals of a process of the pool, and with ``has_pumps`` those of a worker."""
    worker = prepare(app)
    app.loader.init_worker_process()
    signals.worker_process_init.send(sender=None)
    if has_pumps:
        signals.worker_ready.send(sender=worker)
    connections.close_all()  # No receiver's connection may stay open while this thread only waits.
    try:
        yield
    finally:
        if has_pumps:
            signals.worker_shutting_down.send(
                sender=HOSTNAME, sig="SIGTERM", how="Warm", exitcode=0
            )
        signals.worker_process_shutdown.send(sender=None, pid=os.getpid(), exitcode=0)
        if has_pumps:
            signals.worker_shutdown.send(sender=worker)
