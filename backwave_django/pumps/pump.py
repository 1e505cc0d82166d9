"""The pump: the loop around one driver. It obeys and decides nothing.

One thread owns the driver, the inbox's far end and the connection to the store. Other threads only
put events into the inbox.
"""

from __future__ import annotations

import threading
from collections import deque
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final, TypeAlias

from django.db import connections

from backwave_django.core import commands as c
from backwave_django.core import events as e
from backwave_django.core.driver import Driver
from backwave_django.core.errors import StoreError, StoreUnavailable
from backwave_django.core.leases import LeaseHealth
from backwave_django.core.outcomes import Verdict
from backwave_django.core.recorder import Recorder
from backwave_django.logs import SafeLogger
from backwave_django.pumps.activity import fields_of
from backwave_django.pumps.exchange import Exchange, Turn, lost_leases, merged
from backwave_django.pumps.health import Vitals
from backwave_django.pumps.inbox import Inbox
from backwave_django.pumps.recordings import save_recording
from backwave_django.pumps.workers import Workers

if TYPE_CHECKING:
    from collections.abc import Callable
    from datetime import datetime
    from uuid import UUID

    from backwave_django.core.groups import DriverConfig
    from backwave_django.core.jobs import LeasedJob
    from backwave_django.core.leases import BeatAnswer, PumpInfo, PumpStatus
    from backwave_django.pumps.attempts import Attempts
    from backwave_django.pumps.clock import Clock
    from backwave_django.pumps.event_loop.loops import EventLoops
    from backwave_django.pumps.exchange import PumpStore
    from backwave_django.pumps.progress import ProgressBoard
    from backwave_django.pumps.tally import Tally

logger = SafeLogger("backwave.pump")

job_logger = SafeLogger("backwave.job")

#: How many jobs a log line names.
_MOST_NAMED: Final = 10
_MUST_NOT_REPEAT: Final = "they are at_most_once and will be dead-lettered"
_MAY_REPEAT: Final = "they will run again unless they are at_most_once"
#: How long a pump that ends waits for jobs whose ends do not count any more.
_LAST_SECONDS: Final = 0.5

_Errand: TypeAlias = c.Command | Turn | e.Claimed | e.StoreFaulted


@dataclass(frozen=True, slots=True, kw_only=True)
class Ending:
    """How a pump ended.

    ``problem`` is empty unless it halted. ``abandoned`` counts bodies that still run,
    ``unrecorded`` outcomes that no store took.
    """

    problem: str = ""
    abandoned: int = 0
    unrecorded: int = 0


