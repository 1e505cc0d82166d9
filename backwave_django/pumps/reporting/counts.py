"""Counts the attempts of one pump in memory, until a heartbeat stores the counts."""

import threading
from collections.abc import Iterable

from backwave_django.core.driver.events import AttemptSucceeded
from backwave_django.core.driver.verdicts import decide_outcome
from backwave_django.core.lifecycle.attempt_counts import (
    UNKNOWN_TYPE,
    AttemptCount,
    AttemptCountAccumulator,
)
from backwave_django.core.lifecycle.outcomes import OutcomeKind
from backwave_django.pumps.reporting.attempt_log import AttemptEnd, AttemptObserver


class AttemptCounter(AttemptObserver):
    """Counts the attempts that end, until the pump takes the counts.

    This class is thread-safe.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._counts = AttemptCountAccumulator()

    def on_attempt_ended(self, end: AttemptEnd) -> None:
        """Count one attempt."""
        job = end.job
        if job.batch_key and end.kind is OutcomeKind.SUCCEEDED:
            self._count_jobs_of_call(end)
            return
        kind = end.kind
        name = UNKNOWN_TYPE if kind is OutcomeKind.UNROUTABLE else job.wire_name
        with self._lock:
            self._counts.add(
                name,
                job.queue,
                kind,
                due_at=job.due_at if job.run == 1 else job.waiting_since(end.started_at),
                started_at=end.started_at,
                finished_at=end.finished_at,
            )

    def _count_jobs_of_call(self, end: AttemptEnd) -> None:
        """Count each job of a ``batch`` call that has returned, with an equal part of its time.

        A job has succeeded unless it has an end of its own in ``own_ends``, as after ``ctx.fail``.
        """
        jobs = end.job.jobs
        own_ends = end.event.own_ends if isinstance(end.event, AttemptSucceeded) else ()
        kinds = {
            own.lease_id: decide_outcome(own, job=end.job, signalled=None, now=end.finished_at).kind
            for own in own_ends
        }
        finished_at = end.started_at + (end.finished_at - end.started_at) / len(jobs)
        with self._lock:
            for job in jobs:
                self._counts.add(
                    job.wire_name,
                    job.queue,
                    kinds.get(job.lease_id, end.kind),
                    due_at=job.waiting_since(end.started_at),
                    started_at=end.started_at,
                    finished_at=finished_at,
                )

    def put_back(self, counts: Iterable[AttemptCount]) -> None:
        """Restore counts that were taken but could not be stored."""
        with self._lock:
            self._counts.put_back(counts)

    def take(self) -> list[AttemptCount]:
        """Return the counts of the attempts that ended since the last call, and reset them."""
        with self._lock:
            return self._counts.take()
