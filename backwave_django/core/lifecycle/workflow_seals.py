"""What a requeue, a retry and a restart may do to a workflow that was cancelled or restarted.

Cancelling or restarting a workflow leaves a record on it, called its *seal*. Without that, an
operator who requeues all the failures of an outage would start the workflow again.

====================  ==================  ===========================  ===================
The workflow is       Requeue of a step   Retry                        Restart
====================  ==================  ===========================  ===================
not sealed            runs it             runs the failed steps        once all have ended
still stopping        refused             refused                      refused
cancelled             refused             runs failed and cancelled    once all have ended
                                          steps, and lifts the seal
restarted             refused             refused                      refused
====================  ==================  ===========================  ===================

A cancelled workflow is *still stopping* while one of its steps runs. A retry would then lift the
seal, only for that step to stop and cancel the later ones again.

The parts that a step has gathered form a workflow of their own. While the step's workflow is
sealed, that one can be neither retried nor restarted.

A step that had been cancelled before the seal was not meant to come back with the workflow, so a
retry leaves it alone. Such a step has ended before the time of the seal. Even if that leaves
nothing to run, the retry lifts the seal, or the step could never be requeued.
"""

from collections.abc import Collection, Iterable
from datetime import datetime, timedelta
from typing import Final
from uuid import UUID

from msgspec import Struct

from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES, JobState

#: The ``detail`` of a requeue that leaves out a step of a cancelled workflow.
WORKFLOW_CANCELLED: Final = "its workflow was cancelled, so only a retry of the workflow runs it"
#: The beginning of that ``detail`` for a step of a restarted workflow. The rest names the copy.
WORKFLOW_RESTARTED: Final = "its workflow was restarted"
STILL_STOPPING: Final = "the workflow is being cancelled: wait until its running jobs have stopped"
WORKFLOW_NOT_ENDED: Final = "the workflow has not finished: cancel its remaining jobs first"
ONLY_REOPENED: Final = "no job runs yet: you can now requeue the steps that were cancelled earlier"
PARTS_NOT_ENDED: Final = "parts of its jobs have not finished: wait for them, or cancel them"


class WorkflowSeal(Struct, frozen=True):
    """The seal of a cancellation, or of a restart if there is a copy, ``restarted_as``."""

    workflow_id: UUID
    restarted_as: UUID | None = None

    @property
    def requeue_refusal(self) -> str:
        """Why no step of the workflow can be requeued."""
        if self.restarted_as is None:
            return WORKFLOW_CANCELLED
        return f"{WORKFLOW_RESTARTED}, as workflow {self.restarted_as}"

    @property
    def refusal_for_parts(self) -> str:
        """Why the parts of the workflow's jobs can't be retried or restarted by themselves."""
        if self.restarted_as is None:
            return f"its jobs are parts of the cancelled workflow {self.workflow_id}: retry that"
        return (
            f"its jobs are parts of workflow {self.workflow_id}, which was restarted: use the "
            f"copy, workflow {self.restarted_as}"
        )


def choose_time_of_seal(cancelled_at: Iterable[datetime], *, now: datetime) -> datetime:
    """Return a time after those at which steps were cancelled, even if the clock stands still."""
    return max([now, *(at + timedelta(microseconds=1) for at in cancelled_at)])


def find_retry_refusal(seal: WorkflowSeal | None, states: Collection[JobState]) -> str | None:
    """Return why a workflow whose jobs have these states can't be retried, or ``None``."""
    if seal is None:
        return None
    if seal.restarted_as is not None:
        return _point_to_copy(seal.restarted_as)
    return STILL_STOPPING if JobState.LEASED in states else None


def find_restart_refusal(seal: WorkflowSeal | None, states: Collection[JobState]) -> str | None:
    """Return why a workflow whose jobs have these states can't be restarted, or ``None``."""
    if refusal := find_retry_refusal(seal, states):
        return refusal
    return None if TERMINAL_JOB_STATES.issuperset(states) else WORKFLOW_NOT_ENDED


def _point_to_copy(copy_id: UUID) -> str:
    return f"the workflow was restarted: use its copy, workflow {copy_id}"
