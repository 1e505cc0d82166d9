"""Subqueues: the scheduled jobs that have the same limits and take their turn together."""

from datetime import UTC, datetime
from typing import Final, NamedTuple

type QueueAndKey = tuple[str, str]


class Subqueue(NamedTuple):
    """The scheduled jobs with one queue, priority, share and stored limit key.

    ``priority`` is as stored, so the lowest is the most urgent. Plain jobs have no ``key``.
    """

    queue: str
    priority: int
    share: str = ""
    key: str | None = None


class JobPosition(NamedTuple):
    """A job's position in the order of due times. ``id`` is its UUID as an integer."""

    due_at: datetime
    id: int = 0

    @property
    def just_before(self) -> JobPosition:
        """The position after which a read must begin to include this one."""
        return JobPosition(self.due_at, max(self.id - 1, 0))


#: The position before all jobs.
FIRST_POSITION: Final = JobPosition(datetime(1, 1, 1, tzinfo=UTC))
