"""Counts the attempts of one pump in memory, until a heartbeat stores the counts."""

import threading
from collections.abc import Iterable

from backwave_django.core.driver.calls import list_counted_jobs
from backwave_django.core.driver.commands import EndedCall
from backwave_django.core.driver.events import AttemptCommitted
from backwave_django.core.lifecycle.attempt_counts import (
    UNKNOWN_TYPE,
    AttemptCount,
    AttemptCountAccumulator,
)
from backwave_django.core.lifecycle.outcomes import OutcomeKind
from backwave_django.core.schedules.schedule import WALK_PREFIX
from backwave_django.pumps.reporting.attempt_log import AttemptEnd, AttemptObserver


class AttemptCounter(AttemptObserver):
    """Counts the attempts that end, until the pump takes the counts.

    This class is thread-safe.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._counts = AttemptCountAccumulator()

    def on_attempt_ended(self, end: AttemptEnd) -> None:
        """Count one attempt. The outcomes of a call are not known yet, unless it has committed."""
        if end.is_call and not isinstance(end.event, AttemptCommitted):
            return
        is_routine = end.job.schedule and end.kind is OutcomeKind.SUCCEEDED and not end.job.spent
        if is_routine and end.job.wire_name.startswith(WALK_PREFIX):
            return  # A walk each minute would crowd out the project's jobs.
        jobs = end.job.jobs if end.is_call else (end.job,)
        with self._lock:
            for job in jobs:
                self._counts.add(
                    UNKNOWN_TYPE if end.kind is OutcomeKind.UNROUTABLE else job.wire_name,
                    job.queue,
                    end.kind,
                    due_at=job.due_at if job.run == 1 else job.waiting_since(end.started_at),
                    started_at=end.started_at,
                    finished_at=end.finished_at,
                )

    def count_call(self, call: EndedCall) -> None:
        """Count the jobs of a call whose outcomes have been reported, each with the call's time."""
        outcome = call.outcome
        for job, kind in list_counted_jobs(call):
            self.on_attempt_ended(AttemptEnd(job, kind, outcome.started_at, outcome.finished_at))

    def put_back(self, counts: Iterable[AttemptCount]) -> None:
        """Restore counts that were taken but could not be stored."""
        with self._lock:
            self._counts.put_back(counts)

    def take(self) -> list[AttemptCount]:
        """Return the counts of the attempts that ended since the last call, and reset them."""
        with self._lock:
            return self._counts.take()
