"""How a pump splits its claims between queues, and when it stops claiming.

Weighted dispatch is smooth weighted round robin: for each slot, every queue gains its weight as
credit. The queue with the most credit takes the slot, and pays the sum of all weights. Over any run
of slots the shares follow the weights, and no queue waits longer than one round.
"""

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import NamedTuple
from zlib import crc32

from backwave_django.core.contract import ClaimAnswer, ClaimRequest
from backwave_django.core.driver.commands import Claim
from backwave_django.core.driver.config import DriverConfig
from backwave_django.core.driver.events import DueHinted


class QueueQuota(NamedTuple):
    """One claim's part of the free slots: at most ``limit`` jobs of ``queues``, in this order."""

    queues: tuple[str, ...]
    limit: int


class Dispatcher:
    """Splits a pump's free slots between its queues by weight, even if a queue is empty."""

    def __init__(self, *, queues: tuple[str, ...], weights: Mapping[str, int] | None) -> None:
        self._queues = queues
        self._weights = weights
        self._credit = dict.fromkeys(queues, 0)

    def shares(self, free: int) -> tuple[QueueQuota, ...]:
        """Divide ``free`` slots among the queues by weight. Other queues may fill unused slots."""
        if self._weights is None or len(self._queues) == 1:
            return (QueueQuota(self._queues, free),)
        slots = dict.fromkeys(self._queues, 0)
        for _ in range(free):
            slots[self._richest(self._weights)] += 1
        return tuple(
            QueueQuota((name, *(other for other in self._queues if other != name)), count)
            for name, count in slots.items()
            if count
        )

    def _richest(self, weights: Mapping[str, int]) -> str:
        for name in self._queues:
            self._credit[name] += weights[name]
        # max() takes the first of equals, so ties go in the order the queues were given.
        name = max(self._queues, key=self._credit.__getitem__)
        self._credit[name] -= sum(weights.values())
        return name


#: The most hinted lanes that are kept between claims. With more, a claim looks everywhere anyway.
MAX_HINTED_LANES = 64


class Claiming:
    """Builds a pump's claim requests, and decides when it stops claiming (``open`` is false)."""

    def __init__(self, config: DriverConfig) -> None:
        self._config = config
        is_short_lived = config.stop.once or config.stop.max_jobs is not None
        self._first_turn = crc32(config.pump_id.bytes) / 2**32 if is_short_lived else 0.0
        self._dispatcher = Dispatcher(queues=tuple(config.queues), weights=config.weights)
        self._hinted: dict[tuple[str, int], None] = {}
        self._begun = 0
        self._ends_when_idle = config.stop.when_idle
        self._is_finished = False
        self.open = True

    def note_hints(self, hints: Sequence[DueHinted]) -> None:
        """Remember the queues and priorities of wake-up notifications, to look there first."""
        for hint in hints[: MAX_HINTED_LANES - len(self._hinted)]:
            self._hinted[(hint.queue, hint.priority)] = None

    def take_back(self, config: DriverConfig, *, reopen: bool) -> None:
        """Switch to ``config``, and stop counting one job that was released before it started."""
        self._config = config
        self._begun -= 1
        self.open = reopen and not self._is_finished

    def finish(self, *, when_idle: bool) -> None:
        """Stop claiming now, or once the pump is idle. Options like ``max_jobs`` still apply."""
        self._ends_when_idle = True
        if not when_idle:
            self._is_finished, self.open = True, False

    def size(self, free: int) -> int:
        """Return how many of ``free`` slots the next claims may fill."""
        size = min(free, self._config.max_claim_batch) if self.open else 0
        if self._config.stop.max_jobs is not None:
            size = min(size, self._config.stop.max_jobs - self._begun)
        return max(0, size)

    def claims(self, size: int) -> tuple[Claim, ...]:
        """Return the claims that fill ``size`` slots."""
        hinted, self._hinted = tuple(self._hinted), {}
        return tuple(
            Claim(
                request=ClaimRequest(
                    pump_id=self._config.pump_id,
                    queues=share.queues,
                    limit=share.limit,
                    lease_duration=self._config.lease_duration,
                    retries=self._config.retries,
                    declared=self._config.declared,
                    hinted=hinted,
                    first_turn=self._first_turn,
                )
            )
            for share in self._dispatcher.shares(size)
        )

    def note_answer(self, answer: ClaimAnswer, *, idle: bool, now: datetime) -> None:
        """Count the claimed jobs, and stop claiming if the pump is done. ``idle``: it has none."""
        self._begun += len(answer.jobs)
        stop = self._config.stop
        nothing_due = answer.next_due is None or answer.next_due > now
        done = idle and answer.short and not answer.jobs and nothing_due
        spent = stop.max_jobs is not None and self._begun >= stop.max_jobs
        if stop.once or spent or (self._ends_when_idle and done):
            self.open = False