class Pump:
    """One driver at work on a thread of its own.

    ``greeting`` is called once, with the pump's store, when the database first answers; ``ended``
    is called with the pump on its own thread when it is over; ``ending`` says how.
    """

    def __init__(
        self,
        *,
        name: str,
        config: DriverConfig,
        info: PumpInfo,
        open_store: Callable[[], PumpStore],
        clock: Clock,
        attempts: Attempts,
        inbox: Inbox,
        progress: ProgressBoard,
        tally: Tally,
        loops: EventLoops,
        ended: Callable[[Pump], object],
        greeting: Callable[[PumpStore, datetime], object] | None = None,
    ) -> None:
        self.name = name
        self.config = config
        self.info = info
        self.inbox = inbox
        self.attempts = attempts
        self.ending: Ending | None = None
        self.vitals = Vitals(name=name, clock=clock, heartbeat_interval=config.heartbeat_interval)
        #: What decides for this pump, once it works.
        self.driver: Driver | None = None
        self.recorder: Recorder | None = None
        self._clock = clock
        self._open_store = open_store
        self._progress = progress
        self._tally = tally
        self._ended = ended
        self._greeting = greeting
        self._workers = Workers(
            name=name,
            pump_id=info.id,
            size=config.pool_size,
            attempts=attempts,
            inbox=inbox,
            loops=loops,
        )
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)

    def start(self) -> None:
        """Begin. What happens from here on is the pump's own business, until ``ended``."""
        self._thread.start()

    def drain(self) -> None:
        """Ask the pump to finish what it runs and to end. Safe in a signal handler."""
        self.inbox.put(e.DrainRequested())

    @property
    def executing(self) -> int:
        """How many job functions hold a slot."""
        return self._workers.executing

    def join(self, *, seconds: float) -> None:
        """Wait for the pump's thread."""
        self._thread.join(seconds)

    def _run(self) -> None:
        try:
            exchange = Exchange(
                store=self._open_store(),
                clock=self._clock,
                info=self.info,
                vitals=self.vitals,
                status=self._status,
                progress=self._progress,
                tally=self._tally,
                greeting=self._greeting,
            )
            try:
                self._work(exchange)
            except Exception as error:
                logger.exception("%s: halted by an unexpected error", self.name)
                self._halt(exchange, f"{type(error).__name__}: {error}")
            finally:
                self._workers.close()
                exchange.close()
        except Exception as error:
            logger.exception("%s: halted", self.name)
            self.ending = self.ending or Ending(problem=f"{type(error).__name__}: {error}")
        finally:
            connections.close_all()
            self.vitals.over = True
            self._ended(self)

    def _work(self, exchange: Exchange) -> None:
        if self._register(exchange):
            _Loop(pump=self, exchange=exchange, workers=self._workers, clock=self._clock).run()
        else:
            self.ending = Ending()

    def _register(self, exchange: Exchange) -> bool:
        """Say hello, however long the store takes to hear; false when told to drain meanwhile."""
        beat = c.Heartbeat(leases=())  # what stands for contact in the pump's vitals
        held: list[e.Event] = []
        while True:
            try:
                exchange.greet()
            except StoreUnavailable as error:
                exchange.drop()
                self.vitals.faulted((beat,), str(error))
            else:
                self.vitals.answered(beat)
                queues = ", ".join(self.config.queues)
                logger.info(
                    "%s: started with %d slots, serving %s",
                    self.name,
                    self.config.pool_size,
                    queues,
                )
                break
            held += self.inbox.wait(seconds=self.config.poll_interval.total_seconds())
            if any(isinstance(event, e.DrainRequested) for event in held):
                return False
        for event in held:
            self.inbox.put(event)
        return True

    def end(self, command: c.Halt | c.Exit, *, exchange: Exchange) -> None:
        """Do as the driver says: it is over."""
        match command:
            case c.Halt(reason=reason):
                logger.error("%s: halted: %s", self.name, reason)
                self._halt(exchange, reason)
            case c.Exit(abandoned=abandoned, unrecorded=unrecorded):
                if abandoned:
                    abandoned = min(abandoned, self._left_running())
                if abandoned or unrecorded:
                    self.log_left()
                self.ending = Ending(abandoned=abandoned, unrecorded=unrecorded)
                self._retire(exchange, problem="")

    def _left_running(self) -> int:
        """Return how many jobs still run that were told to end. Those that obey need a moment."""
        ends_at = self._clock.mark() + _LAST_SECONDS
        while self._workers.jobs() and (seconds := ends_at - self._clock.mark()) > 0:
            self.inbox.wait(seconds=seconds)
        return len(self._workers.jobs())

    def log_left(self) -> None:
        """Say which jobs are cut off, and which have ended without a database to record it."""
        running = {job.job_id: job for job in self._workers.jobs()}
        fates: dict[str, list[str]] = {}
        for job_id, job in running.items():
            fate = _MUST_NOT_REPEAT if job.at_most_once else "they will run again"
            fates.setdefault(fate, []).append(f"{job.wire_name} {job_id}")
        for job_id in self.driver.unrecorded if self.driver is not None else ():
            if job_id not in running:
                fates.setdefault(_MAY_REPEAT, []).append(str(job_id))
        for fate, names in fates.items():
            count = len(names)
            more = f" and {count - _MOST_NAMED} more" if count > _MOST_NAMED else ""
            text = "%s: stopped without the results of %d jobs; %s: %s%s"
            logger.warning(text, self.name, count, fate, ", ".join(names[:_MOST_NAMED]), more)

    def _halt(self, exchange: Exchange, problem: str) -> None:
        """Stop at once: bodies are asked to end, leases lapse, the registry says why."""
        self._workers.cancel_all(c.CancelReason.HALT)
        self.ending = Ending(problem=problem, abandoned=self._workers.executing)
        if self.recorder is not None:
            version = self.info.version
            save_recording(self.recorder, pump=self.name, problem=problem, version=version)
        exchange.drop()
        self._retire(exchange, problem=problem)

    def _retire(self, exchange: Exchange, *, problem: str) -> None:
        try:
            exchange.retire(problem=problem)
        except StoreError as error:
            logger.warning("%s: could not record that it stopped: %s", self.name, error)

    def _status(self) -> PumpStatus:
        return self.vitals.status(
            executing=self._workers.executing, abandoned=self._workers.abandoned
        )


