"""Simulated job functions that call a vendor in a loop, using the real steps of ``ctx.throttle``.

A request or its answer may be slow or lost, and the function may wake too late for its permit.
"""

from collections.abc import Callable
from copy import replace
from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING

from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.limits.keys import LimitSpec, job_limit_keys
from backwave_django.core.limits.permits import CallWindow, DeliveryEstimate
from backwave_django.core.limits.rates import Rate
from backwave_django.core.limits.throttle_waits import CallWait
from backwave_django.core.limits.throttling import Clearance, RateRequest, prepare_retry
from tests.simulation.plans import Plan

if TYPE_CHECKING:
    from tests.simulation.cluster.executions import Execution
    from tests.simulation.cluster.nodes import Node

VENDOR = "vendor"
#: The job type that throttles. The others make one call to the vendor, when they start.
THROTTLING_TYPE = "twice"
LOST_ANSWER_RATE = 0.1
MAX_DELAY_SECONDS = 0.3


def declare_vendor(plan: Plan) -> dict[str, LimitSpec]:
    """Return the vendor's limit by its key, if the plan has one."""
    if not plan.vendor_rate:
        return {}
    rate = Rate.parse(plan.vendor_rate, strict=True)
    return {VENDOR: LimitSpec(4, replace(rate, margin=timedelta(seconds=plan.vendor_margin)))}


def is_throttling(job: LeasedJob) -> bool:
    return job.wire_name == THROTTLING_TYPE and VENDOR in job_limit_keys(job.limit_key)


class ThrottlingFunction:
    """One execution that calls the vendor until it ends."""

    def __init__(self, node: Node, execution: Execution) -> None:
        self._node = node
        self._world = node.world
        self._execution = execution
        self._delivery = DeliveryEstimate()
        self._rolls = 0

    def begin(self, start: CallWindow | None) -> None:
        self._after_delay(partial(self._throttle, start))

    def _throttle(self, start: CallWindow | None) -> None:
        wait = CallWait(
            self._execution.job.lease_id,
            VENDOR,
            self._node.declared.limits,
            start=start,
            delivery=self._delivery,
            now=self._node.now(),
        )
        self._advance(wait)

    def _advance(self, wait: CallWait) -> None:
        step = wait.next_step(now=self._node.now())
        if step is None:
            self._world.observer.on_throttled_call(self._execution.job.lease_id, VENDOR)
            self._after_delay(partial(self._throttle, None), seconds=0.05)
        elif isinstance(step, timedelta):
            self._after_delay(partial(self._advance, wait), seconds=step.total_seconds())
        else:
            self._after_delay(partial(self._send, wait, step))

    def _send(self, wait: CallWait, request: RateRequest) -> None:
        world = self._world
        if world.faults.is_cut_off(self._node.number, world.time):
            self._after_delay(partial(self._send, wait, prepare_retry(request)), seconds=0.5)
            return
        clearance = world.store.try_spend(lambda: [request])[request]
        if self._roll() < LOST_ANSWER_RATE:
            self._after_delay(partial(self._send, wait, prepare_retry(request)))
        else:
            self._after_delay(partial(self._receive, wait, clearance))

    def _receive(self, wait: CallWait, clearance: Clearance) -> None:
        wait.record(clearance, now=self._node.now())
        self._advance(wait)

    def _after_delay(self, act: Callable[[], object], *, seconds: float = 0.0) -> None:
        """Act after ``seconds`` and a delay that is mostly short, unless the function has ended."""

        def run() -> None:
            if self._node.executions.get(self._execution.job.lease_id) is not self._execution:
                return
            if self._node.frozen:
                self._world.call_later(0.1, run)
            elif self._node.alive:
                act()

        self._world.call_later(seconds + 0.001 + MAX_DELAY_SECONDS * self._roll() ** 8, run)

    def _roll(self) -> float:
        self._rolls += 1
        return self._world.plan.roll("throttle", self._execution.job.lease_id.int, self._rolls)
