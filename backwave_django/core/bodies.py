"""Running bodies: asking them to stop, giving up on them, and taking their slots back."""

from __future__ import annotations

from datetime import timedelta
from typing import TYPE_CHECKING

from backwave_django.core import commands as c
from backwave_django.core import verdicts
from backwave_django.core.bounds import SLOT_GRACE
from backwave_django.core.held_leases import Attempt
from backwave_django.core.outcomes import OutcomeKind
from backwave_django.core.suspicion import Suspicion

if TYPE_CHECKING:
    from datetime import datetime
    from uuid import UUID

    from backwave_django.core import events as e
    from backwave_django.core.checkpoints import Setbacks
    from backwave_django.core.groups import DriverConfig
    from backwave_django.core.held_leases import HeldLeases
    from backwave_django.core.jobs import LeasedJob


class Bodies:
    """What the driver does to bodies that run, and when it has to look at them again.

    ``look_at`` lies at or before the next time-out or slot replacement; it may be early, which
    costs one look. ``news_at`` is the same for the next exchange of news.
    """

    def __init__(self, *, holdings: HeldLeases, config: DriverConfig) -> None:
        self._held = holdings
        self._config = config
        self._suspicion = Suspicion(config.own_process, on_loop=config.on_loop)
        self.look_at: datetime | None = None
        self.news_at: datetime | None = None

    def configure(self, config: DriverConfig) -> None:
        """Use the job types of ``config`` from now on."""
        self._config = config
        self._suspicion.configure(config.own_process, on_loop=config.on_loop)

    def begin(self, jobs: tuple[LeasedJob, ...], *, now: datetime) -> tuple[c.Execute, ...]:
        """Give each job to a slot, and some of them a process of their own."""
        if not jobs:
            return ()
        if self.news_at is None and self._config.news_interval is not None:
            self.news_at = now + self._config.news_interval
        apart = []
        for job in jobs:
            attempt = self._held.running[job.lease_id] = Attempt(job, now)
            if self._suspicion.holds_for(job, now=now):
                apart.append(job.lease_id)
            else:
                self._start_timeout(attempt, now=now)
        return (c.Execute(jobs=jobs, own_process=frozenset(apart)),)

    def began(self, lease_id: UUID, *, now: datetime) -> None:
        """Let the timeout of a body run from now on."""
        if attempt := self._held.running.get(lease_id):
            self._start_timeout(attempt, now=now)

    def _start_timeout(self, attempt: Attempt, *, now: datetime) -> None:
        timeout = self._config.timeout_of(attempt.job)
        if timeout is not None:
            attempt.timeout_at = now + timeout
            self._look_by(attempt.timeout_at)

    def ended(
        self,
        event: e.AttemptReported,
        job: LeasedJob,
        *,
        signalled: c.CancelReason | None,
        now: datetime,
    ) -> None:
        """Decide what becomes of a job whose body has ended, and keep that for the next report."""
        outcome = verdicts.judge(event, job=job, signalled=signalled, now=now)
        if outcome.kind is OutcomeKind.CRASHED:
            self._suspicion.falls_on(job.wire_name, now=now)
        self._held.buffered[event.lease_id] = outcome

    def signal(self, lease_id: UUID, reason: c.CancelReason) -> tuple[c.Command, ...]:
        """Ask a body to stop. What an operator wants is not overruled by a drain."""
        attempt = self._held.running.get(lease_id)
        if attempt is None or attempt.void or attempt.signalled is reason:
            return ()
        if attempt.signalled is c.CancelReason.OPERATOR and reason is c.CancelReason.DRAIN:
            return ()
        attempt.signalled = reason
        return (c.SignalCancel(lease_id=lease_id, reason=reason),)

    def signal_all(self, reason: c.CancelReason) -> tuple[c.Command, ...]:
        """Ask every body whose end still counts to stop."""
        leases = [attempt.job.lease_id for attempt in self._held.live()]
        return tuple(command for lease in leases for command in self.signal(lease, reason))

    def lose(self, lease_id: UUID) -> tuple[c.Command, ...]:
        """The lease is lost: forget its outcome, and let its body know."""
        self._held.buffered.pop(lease_id, None)
        self._held.busy.pop(lease_id, None)
        signal = self.signal(lease_id, c.CancelReason.LEASE_LOST)
        if not signal:
            return ()
        self._held.running[lease_id].void = True
        return (*signal, c.Abandon(lease_id=lease_id))

    def committed(self, lease_id: UUID) -> None:
        """The outcome is in: forget the body, and what was decided without it meanwhile."""
        holdings = self._held
        for held in (holdings.running, holdings.buffered, holdings.busy):
            held.pop(lease_id, None)
        holdings.replaced.discard(lease_id)

    def recount(self, lease_id: UUID, *, setbacks: Setbacks) -> None:
        """Note what counts against a running job by now."""
        attempt = self._held.running.get(lease_id)
        if attempt is not None:
            attempt.job = attempt.job._replace(**setbacks._asdict())

    def release(self, *, now: datetime) -> None:
        """Turn every body whose end still counts into a release, and stop waiting for it."""
        for attempt in tuple(self._held.live()):
            attempt.void = True
            self._held.buffered[attempt.job.lease_id] = verdicts.released(
                attempt.job, started_at=attempt.started_at, ran=True, now=now
            )

    def overdue(self, *, now: datetime) -> tuple[c.Command, ...]:
        """Time bodies out, and replace the slots of those that ignored it."""
        if self.look_at is None or now < self.look_at:
            return ()
        self.look_at = None
        commands: list[c.Command] = []
        for lease_id, attempt in tuple(self._held.running.items()):
            if attempt.replace_at is not None and attempt.replace_at <= now:
                del self._held.running[lease_id]
                self._held.replaced.add(lease_id)
                # In a process of its own, the next one can be ended.
                self._suspicion.falls_on(attempt.job.wire_name, now=now)
                commands.append(c.ReplaceSlot(lease_id=lease_id))
                continue
            if attempt.timeout_at is not None and attempt.timeout_at <= now:
                commands += self._time_out(attempt, now=now)
            self._look_by(attempt.timeout_at)
            self._look_by(attempt.replace_at)
        return tuple(commands)

    def news(self, *, now: datetime) -> tuple[c.Heartbeat, ...]:
        """Return an exchange of news, if one is due. Short jobs never cause one."""
        every = self._config.news_interval
        if every is None or self.news_at is None or now < self.news_at:
            return ()
        oldest = next(self._held.live(), None)
        if oldest is None:
            self.news_at = None
            return ()
        # A start in the future says that the clock was set back.
        if oldest.started_at <= now < oldest.started_at + every:
            self.news_at = oldest.started_at + every
            return ()
        self.news_at = now + every
        leases = tuple(attempt.job.lease_id for attempt in self._held.live())
        return (c.Heartbeat(leases=leases, renews=False),)

    def shift(self, delta: timedelta) -> None:
        """Follow a clock that was set back."""
        self.look_at = self.look_at and self.look_at + delta
        self.news_at = self.news_at and self.news_at + delta
        for attempt in self._held.running.values():
            attempt.timeout_at = attempt.timeout_at and attempt.timeout_at + delta
            attempt.replace_at = attempt.replace_at and attempt.replace_at + delta

    def _time_out(self, attempt: Attempt, *, now: datetime) -> tuple[c.Command, ...]:
        job = attempt.job
        attempt.timeout_at = None
        attempt.replace_at = now + SLOT_GRACE
        signal = self.signal(job.lease_id, c.CancelReason.TIMEOUT)
        after = self._config.timeout_of(job)
        assert after is not None, "without a timeout there is no time for it"
        if signal:
            attempt.void = True
            self._held.buffered[job.lease_id] = verdicts.timed_out(
                job,
                after=after,
                final=job.at_most_once or job.wire_name in self._config.final_timeouts,
                started_at=attempt.started_at,
                now=now,
            )
        return signal

    def _look_by(self, at: datetime | None) -> None:
        if at is not None and (self.look_at is None or at < self.look_at):
            self.look_at = at
