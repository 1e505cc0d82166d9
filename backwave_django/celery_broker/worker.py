"""Sends the signals that a Celery worker sends when its processes start and end.

It also sets up logging as that worker would, and reads the settings of its prefork pool.

Two flags give the role of a process. The supervisor of a prefork pool ``is_main``, and a process of
a pool or of a single job ``runs_tasks``. A worker without a prefork pool has both roles.
"""

import faulthandler
import logging
import os
import signal
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, redirect_stderr, redirect_stdout, suppress
from functools import cache
from threading import current_thread, main_thread
from types import SimpleNamespace
from typing import Any, Final

from celery import signals
from celery.app.log import TaskFormatter
from celery.fixups.django import DjangoFixup
from celery.result import denied_join_result
from celery.utils import sysinfo
from celery.utils.imports import symbol_by_name
from celery.utils.log import LoggingProxy, mlevel
from django.db import connections

from backwave_django.celery_broker import broadcasts
from backwave_django.celery_broker.apps import BrokerOptions, django_setting_name
from backwave_django.celery_broker.fallback_log import add_fallback_handler, has_handler
from backwave_django.celery_broker.messages import HOSTNAME
from backwave_django.conf import get_config
from backwave_django.core.errors import InvalidOption
from backwave_django.jobs.declare.registry import PreforkPoolSettings, ShutdownNotifier
from backwave_django.logs import FALLBACK_HANDLER

#: The file descriptor, because ``sys.stderr`` may lead to a logger.
_STDERR_FD: Final = 2


class FakeWorker:
    """A stand-in for Celery's worker, as the sender of signals and the parent of boot steps."""

    hostname = HOSTNAME
    pool_cls = "threads"

    def __init__(self, app: Any) -> None:
        self.app = app
        self.steps: list[object] = []
        self.task_consumer = SimpleNamespace(queues=list(app.amqp.queues.values()))


def import_tasks(app: Any) -> None:
    """Import the modules of an app's tasks, as its worker would."""
    # Celery's support for Django would set it up again, and close connections around each task.
    for fixup in app._fixups:  # noqa: SLF001 - no public list
        if isinstance(fixup, DjangoFixup):
            # ``bool`` serves as a function that does nothing.
            fixup.worker_fixup = SimpleNamespace(validate_models=bool, install=bool)
    app.loader.import_default_modules()
    app.finalize()


def get_custom_boot_steps(app: Any) -> list[Any]:
    """Return the classes of the project's own boot steps."""
    return [symbol_by_name(step) for step in (*app.steps["worker"], *app.steps["consumer"])]


@cache
def run_worker_init(app: Any) -> FakeWorker:
    """Send the signals and load the steps that a Celery worker does before its pool starts."""
    add_fallback_handler()
    worker = FakeWorker(app)
    signals.celeryd_init.send(sender=HOSTNAME, instance=worker, conf=app.conf, options={})
    app.loader.init_worker()
    signals.worker_init.send(sender=worker)
    if _should_set_up_logging(app):
        _set_up_logging(app)
    # Steps connect receivers when they are made, and Celery holds receivers weakly.
    worker.steps = [step(worker) for step in get_custom_boot_steps(app)]
    signals.celeryd_after_setup.send(sender=HOSTNAME, instance=worker, conf=app.conf)
    return worker


def _should_set_up_logging(app: Any) -> bool:
    """Return whether the app has a prefork pool, and leaves the setup of logging to its worker.

    As in Celery, a project takes that setup over by connecting to ``setup_logging``.
    """
    return get_prefork_settings(app) is not None and not signals.setup_logging.receivers


def _set_up_logging(app: Any) -> None:
    """Give Celery's loggers a handler unless ``LOGGING`` does, and let the project add its own.

    As in Celery, a receiver finds a handler on the logger that it is given.
    """
    root, celery_logger, task_logger = map(logging.getLogger, (None, "celery", "celery.task"))
    level = celery_logger.getEffectiveLevel()
    conf = app.conf
    log_format = conf.worker_log_format
    task_format = conf.worker_task_log_format
    # Each ``after_setup_*`` receiver needs a handler on its logger. Celery's lines need one too,
    # either on the root logger or on their own.
    if signals.after_setup_logger.receivers and not has_handler(root):
        _add_handler(root, log_format)
        # Our lines now reach the root logger's handler, so our fallback would print them twice.
        backwave_logger = logging.getLogger("backwave")
        backwave_logger.handlers = [
            handler for handler in backwave_logger.handlers if handler.name != FALLBACK_HANDLER
        ]
    if not (has_handler(root) or has_handler(celery_logger)):
        _add_handler(celery_logger, log_format).setLevel(level)
    if signals.after_setup_task_logger.receivers and not has_handler(task_logger):
        _add_handler(task_logger, task_format)
        task_logger.propagate = False
    signal_kwargs = {"sender": None, "loglevel": level, "logfile": None, "colorize": False}
    signals.after_setup_logger.send(logger=root, format=log_format, **signal_kwargs)
    signals.after_setup_task_logger.send(logger=task_logger, format=task_format, **signal_kwargs)


