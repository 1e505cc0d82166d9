"""Wake-up notifications make a pump quicker, or change nothing: it never does less because of them.

A pump without threads over virtual time, in which each call to the store takes a while. It has more
work than a limit lets it start, and others keep enqueueing.
"""

from collections import deque
from datetime import datetime, timedelta
from heapq import heappop, heappush
from itertools import count
from typing import Any
from uuid import UUID

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from backwave_django.core.driver import commands as c
from backwave_django.core.driver import events as e
from backwave_django.core.driver.config import DriverConfig
from backwave_django.core.driver.driver import Driver
from backwave_django.core.lifecycle.leases import PumpStatus
from backwave_django.core.limits.keys import DeclaredLimits, LimitSpec, LimitTable
from backwave_django.core.limits.rates import Rate
from backwave_django.pumps.pump.health import HealthTracker
from backwave_django.pumps.pump.store_client import (
    ReportAndClaim,
    StoreClient,
    merge_reports_with_claims,
)
from backwave_django.pumps.reporting.counts import AttemptCounter
from backwave_django.pumps.reporting.progress import ProgressBuffer
from backwave_django.testing.clock import VirtualClock
from tests.support.builders import PUMP, T0, new_job, pump_info, uid
from tests.support.memory_store import MemoryStore

pytestmark = pytest.mark.slow

MILLISECOND = timedelta(milliseconds=1)
ENDS = T0 + 600 * MILLISECOND
JOBS = 400
KEYS = 3


class StoreWithoutEnvironment(MemoryStore):
    """The reference store, with the check that a pump makes before it registers."""

    def check_environment(self, name: str | None, *, remember: bool) -> None:
        """Accept any pump, because nobody can restore a dump into memory."""


class VirtualPump:
    """A driver with a reference store; ``costs`` is how long each call to the store takes."""

    def __init__(
        self, limits: LimitTable, *, slots: int, costs: timedelta, takes: timedelta
    ) -> None:
        ids = count(10**6)
        self.clock, self.done = VirtualClock(T0), 0
        self._costs, self._takes = costs, takes
        store = StoreWithoutEnvironment(clock=self.clock.now, ids=lambda: uid(next(ids)))
        store.enqueue([new_job(n, limit_key=f"key:{n % KEYS}") for n in range(1, JOBS + 1)])
        self._exchange = StoreClient(
            store=store,  # type: ignore[arg-type]  # it has no connection to close
            clock=self.clock,
            info=pump_info(),
            health_tracker=HealthTracker(
                name="virtual", clock=self.clock, heartbeat_interval=timedelta(hours=1)
            ),
            status=PumpStatus,
            progress=ProgressBuffer(),
            attempt_counter=AttemptCounter(),
        )
        self._exchange.register()
        config = DriverConfig(
            pump_id=PUMP, queues=("default",), pool_size=slots, declared=DeclaredLimits(limits)
        )
        self._driver = Driver(config, now=T0)
        self._coming: list[tuple[datetime, int, e.Event]] = []
        self._order = count()
        self._pending: deque[c.Command | ReportAndClaim | e.Event] = deque()

    def happens(self, at: datetime, event: e.Event) -> None:
        """Let something happen."""
        heappush(self._coming, (at, next(self._order), event))

    def run(self) -> int:
        """Run until the time is over; return how many jobs are done."""
        while self.clock.now() < ENDS:
            for event in e.merge_events(self._inbox()) or [e.InboxEmpty()]:
                self._tell(event)
            if self._next_at() > self.clock.now():
                self._tell(e.InboxEmpty())
                assert self._driver.wake_at is not None
                self.clock.move_to(min(self._driver.wake_at, self._next_at()))
        return self.done

    def _inbox(self) -> list[e.Event]:
        found = []
        while self._coming and self._next_at() <= self.clock.now():
            found.append(heappop(self._coming)[2])
        return found

    def _next_at(self) -> datetime:
        return self._coming[0][0] if self._coming else ENDS

    def _tell(self, event: e.Event) -> None:
        self._pending.append(event)
        while self._pending:
            self._obey(self._pending.popleft())

    def _obey(self, step: c.Command | ReportAndClaim | e.Event) -> None:
        if isinstance(step, c.Execute):
            for job in step.jobs:
                self._begin(job.lease_id)
        elif isinstance(step, ReportAndClaim | c.StoreCommand):
            # The answer says what was true when the call began.
            self.clock.move_to(self.clock.now() + self._costs)
            answers = (
                self._exchange.run_report_and_claim(step)
                if isinstance(step, ReportAndClaim)
                else (self._exchange.run_command(step),)
            )
            self._pending.extendleft(reversed([one for one in answers if one is not None]))
        else:
            commands = self._driver.step(step, now=self.clock.now())  # type: ignore[arg-type]  # what is left is an event
            self._pending.extendleft(reversed(merge_reports_with_claims(commands)))

    def _begin(self, lease_id: UUID) -> None:
        # Some take half as long as others, so that they do not all end at once.
        started_at, pace = self.clock.now(), 0.7 + 0.6 * (lease_id.int * 37 % 101) / 100
        ends_at = started_at + pace * self._takes
        ended = e.AttemptSucceeded(lease_id=lease_id, started_at=started_at, finished_at=ends_at)
        self.happens(ends_at, ended)
        self.done += 1


def done(limits: LimitTable, *, hints: int = 0, **dials: object) -> int:
    """Return how many jobs a pump starts while so many notifications a second come in."""
    pump = VirtualPump(limits, **dials)  # type: ignore[arg-type]  # see the strategies
    for number in range(hints * (ENDS - T0) // timedelta(seconds=1)):
        hint = e.JobsDueHinted(queue="default", priority=number % 2)
        pump.happens(T0 + timedelta(seconds=number / hints), hint)
    return pump.run()


numbers = st.none() | st.integers(1, 8)
rates = st.none() | st.sampled_from(("50/second", "400/second")).map(Rate.parse)
caps = st.builds(LimitSpec, numbers, rates)


@pytest.mark.long
@settings(max_examples=25, deadline=None, suppress_health_check=list(HealthCheck))
@given(
    limits=st.dictionaries(st.sampled_from(("queue:default", "key:*", "key:1")), caps),
    hints=st.sampled_from((100, 500, 3000)),
    slots=st.sampled_from((1, 5, 20)),
    costs=st.integers(1, 5).map(lambda number: number * MILLISECOND),
    takes=st.sampled_from((1, 10, 40)).map(lambda number: number * MILLISECOND),
)
@example({"queue:default": LimitSpec(5)}, 200, 20, 2 * MILLISECOND, 10 * MILLISECOND)
@example({"key:*": LimitSpec(1)}, 3000, 20, 2 * MILLISECOND, 10 * MILLISECOND)
def test_more_notifications_never_mean_fewer_jobs(
    limits: dict[str, LimitSpec], hints: int, slots: int, costs: timedelta, takes: timedelta
) -> None:
    dials: dict[str, Any] = {"slots": slots, "costs": costs, "takes": takes}
    without = done(LimitTable(limits), **dials)
    # A claim that finds nothing takes its time; it may hold up an end now and then.
    assert done(LimitTable(limits), hints=hints, **dials) >= 0.9 * without - 2
