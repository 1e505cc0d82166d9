"""How many suspects a worker runs at once, and which of them get a process of their own.

A suspect was running when a process died, and its next attempt is its *trial*. If it kills a
process of its own, it is the culprit, but only a pump that survives can report that. A container
that runs out of memory is killed as a whole, and each further process brings that nearer. So the
more often suspects were lost, the fewer run at once, which finds the culprit by elimination. After
three losses, a trial is the only one in its container.

A suspect waits for its trial in its slot. If it gave the slot up, it would lose its place in the
queue, and the next job could be another culprit. Its lease says that it is only waiting, so the
worker's death does not count as its loss.

Most losses are evictions, for which no job is to blame. So nobody waits long for a long job. Past
``MAX_TRIAL_WAIT``, suspects start anyway. But if a trial has to run alone, they go back to the
queue instead, where another worker may take them.
"""

from collections.abc import Mapping
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct

from backwave_django.core.lifecycle.crashes import LOSSES_BEFORE_RUNNING_ALONE, MAX_LOSSES_ALONE
from backwave_django.core.lifecycle.job import LeasedJob

#: How long suspects keep waiting while no other one gets its turn.
MAX_TRIAL_WAIT: Final = timedelta(seconds=30)
#: The longest delay of a suspect that goes back to the queue.
MAX_TRIAL_POSTPONEMENT: Final = timedelta(minutes=5)
#: A trial that has lasted this long keeps no other suspect waiting, because it may never end.
MAX_TRIAL_DURATION: Final = timedelta(hours=1)
#: With more suspects than this, each further loss narrows them down to an eighth.
MAX_SUSPECTS_TRIED_SINGLY: Final = 64
_GROUPS_PER_CROWD: Final = 8


class TrialLimits(NamedTuple):
    """How many suspects of one kind a pump runs ``at_once``, and how many in their own process.

    ``processes`` can be the larger number, because suspects start anyway after a long wait.
    """

    at_once: int
    processes: int


FIRST_TRIAL: Final = TrialLimits(at_once=8, processes=20)
SECOND_TRIAL: Final = TrialLimits(at_once=4, processes=4)


def choose_trial_limits(job: LeasedJob, *, is_async: bool, suspects: int) -> TrialLimits:
    """Return the limits for a job's trial. ``suspects`` wait here with the same number of losses.

    ======  ============================  ============================
    Losses  Synchronous job               Async job
    ======  ============================  ============================
    1       ``FIRST_TRIAL``               no trial yet
    2       ``SECOND_TRIAL``              ``FIRST_TRIAL``
    3       alone, in the pump's process  alone, in its own process
    4       alone, in its own process     alone, in its own process
    5       alone, in its own process     alone, in the pump's process
    more    alone, in its own process     alone, in its own process
    ======  ============================  ============================
    """
    must_run_alone = job.lost >= LOSSES_BEFORE_RUNNING_ALONE
    # If the suspects are too many to try as in the table, an eighth of them run at a time.
    if suspects > MAX_SUSPECTS_TRIED_SINGLY and (is_async or must_run_alone):
        return TrialLimits(at_once=suspects // _GROUPS_PER_CROWD, processes=0)
    if not must_run_alone:
        return FIRST_TRIAL if is_async or job.lost == 1 else SECOND_TRIAL
    # The extra process itself may be what exceeds the memory limit, so one trial goes without.
    without_process_after = MAX_LOSSES_ALONE - 1 if is_async else LOSSES_BEFORE_RUNNING_ALONE
    gets_process = job.lost != without_process_after
    return TrialLimits(at_once=1, processes=int(gets_process))


class TrialStage(StrEnum):
    """What a suspect's lease says about its trial."""

    WAITING = "waiting"
    RUNNING = "running"
    RUNNING_ALONE = "alone"


class TrialRequest(Struct, frozen=True, kw_only=True):
    """The leases of a pump's suspects that have begun ``waiting``, and of those ``starting``."""

    pump_id: UUID
    lease_duration: timedelta
    waiting: tuple[UUID, ...] = ()
    starting: tuple[UUID, ...] = ()
    stage: TrialStage = TrialStage.RUNNING
    #: The windows that the pump's settings give to queues.
    windows: Mapping[str, str] = {}

    @property
    def conflicting_stages(self) -> tuple[TrialStage, ...]:
        """The stages in which another pump's trial keeps these from starting."""
        if self.stage is TrialStage.RUNNING_ALONE:
            return (TrialStage.RUNNING, TrialStage.RUNNING_ALONE)
        return (TrialStage.RUNNING_ALONE,)


class TrialResult(Struct, frozen=True, kw_only=True):
    """The leases whose trials have ``started``, and which now last until ``expires_at``.

    ``refused`` has the leases of jobs that may no longer start. ``blocked_since`` is the start of
    the latest trial of another pump that is in the way.
    """

    started: tuple[UUID, ...] = ()
    refused: tuple[UUID, ...] = ()
    blocked_since: datetime | None = None
    expires_at: datetime
    clock: datetime