def _add_handler(logger: logging.Logger, log_format: str) -> logging.Handler:
    """Give a logger a handler for standard error, in place of any placeholder."""
    handler = logging.StreamHandler(sys.__stderr__)
    handler.setFormatter(TaskFormatter(log_format, use_color=False))
    logger.handlers = [handler]
    return handler


def _print_stacks_on_sigusr1(stack: ExitStack) -> None:
    """Print the stacks of all threads on SIGUSR1 until ``stack`` closes, as Celery does."""
    number = getattr(signal, "SIGUSR1", None)
    if number and current_thread() is main_thread() and signal.getsignal(number) is signal.SIG_DFL:
        signal.signal(number, lambda *_: faulthandler.dump_traceback(_STDERR_FD))
        stack.callback(signal.signal, number, signal.SIG_DFL)


def _redirect_output(app: Any, stack: ExitStack) -> None:
    """Send stdout and stderr to Celery's logger, if that is enabled, until ``stack`` closes."""
    logger = logging.getLogger("celery.redirected")
    level = mlevel(app.conf.worker_redirect_stdouts_level)
    if (
        app.conf.worker_redirect_stdouts
        and _should_set_up_logging(app)
        and logger.isEnabledFor(level)
    ):
        proxy = LoggingProxy(logger, level)
        stack.enter_context(redirect_stdout(proxy))
        stack.enter_context(redirect_stderr(proxy))


def must_choose_pool(app: Any) -> bool:
    """Return whether an app's tasks would run on threads, although the project has not said so."""
    has_threads = not all(group.uses_processes for group in get_config().groups.values())
    return has_threads and app.conf.broker_transport_options.get("pool") is None


def describe_pool_choice(app: Any) -> str:
    """Return the hint for a project that has yet to choose a pool."""
    return (
        f'Set "pool" in {django_setting_name(app, "broker_transport_options")}: "prefork" runs '
        'tasks as a Celery worker does, and "threads" as Backwave 1.8 did without this option.'
    )


def get_prefork_settings(app: Any) -> PreforkPoolSettings | None:
    """Return the app's prefork pool settings, or ``None`` for threads.

    Raises ``InvalidOption``.
    """
    if BrokerOptions.from_transport_options(app.conf.broker_transport_options).pool != "prefork":
        return None
    is_auto = sysinfo.is_auto_concurrency(app.conf.worker_concurrency)
    processes = (
        sysinfo.cpu_budget().count if is_auto else _read_int_setting(app, "worker_concurrency")
    )
    return PreforkPoolSettings(
        processes=processes or os.cpu_count() or 1,
        max_jobs=_read_int_setting(app, "worker_max_tasks_per_child") or None,
        # Celery's setting is in kilobytes.
        max_memory=_read_int_setting(app, "worker_max_memory_per_child") * 1024 or None,
    )


def _read_int_setting(app: Any, setting: str) -> int:
    """Return a Celery setting as an integer, or 0 if it is not set.

    Raises ``InvalidOption``.
    """
    with suppress(TypeError, ValueError, OverflowError):
        if (number := int(app.conf[setting] or 0)) >= 0:
            return number
    raise InvalidOption(setting, app.conf[setting], "must be an integer, 0 or more")


@contextmanager
def _emulate_celery_worker(app: Any, *, is_main: bool, runs_tasks: bool) -> Iterator[None]:
    """Behave like a Celery worker for the duration of the block.

    The process receives control commands, denies ``get()`` in tasks, and logs what tasks print.
    """
    with ExitStack() as stack:
        if is_main:
            stack.enter_context(broadcasts.listen_for_commands(app))
            _print_stacks_on_sigusr1(stack)
        # With one slot, a task that waits for another may wait forever. Celery refuses.
        # The refusal applies to all threads, so it is left out if the pumps run inside another
        # program, whose own code may wait for tasks.
        owns_process = not is_main or (runs_tasks and current_thread() is main_thread())
        if owns_process and get_prefork_settings(app) is not None:
            stack.enter_context(denied_join_result())
        if runs_tasks:
            _redirect_output(app, stack)
        connections.close_all()  # None may stay open while this thread only waits.
        yield


@contextmanager
def worker_lifecycle(app: Any, *, is_main: bool, runs_tasks: bool) -> Iterator[ShutdownNotifier]:
    """Send Celery's start and end signals around the block, for a main or a pool process.

    The block gets a function to call as soon as a shutdown begins. If it does not call that,
    ``worker_shutting_down`` is sent when the block ends.
    """
    worker = run_worker_init(app)

    @cache  # Only the first call has an effect.
    def announce_shutdown() -> None:
        if is_main:
            signals.worker_shutting_down.send(
                sender=HOSTNAME, sig="SIGTERM", how="Warm", exitcode=0
            )
            connections.close_all()

    if runs_tasks:
        app.loader.init_worker_process()
        signals.worker_process_init.send(sender=HOSTNAME)
    if is_main:
        signals.worker_ready.send(sender=worker)
    try:
        with _emulate_celery_worker(app, is_main=is_main, runs_tasks=runs_tasks):
            yield announce_shutdown
    finally:
        announce_shutdown()
        if runs_tasks:
            signals.worker_process_shutdown.send(sender=HOSTNAME, pid=os.getpid(), exitcode=0)
        if is_main:
            signals.worker_shutdown.send(sender=worker)
