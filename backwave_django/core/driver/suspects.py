"""The suspects that wait in a pump's slots for their trials; see ``core.lifecycle.trials``.

To find out which suspect has killed a process, a pump runs only a few trials at once. The more
often a job was lost, the lower its ``at_once``.

A pump has a fixed *room* for trials, which counts as 1. Each trial takes ``1 / at_once`` of it, so
eight trials with ``at_once=8`` fill it, and so does one with ``at_once=1``. A *crowd* is too many
suspects to try one by one.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from datetime import datetime, timedelta
from fractions import Fraction
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.contract import ClaimResult
from backwave_django.core.driver.commands import StartTrials
from backwave_django.core.driver.config import DriverConfig
from backwave_django.core.driver.slots import HeldLeases, WaitingSuspect
from backwave_django.core.lifecycle.crashes import LOSSES_BEFORE_RUNNING_ALONE
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.trials import (
    FIRST_TRIAL,
    MAX_TRIAL_DURATION,
    MAX_TRIAL_POSTPONEMENT,
    MAX_TRIAL_WAIT,
    SECOND_TRIAL,
    TrialLimits,
    TrialRequest,
    TrialResult,
    TrialStage,
    choose_trial_limits,
)
from backwave_django.core.limits.permits import StrictRate

#: How often a pump tries to start suspects. Nothing tells it that another pump's trial has ended.
_CHECK_INTERVAL: Final = timedelta(milliseconds=500)


class _Trial(NamedTuple):
    """A running suspect. Each takes ``1 / limits.at_once`` of its pump's room for trials."""

    limits: TrialLimits
    has_process: bool
    started_at: datetime


class AdmittedSuspects(NamedTuple):
    """The suspects to start, their strict rates, and the leases for which no process is left."""

    jobs: tuple[LeasedJob, ...]
    strict_rates: Mapping[UUID, tuple[StrictRate, ...]]
    without_process: frozenset[UUID]


