"""Heartbeats: the leases and status that a pump sends, and the store's result.

A pump's *problem* is a phrase in its status that tells operators what is wrong with it.
"""

import json
from collections.abc import Mapping
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct, field

from backwave_django.core.lifecycle.job import to_job_type_version
from backwave_django.core.lifecycle.outcomes import Outcome
from backwave_django.core.lifecycle.stacks import StackSample

#: The problem of a pump whose process another one has found dead.
PUMP_DIED_MESSAGE: Final = "its process has died"
#: The problem of a pump that waits for its last jobs. Unlike in a shutdown, that can take hours.
PUMP_FINISHING_MESSAGE: Final = "it takes no more jobs, and ends after the running ones"
#: How the problem of a pump begins if it can run jobs, but a step of its maintenance fails.
MAINTENANCE_FAILURE_PREFIX: Final = "it could not "
#: The key of the environment's name in a pump's ``settings``, if it has one.
ENVIRONMENT_KEY: Final = "ENVIRONMENT"
#: The key of Django's ``DEBUG`` in a pump's ``settings``. Pumps before version 2.1 lack it.
DEBUG_KEY: Final = "DEBUG"


class RenewalStatus(StrEnum):
    """Whether a heartbeat renewed a lease, found it lost, or found its row locked."""

    RENEWED = "renewed"
    LOST = "lost"
    #: Another transaction holds the row: the lease is kept and asked about again.
    BUSY = "busy"


class LeaseRenewal(NamedTuple):
    """A heartbeat's result for one lease."""

    lease_id: UUID
    health: RenewalStatus
    cancel_requested: bool = False


class PumpInfo(Struct, frozen=True, kw_only=True):
    """The facts about a pump that it registers when it starts.

    ``boot_id`` and ``pid_namespace`` identify the system in which ``pid`` is valid, so that a
    starting process can tell which pumps of its own host are dead. ``wire_names`` pairs every wire
    name the pump can run (aliases too) with the newest payload version it understands. ``settings``
    has the group's settings that differ from the defaults, as strings. ``limit_keys`` has the keys
    and patterns of each job type that has limits.
    """

    id: UUID
    group: str
    node: str
    hostname: str
    pid: int
    boot_id: str
    pid_namespace: str
    version: str
    queues: tuple[str, ...]
    pool_size: int
    lease_duration: timedelta
    wire_names: tuple[tuple[str, int], ...]
    started_at: datetime
    settings: Mapping[str, str] = field(default_factory=dict)
    limit_keys: Mapping[str, tuple[str, ...]] = field(default_factory=dict)


def max_database_wait(lease_duration: timedelta) -> timedelta:
    """Return how long a pump waits for the database before it gives up on a call."""
    return lease_duration / 6


def is_pump_running(
    *, seen_at: datetime, lease_duration: timedelta, stopped_at: datetime | None, now: datetime
) -> bool:
    """Return whether a pump was seen within its lease duration and has not stopped."""
    return stopped_at is None and now - seen_at < lease_duration


def can_run(wire_names: Mapping[str, int], wire_name: str, version: int) -> bool:
    """Return whether a pump that knows ``wire_names`` can run a job type at a payload version."""
    newest = wire_names.get(wire_name)
    return isinstance(newest, int) and newest >= to_job_type_version(version)


class PumpHealth(StrEnum):
    """The health that a pump reports."""

    HEALTHY = "healthy"
    DEGRADED = "degraded"
    DRAINING = "draining"
    HALTED = "halted"
    STOPPED = "stopped"


class PumpStatus(Struct, frozen=True, kw_only=True):
    """The changing values of a pump, which each heartbeat carries.

    Rates are per second, since the heartbeat before. ``call_share`` is the part of that time which
    the pump spent in calls to the store.
    """

    health: PumpHealth = PumpHealth.HEALTHY
    executing: int = 0
    abandoned: int = 0
    succeeded: int = 0
    failed: int = 0
    memory_bytes: int = 0
    call_rate: float = 0.0
    call_share: float = 0.0
    hint_rate: float = 0.0
    problem: str = ""


class Progress(Struct, frozen=True, kw_only=True):
    """The progress that a running job function reports."""

    lease_id: UUID
    done: int
    total: int | None
    message: str = ""
    #: The encoded ``data`` of ``ctx.progress``.
    data: str | None = None

    def encode(self) -> str:
        """Return the progress as the string that is stored with the job after the attempt."""
        data = [] if self.data is None else [self.data]
        return json.dumps([self.done, self.total, self.message, *data])


class HeartbeatRequest(Struct, frozen=True, kw_only=True):
    """One heartbeat: the leases to renew, with the pump's status, progress and logs."""

    pump_id: UUID
    leases: tuple[UUID, ...]
    lease_duration: timedelta
    status: PumpStatus = field(default_factory=PumpStatus)
    progress: tuple[Progress, ...] = ()
    #: Leases whose attempts have logged something new, each with its last lines.
    logs: tuple[tuple[UUID, str], ...] = ()
    #: New stack samples, each with the leases of the attempts that were found there.
    stacks: tuple[tuple[StackSample, tuple[UUID, ...]], ...] = ()
    #: The timeouts of the jobs whose functions are still running.
    timeouts: tuple[Outcome, ...] = ()
    #: The leases of those among them whose own code has a transaction open.
    in_transaction: frozenset[UUID] = frozenset()
    renews: bool = True
    is_stopping: bool = False


class HeartbeatResult(Struct, frozen=True, kw_only=True):
    """The store's result for a heartbeat, with one renewal for each listed lease, in order.

    ``unlisted`` are leases that this pump owns in the database but did not list. ``registered`` is
    false when the pump's row is gone and must be written again. ``stored`` is false when the
    progress, the log lines and the stacks have to be sent again.
    """

    renewals: tuple[LeaseRenewal, ...]
    unlisted: tuple[UUID, ...]
    drain_requested: bool
    registered: bool
    clock: datetime
    stored: bool = True
    #: How many other healthy pumps serve the same queues. Only a beat that renews counts them.
    peers: int = 0
