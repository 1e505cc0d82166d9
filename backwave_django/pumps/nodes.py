"""A node: one process and its pumps, from the first hello to the exit code."""

from __future__ import annotations

import os
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from queue import Empty, SimpleQueue
from typing import TYPE_CHECKING, Any, Final

from django.conf import settings
from django.db import connections
from django.db.utils import Error as DatabaseError
from django.urls import get_resolver
from django.utils.module_loading import import_string

from backwave_django.compat.health_file import HealthFile
from backwave_django.core.errors import ConfigurationError
from backwave_django.core.events import DeadPumpsFound
from backwave_django.core.leases import PumpInfo
from backwave_django.jobs import services
from backwave_django.jobs.ids import new_id
from backwave_django.jobs.registry import registry
from backwave_django.logs import SafeLogger
from backwave_django.pumps.activity import Activity
from backwave_django.pumps.atomic import Transactions
from backwave_django.pumps.attempts import Attempts
from backwave_django.pumps.clock import SystemClock
from backwave_django.pumps.deaths import dead_pumps
from backwave_django.pumps.event_loop.errands import Errands, ErrandThreads
from backwave_django.pumps.event_loop.loops import EventLoops
from backwave_django.pumps.forks import default_sigterm_in_forks
from backwave_django.pumps.hints import HintSource
from backwave_django.pumps.identity import this_process
from backwave_django.pumps.inbox import Inbox
from backwave_django.pumps.joblog import keep_log_lines
from backwave_django.pumps.plans import driver_config
from backwave_django.pumps.progress import ProgressBoard
from backwave_django.pumps.pump import Pump
from backwave_django.pumps.restarts import Restarts
from backwave_django.pumps.scope import Scopes
from backwave_django.pumps.sessions.carried import CarriedConnections
from backwave_django.pumps.sessions.connections import AttemptConnections
from backwave_django.pumps.sessions.stacks import Sessions
from backwave_django.pumps.sessions.threads import close_with_threads
from backwave_django.pumps.shutdown import ABANDONED, DRAINED, HALTED, Shutdown, StopSignals
from backwave_django.pumps.systemd import ServiceManager
from backwave_django.pumps.tally import Tally
from backwave_django.pumps.tracing import Tracing
from backwave_django.store.opening import default_store, observed, open_pump_store
from backwave_django.store.sync import greet_with_schedules

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from datetime import datetime

    from backwave_django.conf import Config, GroupSettings
    from backwave_django.core.events import AttemptEnded
    from backwave_django.pumps.activity import AttemptObserver
    from backwave_django.pumps.attempts import Assignment
    from backwave_django.pumps.exchange import PumpStore
    from backwave_django.pumps.execution import Middleware
    from backwave_django.pumps.identity import Identity
    from backwave_django.pumps.own_process import OwnProcesses
    from backwave_django.pumps.plans import NodePlan
    from backwave_django.pumps.systemd import Manager

logger = SafeLogger("backwave.pump")

#: How often pumps may halt within a time before their process ends.
MOST_HALTS: Final = 5
WINDOW_SECONDS: Final = 600.0
#: How often the main thread looks after its pumps when nothing happens.
_LOOK_SECONDS: Final = 1.0
_JOIN_SECONDS: Final = 5.0