class TrialScheduler:
    """Decides when a pump's waiting suspects start, or go back to the queue."""

    def __init__(self, holdings: HeldLeases, *, now: datetime) -> None:
        self._held = holdings
        self.running: dict[UUID, _Trial] = {}
        #: When a suspect last started because there was room for it.
        self._last_turn_at = now
        #: When each key's token bucket would be full again, if it counted only these trials.
        self._full_at: dict[str, datetime] = {}
        self.check_at = now

    def add(
        self,
        jobs: Iterable[LeasedJob],
        claim: ClaimResult,
        *,
        on_loop: frozenset[str],
        now: datetime,
    ) -> None:
        """Let claimed suspects wait, and choose the limits of their trials.

        ``on_loop`` names the async job types. The suspects that are already waiting may now be part
        of a crowd, so their limits are chosen again. ``at_once`` never falls, so a crowd does not
        slow down as its members start.
        """
        waiting = self._held.waiting
        for job in jobs:
            charges = claim.charges.get(job.lease_id, ())
            waiting[job.lease_id] = WaitingSuspect(
                job,
                claim.strict_rates.get(job.lease_id, ()),
                claimed_at=now,
                charges=tuple(charge for charge in charges if not charge.rate.strict),
            )
        counts = Counter(suspect.job.lost for suspect in waiting.values())
        for suspect in waiting.values():
            job = suspect.job
            limits = choose_trial_limits(
                job, is_async=job.wire_name in on_loop, suspects=counts[job.lost]
            )
            suspect.limits = max(suspect.limits, limits)
        self.check_at = now

    def record_end(self, lease_id: UUID, *, now: datetime) -> None:
        """Note the end of an attempt, which makes room if it was a trial."""
        if self.running.pop(lease_id, None):
            self.check_at = now

    def build_request(self, config: DriverConfig, *, now: datetime) -> tuple[StartTrials, ...]:
        """Return the command that records new waits and starts the next suspects, if any."""
        if now < self.check_at:
            return ()
        self.check_at = now + _CHECK_INTERVAL
        chosen = self._choose_next(now=now) or self._end_long_waits(now=now)
        # A suspect may be both urgent and chosen, and must start only once.
        ready = {each.job.lease_id: each for each in (*self._find_urgent(now=now), *chosen)}
        starting = self._select_within_rates(ready.values(), now=now)
        unrecorded = [each for each in self._held.waiting.values() if not each.is_wait_recorded]
        is_alone = any(suspect.limits.at_once == 1 for suspect in starting)
        request = TrialRequest(
            pump_id=config.pump_id,
            lease_duration=config.lease_duration,
            waiting=self._held.calls.with_followers(each.job.lease_id for each in unrecorded),
            starting=self._held.calls.with_followers(each.job.lease_id for each in starting),
            stage=TrialStage.RUNNING_ALONE if is_alone else TrialStage.RUNNING,
            windows=config.declared.windows,
        )
        return (StartTrials(request=request),) if unrecorded or starting else ()

    def record_result(
        self, request: TrialRequest, result: TrialResult, *, now: datetime
    ) -> AdmittedSuspects:
        """Return the suspects that the store has let start, unless they were released meanwhile.

        The suspects that the store has refused go back to the queue. So do all waiting ones, with a
        delay, if another pump's trial has been in their way for ``MAX_TRIAL_WAIT``.
        """
        held = self._held
        for suspect in filter(None, map(held.waiting.get, request.waiting)):
            suspect.is_wait_recorded = True
        if result.refused:
            held.release_waiting(held.calls.find_leaders(result.refused), now=now)
            self.check_at = now
        if result.blocked_since and now - result.blocked_since >= MAX_TRIAL_WAIT:
            self._postpone(list(held.waiting), blocked_since=result.blocked_since, now=now)
        started = [held.waiting.pop(each) for each in result.started if each in held.waiting]
        # Trials with the same limits share ``limits.processes``. Any further ones get no process.
        processes = Counter(trial.limits for trial in self.running.values() if trial.has_process)
        self._full_at = {key: at for key, at in self._full_at.items() if at > now}
        for suspect in started:
            _take_tokens(self._full_at, suspect, now=now)
            has_process = processes[suspect.limits] < suspect.limits.processes
            processes[suspect.limits] += has_process
            self.running[suspect.job.lease_id] = _Trial(suspect.limits, has_process, now)
        jobs = tuple(each.job._replace(expires_at=result.expires_at) for each in started)
        return AdmittedSuspects(
            jobs,
            {each.job.lease_id: each.strict_rates for each in started if each.strict_rates},
            frozenset(job.lease_id for job in jobs if not self.running[job.lease_id].has_process),
        )

    def shift_deadlines(self, delta: timedelta) -> None:
        """Shift the stored times after the clock was set back."""
        self.check_at += delta
        self._last_turn_at += delta
        self._full_at = {key: at + delta for key, at in self._full_at.items()}
        for suspect in self._held.waiting.values():
            suspect.claimed_at += delta

    def _count_trials(self, *, now: datetime) -> Counter[int]:
        """Count the trials that take up room, by how many of their kind may run at once."""
        return Counter(
            trial.limits.at_once
            for lease_id, trial in self.running.items()
            if lease_id in self._held.running and now - trial.started_at < MAX_TRIAL_DURATION
        )

    def _choose_next(self, *, now: datetime) -> list[WaitingSuspect]:
        """Return the suspects for which there is room. The least suspicious go first."""
        trials = self._count_trials(now=now)
        room = Fraction(1) - sum(Fraction(count, at_once) for at_once, count in trials.items())
        waiting = self._held.waiting.values()
        chosen = []
        # A suspect that waits for its second trial was lost in its first, perhaps because so many
        # trials at once take too much memory. First trials then leave half of the room free.
        is_wary = any(suspect.limits == SECOND_TRIAL for suspect in waiting)
        # Among suspects with as many losses, those with a deadline go first.
        for suspect in sorted(waiting, key=lambda each: (each.job.lost, not each.job.deadline)):
            room -= Fraction(1, suspect.limits.at_once)
            must_stay_free = Fraction(1, 2) if is_wary and suspect.limits == FIRST_TRIAL else 0
            if room < must_stay_free:
                break
            chosen.append(suspect)
            self._last_turn_at = now
        return chosen

    def _find_urgent(self, *, now: datetime) -> list[WaitingSuspect]:
        """Return the suspects that start without room, as they are halfway to their deadlines."""
        # Nothing starts beside a trial that must run alone, which is one with ``at_once == 1``.
        if 1 in self._count_trials(now=now):
            return []
        return [
            suspect
            for suspect in self._held.waiting.values()
            if (deadline := suspect.job.deadline)
            and suspect.job.lost < LOSSES_BEFORE_RUNNING_ALONE
            # At the next check, it will have waited for as long as it has left.
            and deadline - self.check_at <= self.check_at - suspect.claimed_at
        ]

    def _select_within_rates(
        self, suspects: Iterable[WaitingSuspect], *, now: datetime
    ) -> list[WaitingSuspect]:
        """Return the suspects that may start now under their normal (not strict) rates.

        A rate has spaced out their claims, but they have waited since, and could all start in one
        burst. So unless it was claimed just now, each needs a token from the pump's own buckets,
        ``_full_at``. This works on a copy, because a token is only used up once the store has let
        the trial start.
        """
        full_at = dict(self._full_at)
        selected = []
        for suspect in suspects:
            if all(
                now < suspect.claimed_at + charge.rate.interval  # The claim's token still counts.
                or charge.rate.available_tokens(full_at.get(charge.limit_key), now=now)
                for charge in suspect.charges
            ):
                _take_tokens(full_at, suspect, now=now)
                selected.append(suspect)
        return selected

    def _end_long_waits(self, *, now: datetime) -> list[WaitingSuspect]:
        """Return the suspects that start although there is no room.

        There are none before the *stall*, which is when no suspect has had a turn for
        ``MAX_TRIAL_WAIT``. From then on, suspects that must run alone go back to the queue, and so
        do all others while a trial is running alone.
        """
        stalled_at = self._last_turn_at + MAX_TRIAL_WAIT
        waiting = self._held.waiting
        if now < stalled_at:
            return []
        is_one_alone = 1 in self._count_trials(now=now)
        postponed = [
            lease_id
            for lease_id, suspect in waiting.items()
            if is_one_alone or suspect.job.lost >= LOSSES_BEFORE_RUNNING_ALONE
        ]
        self._postpone(postponed, blocked_since=self._last_turn_at, now=now)
        # A suspect that was claimed before the stall starts once it has waited for
        # ``MAX_TRIAL_WAIT`` itself. So such suspects keep the intervals at which they were claimed,
        # which a rate limit may have set. Those that were claimed later start at once.
        return [
            suspect
            for suspect in waiting.values()
            if not now - MAX_TRIAL_WAIT < suspect.claimed_at < stalled_at
        ]

    def _postpone(self, lease_ids: list[UUID], *, blocked_since: datetime, now: datetime) -> None:
        """Send waiting suspects back to the queue, for as long as they have been blocked so far.

        The delay is at most ``MAX_TRIAL_POSTPONEMENT``, and half the time left until a deadline.
        """
        longest = min(now - blocked_since, MAX_TRIAL_POSTPONEMENT)
        for lease_id in lease_ids:
            deadline = self._held.waiting[lease_id].job.deadline
            delay = min(longest, (deadline - now) / 2) if deadline else longest
            self._held.release_waiting([lease_id], due_at=now + delay, now=now)


def _take_tokens(full_at: dict[str, datetime], suspect: WaitingSuspect, *, now: datetime) -> None:
    for charge in suspect.charges:
        key = charge.limit_key
        full_at[key] = charge.rate.full_at_after_starts(full_at.get(key), 1, now=now)
