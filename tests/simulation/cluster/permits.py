"""Simulated attempts under strict rates, from their claim until their functions are called."""

from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING
from uuid import UUID

from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from backwave_django.core.limits.permits import LEAD_TIME, CallWindow

if TYPE_CHECKING:
    from tests.simulation.cluster.nodes import Node

#: How long a late attempt needs before it is ready, which is less than any timeout.
MAX_START_SECONDS = 2.0
#: How long it needs from receiving a permit to looking at the clock.
MAX_REACTION_SECONDS = 0.3
#: It waits this long for a permit's window to open, and otherwise asks for another.
MAX_EARLY_SECONDS = 2 * LEAD_TIME.total_seconds()


class UncalledAttempts:
    """The attempts of one life of a node whose functions have not been called yet."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._world = node.world
        self._calls: dict[UUID, Callable[[], object]] = {}
        self._permit_counts: Counter[UUID] = Counter()
        #: The window in which each function was called.
        self.used_windows: dict[UUID, CallWindow] = {}

    def __len__(self) -> int:
        return len(self._calls)

    def add(self, lease_id: UUID, call: Callable[[], object]) -> None:
        self._calls[lease_id] = call
        self._after_delay(lease_id, MAX_START_SECONDS, partial(self._ask, lease_id))

    def answer(self, command: c.AnswerPermit) -> None:
        lease_id = command.lease_id
        self._permit_counts[lease_id] += 1
        if command.window is None:
            self._world.record_situation("permit refused")
            self.release(lease_id)
        else:
            self._after_delay(lease_id, MAX_REACTION_SECONDS, partial(self._use, command))

    def release(self, lease_id: UUID) -> None:
        """End an attempt without calling its function, if that has not happened yet."""
        if self._calls.pop(lease_id, None):
            event = e.AttemptReleased(lease_id=lease_id, started_at=self._node.now())
            self._when_awake(0.0, partial(self._node.post_event, event))

    def _ask(self, lease_id: UUID) -> None:
        self._node.post_event(e.PermitsWanted(lease_ids=(lease_id,)))

    def _use(self, permit: c.AnswerPermit) -> None:
        valid_from, valid_until = permit.window
        if 0 < (early := (valid_from - self._node.now()).total_seconds()) <= MAX_EARLY_SECONDS:
            self._when_awake(early, lambda: permit.lease_id in self._calls and self._use(permit))
        elif valid_from <= self._node.now() <= valid_until:
            self.used_windows[permit.lease_id] = permit.window
            self._calls.pop(permit.lease_id)()
            self._node.run_loop()
        else:
            self._world.record_situation("permit missed")
            self._ask(permit.lease_id)

    def _after_delay(self, lease_id: UUID, longest: float, act: Callable[[], object]) -> None:
        plan, address = self._world.plan, (lease_id.int, self._permit_counts[lease_id])
        is_late = plan.roll("is late", *address) < plan.late_starts
        seconds = longest * plan.roll("lateness", *address) ** 2 if is_late else 0.0
        self._when_awake(seconds, lambda: lease_id in self._calls and act())

    def _when_awake(self, seconds: float, act: Callable[[], object]) -> None:
        def run() -> None:
            if self._node.frozen and self._node.uncalled is self:
                self._world.call_later(0.1, run)
            elif self._node.alive and self._node.uncalled is self:
                act()

        self._world.call_later(seconds, run)
