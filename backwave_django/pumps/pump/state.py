"""What a pump's thread shares with its workers and with its node."""

from typing import Final
from uuid import UUID

from msgspec import Struct

from backwave_django.core.driver.config import DriverConfig
from backwave_django.core.driver.driver import Driver
from backwave_django.core.lifecycle.leases import PumpInfo
from backwave_django.pumps.clock import Clock
from backwave_django.pumps.pump.assignments import AssignmentTable
from backwave_django.pumps.pump.evidence import EvidenceCollector
from backwave_django.pumps.pump.health import HealthTracker
from backwave_django.pumps.pump.inbox import Inbox


class PumpExit(Struct, frozen=True, kw_only=True):
    """How a pump ended.

    ``problem`` is empty unless an error stopped it. ``abandoned`` counts job functions that still
    run, and ``unrecorded`` counts outcomes that were not stored.
    """

    problem: str = ""
    abandoned: int = 0
    unrecorded: int = 0


class PumpState:
    """The data of one pump that several threads read. Each field says who writes it."""

    def __init__(
        self, *, name: str, config: DriverConfig, info: PumpInfo, inbox: Inbox, clock: Clock
    ) -> None:
        self.name: Final = name
        self.config: Final = config
        self.info: Final = info

        # --- These objects have their own rules for threads.
        self.inbox: Final = inbox
        self.clock: Final = clock
        self.assignments: Final = AssignmentTable(slots=config.pool_size)
        self.evidence: Final = EvidenceCollector(self.assignments.find)
        self.health_tracker: Final = HealthTracker(
            name=name, clock=clock, heartbeat_interval=config.heartbeat_interval
        )

        # --- The pump's thread writes these.
        #: The pump's driver, once the pump has registered.
        self.driver: Driver | None = None
        self.has_started_any_job = False
        self.dead_lettered_by_shutdown: Final[set[UUID]] = set()
        self.exit_result: PumpExit | None = None

        # --- Other threads write these, and the pump reads them before the events in its inbox.
        #: Whether the node has asked the pump to stop claiming. The pump resets it once it knows.
        self.has_unread_finish_request = False
        #: An error in a worker's own code, which may have left a job behind.
        self.worker_error: BaseException | None = None
