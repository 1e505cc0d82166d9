"""The setup of each process before it runs attempts."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from django.conf import settings
from django.urls import get_resolver
from django.utils.module_loading import import_string

from backwave_django.conf import Config, GroupSettings
from backwave_django.core.driver.events import AttemptEnded
from backwave_django.core.errors import ConfigurationError
from backwave_django.core.lifecycle.leases import max_database_wait
from backwave_django.jobs.runtime import services
from backwave_django.logs import SafeLogger
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.attempts.atomic import AtomicRunner
from backwave_django.pumps.attempts.environment import InheritedEnvironment
from backwave_django.pumps.attempts.execution import Middleware
from backwave_django.pumps.attempts.runner import AttemptRunner
from backwave_django.pumps.attempts.scope import AttemptScopes
from backwave_django.pumps.clock import SystemClock
from backwave_django.pumps.event_loop.executor import SyncCallExecutor
from backwave_django.pumps.reporting.attempt_log import AttemptLogger, AttemptObserver
from backwave_django.pumps.reporting.deferred_writes import DeferredWrites
from backwave_django.pumps.reporting.error_tracker import ErrorTracker
from backwave_django.pumps.reporting.progress import ProgressBuffer
from backwave_django.pumps.sessions.connections import AttemptConnections
from backwave_django.store.opening import default_store

logger = SafeLogger("backwave.pump")


def build_attempt_runner(
    group: GroupSettings,
    *,
    config: Config,
    clock: SystemClock,
    progress: ProgressBuffer,
    connections: AttemptConnections,
    environment: InheritedEnvironment,
    error_tracker: ErrorTracker,
    middleware: Sequence[Middleware],
    deferred_writes: DeferredWrites | None = None,
    attempt_logger: AttemptLogger | None = None,
    observers: Sequence[AttemptObserver] = (),
    observers_of_calls: Sequence[AttemptObserver] = (),
    own_process: Callable[[Assignment], AttemptEnded | None] | None = None,
    new_sync_calls: Callable[[], SyncCallExecutor] | None = None,
) -> AttemptRunner:
    """Return the runner for the attempts of a group in this process."""
    return AttemptRunner(
        clock=clock,
        scopes=AttemptScopes(
            new_container=services.new_container, connections=connections, environment=environment
        ),
        progress=progress,
        transactions=AtomicRunner(
            progress=progress,
            open_store=partial(default_store, config.database, config=config),
            clock=clock,
            max_wait=max_database_wait(group.lease_duration),
        ),
        middleware=middleware,
        attempt_logger=attempt_logger,
        observers=observers,
        observers_of_calls=observers_of_calls,
        own_process=own_process,
        new_sync_calls=new_sync_calls,
        error_tracker=error_tracker,
        deferred_writes=deferred_writes,
    )


def import_urlconf() -> None:
    """Import the URLconf, because the modules of views may connect receivers that jobs need."""
    try:
        if getattr(settings, "ROOT_URLCONF", None):
            get_resolver().url_patterns  # noqa: B018 - Reading it imports them.
    except Exception:
        logger.warning("could not import ROOT_URLCONF, running jobs without it", exc_info=True)


def load_middleware(paths: Sequence[str]) -> tuple[Any, ...]:
    """Import the middleware at ``paths``.

    Raises ``ConfigurationError`` if an import fails.
    """
    loaded = []
    for path in paths:
        try:
            loaded.append(import_string(path))
        except ImportError as error:
            raise ConfigurationError(
                f'BACKWAVE["MIDDLEWARE"] names {path!r}, which cannot be imported: {error}.',
                "Set the dotted path of a function that takes and returns a handler.",
            ) from error
    return tuple(loaded)
