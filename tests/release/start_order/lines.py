"""The jobs that wait, in lines. The jobs of a line differ only in their due times."""

from bisect import insort
from collections import Counter
from datetime import timedelta
from typing import NamedTuple

from tests.release.start_order.log import Arrived
from tests.release.start_order.workloads import MILLISECOND, Job

#: A busy pump may overlook a job for this long, if the job has a new priority and came without a
#: hint, or if it was committed with a due time in the past.
NOTICED_WITHIN = 1100 * MILLISECOND


class Line(NamedTuple):
    queue: str
    priority: int
    share: str
    keys: tuple[str, ...]

    @classmethod
    def of(cls, job: Job) -> Line:
        return cls(job.queue, job.priority, job.share, job.keys)


class Lines:
    """All jobs that have arrived and have not started."""

    def __init__(self) -> None:
        self._lines: dict[Line, list[Job]] = {}
        self._noticed_at: dict[int, timedelta] = {}
        self._jobs_by_priority: Counter[tuple[str, int]] = Counter()
        self._priority_noticed_at: dict[tuple[str, int], timedelta] = {}

    def __contains__(self, job: Job) -> bool:
        return job.number in self._noticed_at

    def add(self, arrival: Arrived) -> None:
        job, priority = arrival.job, (arrival.job.queue, arrival.job.priority)
        if arrival.hinted:
            self._priority_noticed_at[priority] = arrival.at
        elif not self._jobs_by_priority[priority]:
            self._priority_noticed_at[priority] = arrival.at + NOTICED_WITHIN
        self._jobs_by_priority[priority] += 1
        earliest = arrival.at + NOTICED_WITHIN if job.due_at < arrival.at else job.due_at
        self._noticed_at[job.number] = max(earliest, self._priority_noticed_at[priority])
        insort(self._lines.setdefault(Line.of(job), []), job, key=lambda each: each.due_order)

    def remove(self, job: Job) -> None:
        line = Line.of(job)
        self._lines[line].remove(job)
        if not self._lines[line]:
            del self._lines[line]
        del self._noticed_at[job.number]
        self._jobs_by_priority[job.queue, job.priority] -= 1

    def due(self, now: timedelta) -> dict[Line, Job]:
        """Return the oldest job of each line that has a due one."""
        return {line: jobs[0] for line, jobs in self._lines.items() if jobs[0].due_at <= now}

    def oldest_noticed(self, line: Line, now: timedelta) -> Job | None:
        """Return the oldest due job of a line that no pump may overlook any longer."""
        for job in self._lines[line]:
            if self._noticed_at[job.number] <= now:
                return job
            if job.due_at > now:
                break
        return None
