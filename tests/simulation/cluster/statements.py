"""A worker's statements on their way to the database, and their responses.

A statement or its response can get lost. A statement without a response fails after a timeout,
whether or not it took effect. Some take effect only after that timeout.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    from tests.simulation.cluster.nodes import Node
    from tests.simulation.cluster.world import World

Reply = Callable[[Any], object]
#: How long it takes until a connection is refused, and until a process has restarted.
REFUSAL_SECONDS = 0.02
RESTART_SECONDS = 1.0


class StatementEffect(Protocol):
    """What a statement does in the database.

    It replies once, immediately or later. ``None`` means that there is no response.
    """

    def __call__(self, *, reply: Reply) -> object: ...


class InFlightStatement:
    """One statement on its way to the database and back.

    ``on_response`` receives the response, or ``None``. ``on_abandoned`` is called when the database
    can see that the client no longer waits. ``is_lost`` tells whether the connection is gone.
    """

    def __init__(
        self,
        world: World,
        node: Node,
        kind: str,
        effect: StatementEffect,
        *,
        on_response: Reply,
        on_abandoned: Callable[[], object],
        is_lost: Callable[[], bool],
    ) -> None:
        self._world = world
        self._node = node
        self._effect = effect
        self._on_response = on_response
        self._on_abandoned = on_abandoned
        self._is_lost = is_lost
        self.was_sent, self._sent_at = False, world.time
        self._address = (node.number, kind, node.round_trip_counts[kind])
        node.round_trip_counts[kind] += 1
        self._injected_fault = world.faults.round_trip_fault(*self._address)

    def send(self) -> None:
        """Send the statement, and apply any fault that the plan has for it."""
        if self._injected_fault == "freeze":
            self._freeze_then_send()
            return
        world, lost = self._world, self._is_lost()
        self.was_sent, self._sent_at = True, world.time
        if lost or self._is_cut_off():
            is_refused = lost or world.plan.roll("refused", *self._address) < 0.5
            self._fail_in(REFUSAL_SECONDS if is_refused else world.max_wait)
        elif self._injected_fault == "before":
            self._fail_in(REFUSAL_SECONDS)
        elif self._injected_fault == "late":
            self._fail_in(world.max_wait)
            delay = world.plan.roll("late", *self._address) * 2 * world.max_wait
            world.call_later(world.max_wait + delay, self._arrive_late)
        else:
            world.call_later(self._latency("there"), self._arrive)
            if self._injected_fault == "crash":
                self._node.crash()
                world.call_later(RESTART_SECONDS, self._node.start)

    def _freeze_then_send(self) -> None:
        """Freeze the process just before it sends the statement. It sends it when it resumes."""
        node, world = self._node, self._world
        generation, seconds = (
            node.generation,
            world.plan.lease * (0.5 + 2 * world.plan.roll(*self._address)),
        )
        self._injected_fault = ""
        node.freeze()
        world.call_later(
            seconds, lambda: node.thaw(generation=generation, clock_stopped_seconds=0.0)
        )
        world.call_later(seconds, lambda: self._send_after_thaw(generation))

    def _send_after_thaw(self, generation: int) -> None:
        if self._node.generation == generation and self._node.frozen:
            self._world.call_later(RESTART_SECONDS, lambda: self._send_after_thaw(generation))
        elif self._node.generation == generation:
            self.send()

    def _is_cut_off(self) -> bool:
        return self._world.faults.is_cut_off(self._node.number, self._world.time)

    def _latency(self, direction: str) -> float:
        seconds = 0.001 + 0.02 * self._world.plan.roll(direction, *self._address)
        return seconds + 0.4 * self._world.max_wait if self._injected_fault == "slow" else seconds

    def _arrive(self) -> None:
        if self._is_cut_off():
            self._fail_in(self._sent_at + self._world.max_wait - self._world.time)
        else:
            self._effect(reply=self._send_response)

    def _arrive_late(self) -> None:
        if self._is_cut_off():
            self._on_abandoned()
        else:
            self._effect(reply=lambda _: None)

    def _send_response(self, response: Any) -> None:
        self._world.call_later(self._latency("back"), lambda: self._deliver_response(response))

    def _deliver_response(self, response: Any) -> None:
        if self._injected_fault == "after" or self._is_cut_off():
            self._world.record_situation(f"answer lost: {self._address[1]}")
            self._fail_in(self._sent_at + self._world.max_wait - self._world.time)
        else:
            self._on_response(response)

    def _fail_in(self, seconds: float) -> None:
        self._world.call_later(max(seconds, 0.0), self._fail)

    def _fail(self) -> None:
        if self._injected_fault != "late":
            self._on_abandoned()
        self._on_response(None)
