"""The table of a pump's running jobs, which the pump shares with its workers."""

import threading
from collections import deque
from typing import Final
from uuid import UUID

from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.pumps.attempts.assignment import Assignment

#: How many ended jobs are remembered per slot: more than the outcomes that can wait for the store.
_ENDED_JOBS_KEPT_PER_SLOT: Final = 8


class AssignmentTable:
    """The jobs that a pump's workers run, by lease. Every method is safe from any thread.

    The pump adds a job to ``running``, and its worker removes it when it ends.
    """

    def __init__(self, *, slots: int) -> None:
        #: The jobs that have a slot.
        self.running: Final[dict[UUID, Assignment]] = {}
        #: The jobs that have ignored their timeouts, and whose slots have gone to other jobs.
        self._replaced: dict[UUID, Assignment] = {}
        self._recently_ended: deque[LeasedJob] = deque(maxlen=_ENDED_JOBS_KEPT_PER_SLOT * slots)
        # Held for a moment when a job function ends and when its slot is given away: either the
        # thread sees that it was replaced, or the pump sees that the job function has ended.
        self._slot_lock = threading.Lock()

    def remove(self, assignment: Assignment) -> None:
        """Remove a job that has ended."""
        lease_id = assignment.job.lease_id
        with self._slot_lock:
            self.running.pop(lease_id, None)
            if assignment.replaced:
                self._replaced.pop(lease_id, None)
        # The pump warns if a recently ended job turns out to have lost its lease. That is old news
        # for a job that is known to have lost it, and false for one that has committed itself.
        if not (assignment.has_lost_lease or assignment.committing):
            self._recently_ended.append(assignment.job)

    def take_slot_from(self, lease_id: UUID) -> Assignment | None:
        """Mark a stuck job as replaced, and return it. Return ``None`` if it has just ended."""
        with self._slot_lock:
            assignment = self.running.pop(lease_id, None)
            if assignment is not None:
                assignment.replaced = True
                self._replaced[lease_id] = assignment
        return assignment

    @property
    def executing(self) -> int:
        """How many jobs are running, not counting stuck jobs whose slots went to other jobs."""
        return len(self.running)

    @property
    def abandoned(self) -> int:
        """How many job functions are still running although their result will be discarded."""
        discarded_count = sum(
            1 for assignment in tuple(self.running.values()) if assignment.has_lost_lease
        )
        return discarded_count + len(self._replaced)

    def find(self, lease_id: UUID) -> Assignment | None:
        """Return the job that still runs under a lease, with or without a slot."""
        return self.running.get(lease_id) or self._replaced.get(lease_id)

    def list_all(self) -> tuple[Assignment, ...]:
        """Return all jobs that still run.

        This includes stuck jobs whose slots went to other jobs.
        """
        return (*tuple(self.running.values()), *tuple(self._replaced.values()))

    def get_running_job(self, lease_id: UUID) -> LeasedJob | None:
        """Return the job that runs under a lease, or ``None`` if it has ended.

        An atomic job that is committing counts as ended. It deletes its own lease, so a warning
        that it has lost the lease would be false.
        """
        assignment = self.find(lease_id)
        return None if assignment is None or assignment.committing else assignment.job

    def recent_jobs(self) -> list[LeasedJob]:
        """Return the jobs that run, or whose outcomes may still be unrecorded."""
        return [*(each.job for each in self.list_all()), *tuple(self._recently_ended)]

    def find_recently_ended_job(self, lease_id: UUID) -> LeasedJob | None:
        """Return the job that recently ended under a lease while holding it, or ``None``."""
        return next((job for job in tuple(self._recently_ended) if job.lease_id == lease_id), None)
