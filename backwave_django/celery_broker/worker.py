"""The start and end of a process that runs tasks, as Celery's worker announces them."""

from __future__ import annotations

import os
from contextlib import contextmanager, nullcontext
from functools import cache
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

from celery import signals
from celery.result import denied_join_result
from celery.utils.imports import symbol_by_name
from django.db import connections

from backwave_django.celery_broker.apps import BrokerOptions
from backwave_django.celery_broker.messages import HOSTNAME
from backwave_django.jobs.declare.registry import Prefork

if TYPE_CHECKING:
    from collections.abc import Iterator

    from backwave_django.jobs.declare.registry import Notice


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


def prefork_of(app: Any) -> Prefork | None:
    """Return the pool of an app that has chosen ``prefork``. Raises ``InvalidOption``."""
    conf = app.conf
    if BrokerOptions.read(conf.broker_transport_options).pool != "prefork":
        return None
    return Prefork(
        processes=int(conf.worker_concurrency or 0) or os.cpu_count() or 1,
        max_jobs=int(conf.worker_max_tasks_per_child or 0) or None,
        max_memory=int(conf.worker_max_memory_per_child or 0) * 1024 or None,
    )


@contextmanager
def running(app: Any, *, is_main: bool, runs_tasks: bool) -> Iterator[Notice]:
    """Send the signals of a worker's main process, those of a process of its pool, or both."""
    worker = prepare(app)

    @cache
    def announce_shutdown() -> None:
        if is_main:
            signals.worker_shutting_down.send(
                sender=HOSTNAME, sig="SIGTERM", how="Warm", exitcode=0
            )
            connections.close_all()

    if runs_tasks:
        app.loader.init_worker_process()
        signals.worker_process_init.send(sender=None)
    if is_main:
        signals.worker_ready.send(sender=worker)
    connections.close_all()  # No receiver's connection may stay open while this thread only waits.
    # With one slot, a task that waits for another may wait forever. Celery refuses the call.
    is_in_pool = runs_tasks and not is_main and prefork_of(app) is not None
    try:
        with denied_join_result() if is_in_pool else nullcontext():
            yield announce_shutdown
    finally:
        announce_shutdown()
        if runs_tasks:
            signals.worker_process_shutdown.send(sender=None, pid=os.getpid(), exitcode=0)
        if is_main:
            signals.worker_shutdown.send(sender=worker)
