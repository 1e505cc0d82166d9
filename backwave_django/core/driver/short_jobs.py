"""Short jobs share a few threads, and their outcomes are reported together.

Threads that compute slow each other down, because they pass the GIL on at each database call. So
short jobs that mostly compute share a few threads, and are *held back* until one is free. While
jobs are held back, the pump has no use for new ones. It therefore delays its report and its next
claim, and each round trip carries more jobs.

If no held-back job has been able to start for 15 ms, the pump starts them all. A held-back job's
timeout has not begun, and a crash costs it no attempt. A job is never held back if it has
``at_most_once`` or a deadline, was lost before, counts towards a strict rate, or blocks others.
"""

from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import Final
from uuid import UUID

from backwave_django.core.lifecycle.job import LeasedJob

#: How long outcomes wait after a claim.
MAX_OUTCOME_DELAY: Final = timedelta(milliseconds=50)
#: The number of waiting jobs that keeps one thread busy during a round trip.
QUEUED_JOBS_PER_THREAD: Final = 3


class ShortJobTracker:
    """Tracks a pump's short jobs that queue for a few threads, to record their outcomes together.

    ``threads`` maps each job type to the number of its threads that keep one CPU core busy.
    """

    def __init__(self, *, pool_size: int) -> None:
        self._pool_size = pool_size
        self.threads: Mapping[str, int] = {}
        #: The end of the wait for outcomes; ``None`` while there is none.
        self.until: datetime | None = None
        self._held_back: set[UUID] = set()
        self._at_most_once: set[UUID] = set()
        self._refill_threshold = 0

    def track_at_most_once_jobs(self, jobs: tuple[LeasedJob, ...]) -> None:
        """Remember the started ``at_most_once`` jobs, whose outcomes must be recorded promptly."""
        self._at_most_once.update([job.lease_id for job in jobs if job.at_most_once])

    def choose_thread_limits(self, jobs: list[LeasedJob], *, now: datetime) -> dict[UUID, int]:
        """Choose the short jobs that may queue for a thread. Return thread limits by lease ID.

        The process may die while a job waits. So ``at_most_once`` jobs, and jobs that were lost
        before, are never chosen. Nor are jobs with a deadline.
        """
        threads_by_type = self.threads
        thread_limits = {
            job.lease_id: threads_by_type[job.wire_name]
            for job in jobs
            if job.wire_name in threads_by_type
            and not (job.at_most_once or job.lost or job.deadline)
        }
        if thread_limits:
            self._held_back.update(thread_limits)
            threads = max(thread_limits.values())
            # One thread finishes its short jobs faster than a round trip, so no jobs need to queue.
            self._refill_threshold = 0 if threads == 1 else self._compute_refill_threshold(threads)
            self.until = self.until or now + MAX_OUTCOME_DELAY
        return thread_limits

    def _compute_refill_threshold(self, threads: int) -> int:
        """Return how many jobs should still be queued for ``threads`` when the pump claims more."""
        return max(threads, min(QUEUED_JOBS_PER_THREAD * threads, self._pool_size // 3))

    def jobs_left_before_report(self) -> int:
        """Return how many more short jobs should end before the pump records their outcomes."""
        return len(self._held_back) - self._refill_threshold if self.until else 0

    def update(
        self, running: Mapping[UUID, object], unrecorded: Mapping[UUID, object], *, now: datetime
    ) -> None:
        """Forget the jobs that have ended, and stop delaying outcomes once the delay is over.

        While the pump has an ``at_most_once`` job, it delays no outcome. If the process died during
        the delay, that job would be dead-lettered although it had finished.
        """
        if self._at_most_once:
            self.until = None
            self._at_most_once.intersection_update([*running, *unrecorded])
        if self._held_back:
            self._held_back.intersection_update(running)
        if self.until and (now >= self.until or self.jobs_left_before_report() <= 0):
            self.until = None
            # Forget the jobs that are still running, or each later report would wait for a slow
            # one.
            if not self._refill_threshold:
                self._held_back.clear()