class _Loop:
    """Events in, commands out, until the driver says that it is over."""

    def __init__(self, *, pump: Pump, exchange: Exchange, workers: Workers, clock: Clock) -> None:
        self._pump = pump
        self._inbox = pump.inbox
        self._vitals = pump.vitals
        self._exchange = exchange
        self._workers = workers
        self._clock = clock
        self._driver = pump.driver = Driver(pump.config, now=clock.now())
        self._recorder = pump.recorder = Recorder(self._driver)
        self._pending: deque[_Errand] = deque()
        #: The leases that the last report has ended.
        self._recorded: frozenset[UUID] = frozenset()

    def run(self) -> None:
        """Go on until ``Exit`` or ``Halt``."""
        while self._goes_on():
            for event in e.together(self._inbox.take() or self._awaited()):
                self._tell(event)
                if not self._goes_on():
                    return

    def _awaited(self) -> list[e.Event]:
        """Say that nothing else is there, and wait for what comes or comes due.

        What is about to be there counts as there.
        """
        ending, seconds = self._workers.settling()
        if seconds > 0:
            events = self._inbox.wait(seconds=seconds, at_least=ending)
            if events:
                return events
        self._workers.spread()
        self._tell(e.InboxEmpty())
        if not self._goes_on() or self._workers.settling()[1] > 0:
            return []  # over, or new short jobs are about to end
        self._workers.spread()
        return self._inbox.wait(seconds=self._seconds(self._driver.wake_at)) or [e.Ticked()]

    def _goes_on(self) -> bool:
        return not self._driver.over

    def _seconds(self, wake_at: datetime | None) -> float:
        assert wake_at is not None, "a driver that is not over has a deadline"
        return self._clock.seconds_until(wake_at)

    def _tell(self, event: e.Event) -> None:
        """Give one event to the driver and carry out what it wants, and what that leads to."""
        self._vitals.ended(event)
        self._step(event)
        while self._pending:
            self._obey(self._pending.popleft())

    def _step(self, event: e.Event) -> None:
        """Put what the driver wants before all that it wanted earlier."""
        commands = self._recorder.step(event, now=self._clock.now())
        if commands:
            self._pending.extendleft(reversed(merged(commands)))

    def _obey(self, command: _Errand) -> None:
        self._workers.spread()
        # A job may hold the lock that the store waits for, and only its timeout would end that.
        timeout_at = self._driver.timeout_at
        self._exchange.limit_lock_wait(None if timeout_at is None else self._seconds(timeout_at))
        match command:
            case Turn():
                first, second = self._exchange.turn(command)
                if second is not None:
                    # The claim's answer comes after all that the report's answer leads to.
                    self._pending.appendleft(second)
                self._answered(first)
            case e.Claimed() | e.StoreFaulted():
                self._answered(command)
            case c.Execute():
                self._workers.execute(
                    command.jobs, own_process=command.own_process, config=self._driver.config
                )
            case c.Halt() | c.Exit():
                self._pending.clear()
                self._pump.end(command, exchange=self._exchange)
            case c.SignalStopping() | c.SignalCancel() | c.Abandon() | c.ReplaceSlot():
                self._signal(command)
            case _:
                asked_at = self._clock.now()
                event = self._exchange.ask(command)
                if isinstance(event, e.HeartbeatReturned):
                    self._note_renewed(event.answer, asked_at=asked_at)
                self._answered(event)

    def _note_renewed(self, answer: BeatAnswer, *, asked_at: datetime) -> None:
        renewed = [r.lease_id for r in answer.renewals if r.health is LeaseHealth.RENEWED]
        until = asked_at + self._pump.info.lease_duration
        self._workers.renewed(renewed, until=until)

    def _answered(self, event: e.Event) -> None:
        """Give an answer to the driver. After a fault the rest of the turn is not asked.

        Leases are renewed first then: a sweep that was to follow could take those of others.
        """
        if isinstance(event, e.StoreFaulted):
            skipped = [one for one in self._pending if isinstance(one, c.StoreCommand)]
            self._pending = deque(one for one in self._pending if one not in skipped)
            event = replace(event, commands=(*event.commands, *skipped))
        if isinstance(event, e.ReportReturned):
            rows = event.answer.rows
            self._recorded = frozenset(r.lease_id for r in rows if r.verdict is Verdict.APPLIED)
        for lease_id in lost_leases(event):
            # A heartbeat that leaves with a report finds no more what that has ended.
            if lease_id not in self._recorded:
                self._tell_refused(lease_id)
        if self._vitals.has_recovered():
            # This brings a heartbeat forward. Until then, probes would call the pump degraded.
            self._inbox.put(e.CancelHinted())
        self._step(event)

    def _signal(
        self, command: c.SignalStopping | c.SignalCancel | c.Abandon | c.ReplaceSlot
    ) -> None:
        workers = self._workers
        match command:
            case c.SignalStopping(patience=patience):
                self._vitals.draining = True
                workers.stop_all(patience)
            case c.SignalCancel(lease_id=lease_id, reason=reason):
                workers.cancel(lease_id, reason)
            case c.Abandon(lease_id=lease_id):
                self._warn(lease_id, "lost its lease; its result will be discarded")
                workers.abandon(lease_id)
            case c.ReplaceSlot(lease_id=lease_id):
                self._warn(lease_id, "did not stop; a new worker takes its slot")
                workers.replace(lease_id)

    def _tell_refused(self, lease_id: UUID) -> None:
        """Log that a finished job's result was discarded."""
        job = self._workers.ended_job(lease_id)
        if job is not None:
            self._warn_of(job, "lost its lease before its result was confirmed; it may run again")

    def _warn(self, lease_id: UUID, what: str) -> None:
        job = self._workers.job_of(lease_id)
        if job is not None:
            self._warn_of(job, what)

    def _warn_of(self, job: LeasedJob, what: str) -> None:
        extra = fields_of(job, pump=self._pump.info)
        job_logger.warning("job %s (%s) %s", job.job_id, job.wire_name, what, extra=extra)