class Node:
    """The pumps of one process. ``run`` once, from the main thread if signals are to be heard.

    Without ``own_processes``, all attempts run in this process. ``manager`` hears that the pumps
    run, instead of systemd.
    """

    def __init__(
        self,
        plan: NodePlan,
        *,
        config: Config,
        own_processes: OwnProcesses | None = None,
        manager: Manager | None = None,
    ) -> None:
        import_urls()
        self._plan = plan
        self._config = config
        self._own_processes = own_processes
        self._identity = this_process()
        self._news: SimpleQueue[Pump] = SimpleQueue()
        self._sessions = Sessions()
        self._loops = EventLoops()
        self._middleware = load_middleware(config.middleware)
        first = (plan.groups[0], 1)
        self._makers = [
            partial(self._pump, group, number, first=(group, number) == first)
            for group in plan.groups
            for number in range(1, group.pumps + 1)
        ]
        #: The pumps in their places. One that is started again after a halt is another pump.
        self.pumps: list[Pump] = [make() for make in self._makers]
        self._halts = Restarts(most=MOST_HALTS, window_seconds=WINDOW_SECONDS)
        self._restarts: list[tuple[float, Pump]] = []
        self._gave_up = False
        self._clock = SystemClock()
        self._health_file = plan.health_file and HealthFile(plan.health_file)
        self._manager = manager or ServiceManager()
        self._shutdown = Shutdown(self.pumps, clock=self._clock)
        #: Asks all pumps to finish what they run and to end. Safe in a signal handler.
        self.drain = self._shutdown.begin

    def run(self, *, ends_process: bool = False) -> int:
        """Run until all pumps have ended for good; return the exit code.

        With ``ends_process`` no signal is heard after that: the caller ends with this code.
        """
        keep_log_lines()
        close_with_threads()
        self._find_dead_pumps()
        with default_sigterm_in_forks(), ExitStack() as stack:
            signals = StopSignals(first=self.drain, ends_process=ends_process)
            stack.enter_context(signals)
            if self._config.hints:
                stack.enter_context(HintSource(self._config, self.pumps))
            for pump in self.pumps:
                pump.start()
            left = set(self.pumps)
            while (left or self._restarts) and self._shutdown.goes_on(left):
                try:
                    pump = self._news.get(timeout=_LOOK_SECONDS)
                except Empty:
                    self._sessions.close_resting()
                else:
                    left.discard(pump)
                    self._ended(pump)
                left.update(self._restarted())
                self._loops.warn_if_blocked()
                self._tell()
            signals.ignore()
            for pump in set(self.pumps) - left:
                pump.join(seconds=_JOIN_SECONDS)
            self._tell()
            self._loops.close()
            self._sessions.close()
            if self._own_processes is not None:
                self._own_processes.close()
        return self._exit_code(stuck=bool(left))

    def pids(self) -> tuple[int, ...]:
        """Return the id of this process."""
        return (self._identity.pid,)

    def _ended(self, pump: Pump) -> None:
        """Plan to start a pump again that halted, unless pumps have halted too often."""
        if pump.ending is None or not pump.ending.problem or self._shutdown.asked:
            return
        now = self._clock.mark()
        wait = self._halts.wait_after(at=now)
        if wait is None:
            text = "pumps halted %d times in %d minutes, shutting down this process"
            logger.error(text, MOST_HALTS, WINDOW_SECONDS // 60)
            self._gave_up = True
            self.drain()
        else:
            logger.info("%s: starting again in %d s", pump.name, wait)
            self._restarts.append((now + wait, pump))

    def _restarted(self) -> list[Pump]:
        """Start the pumps whose time has come; none while the process shuts down."""
        now = self._clock.mark()
        if self._shutdown.asked:
            self._restarts.clear()
        started = []
        for planned in [each for each in self._restarts if each[0] <= now]:
            self._restarts.remove(planned)
            place = self.pumps.index(planned[1])
            pump = self.pumps[place] = self._makers[place]()
            pump.start()
            if self._shutdown.asked:  # by a signal that came before the pump was in its place
                pump.drain()
            started.append(pump)
        return started

    def _tell(self) -> None:
        """Tell the service manager how this process is, and the log what was left out of it."""
        self._manager.alive()
        if self._shutdown.asked:
            self._manager.stopping()
        elif all(pump.vitals.is_well() for pump in self.pumps):
            self._manager.ready()
        if self._health_file is not None and all(pump.vitals.is_well() for pump in self.pumps):
            self._health_file.touch()
        for pump in self.pumps:
            pump.attempts.activity.catch_up()

    def _exit_code(self, *, stuck: bool) -> int:
        if self._gave_up:
            return HALTED
        endings = [pump.ending for pump in self.pumps if pump.ending is not None]
        left = any(each.problem or each.abandoned or each.unrecorded for each in endings)
        return ABANDONED if stuck or left else DRAINED

    def _pump(self, group: GroupSettings, number: int, *, first: bool) -> Pump:
        clock, inbox, progress, tally = SystemClock(), Inbox(), ProgressBoard(), Tally()
        if self._config.services is not None:
            services.registry()  # what is wrong with it ends the command, not the first job
        processes = self._own_processes
        info = _info(group, self._identity, clock=clock)
        name = f"backwave-{group.name}-{number}"
        attempt_connections = AttemptConnections(
            self._sessions if group.connections == "fresh" else None,
            slots=group.pool_size * group.pumps,
        )
        config = driver_config(
            group,
            pump_id=info.id,
            stop=self._plan.stop,
            purges=self._config.retention.deletes and group.name not in self._config.without_purge,
        )
        if not all(getattr(each, "async_capable", False) for each in self._middleware):
            config = replace(config, on_loop=frozenset())  # async jobs run on threads then
        threads = ErrandThreads(name=name, most=min(group.async_threads, group.pool_size))
        return Pump(
            name=name,
            config=config,
            info=info,
            open_store=lambda: self._store(group),
            clock=clock,
            attempts=make_attempts(
                group,
                config=self._config,
                clock=clock,
                progress=progress,
                connections=attempt_connections,
                new_errands=lambda: Errands(threads, CarriedConnections(attempt_connections)),
                middleware=self._middleware,
                activity=Activity(info),
                observers=[tally, Tracing(group=group.name)],
                own_process=None
                if processes is None
                else partial(processes.run, clock=clock, progress=progress),
            ),
            inbox=inbox,
            progress=progress,
            tally=tally,
            loops=self._loops,
            ended=self._news.put,
            greeting=_greet if first else None,
        )

    def _store(self, group: GroupSettings) -> PumpStore:
        return open_pump_store(
            self._config.database,
            observed(self._config.store_settings),
            application_name=f"backwave:{group.name}:{os.getpid()}",
            lease_duration=group.lease_duration,
        )

    def _find_dead_pumps(self) -> None:
        """Tell the first pump of those of this host whose process is gone."""
        try:
            dead = dead_pumps(using=self._config.database)
        except DatabaseError as error:
            # Their leases lapse in any case; here it would only have gone faster.
            logger.warning("could not check this host for dead pumps: %s", error)
            return
        finally:
            # Whoever looked has a connection open that nobody will use again.
            connections.close_all()
        if dead:
            logger.warning("dead pumps on this host: %d, recovering their jobs", len(dead))
            self.pumps[0].inbox.put(DeadPumpsFound(pumps=dead))


def make_attempts(
    group: GroupSettings,
    *,
    config: Config,
    clock: SystemClock,
    progress: ProgressBoard,
    connections: AttemptConnections,
    middleware: Sequence[Middleware],
    activity: Activity | None = None,
    observers: Sequence[AttemptObserver] = (),
    own_process: Callable[[Assignment], AttemptEnded | None] | None = None,
    new_errands: Callable[[], Errands] | None = None,
) -> Attempts:
    """Return what runs the attempts of a group in this process."""
    return Attempts(
        clock=clock,
        scopes=Scopes(new_container=services.new_container, connections=connections),
        progress=progress,
        transactions=Transactions(
            progress=progress,
            open_store=partial(default_store, config.database, config=config),
            clock=clock,
            patience=group.lease_duration / 6,
        ),
        middleware=middleware,
        activity=activity,
        observers=observers,
        own_process=own_process,
        new_errands=new_errands,
    )


def import_urls() -> None:
    """Import the URLconf, because the modules of views may connect receivers that jobs need."""
    try:
        if getattr(settings, "ROOT_URLCONF", None):
            get_resolver().url_patterns  # noqa: B018 - Reading it imports them.
    except Exception:
        logger.warning("could not import ROOT_URLCONF, running jobs without it", exc_info=True)


def load_middleware(paths: Sequence[str]) -> tuple[Any, ...]:
    """Return the middleware at ``paths``. Raises ``ConfigurationError`` for one that is not."""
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


def _greet(store: PumpStore, now: datetime) -> None:
    """Bring into the database the schedules that this code declares and that are missing there."""
    greet_with_schedules(store, only_missing=not settings.DEBUG, now=now)


def _info(group: GroupSettings, identity: Identity, *, clock: SystemClock) -> PumpInfo:
    return PumpInfo(
        id=new_id(),
        group=group.name,
        node=identity.node,
        hostname=identity.hostname,
        pid=identity.pid,
        boot_id=identity.boot_id,
        pid_namespace=identity.pid_namespace,
        version=identity.version,
        queues=tuple(group.queues),
        pool_size=group.pool_size,
        lease_duration=group.lease_duration,
        wire_names=registry.known(),
        settings=group.by_key(changed=True),
        started_at=clock.now(),
    )
