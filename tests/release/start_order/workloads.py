"""What a test asks of the stores: jobs, limits, worker groups and operators' changes.

Each instant is the time since the workload began.
"""

from collections.abc import Mapping
from datetime import timedelta
from typing import NamedTuple

from msgspec import Struct

START = timedelta(0)
MILLISECOND = timedelta(milliseconds=1)
SECOND = timedelta(seconds=1)
WEEK = timedelta(weeks=1)
POLL_INTERVAL = SECOND


class Rate(Struct, frozen=True):
    """So many starts in a period of whole seconds."""

    starts: int
    period: timedelta = SECOND
    strict: bool = False

    def __str__(self) -> str:
        return f"{self.starts}/{self.period // SECOND} seconds{' strict' if self.strict else ''}"


class Limit(NamedTuple):
    """A concurrency limit and a rate limit. ``None`` means that it is not set."""

    number: int | None = None
    rate: Rate | None = None


class Job(Struct, frozen=True, kw_only=True):
    """A job that is committed at ``at``, and is due after ``delay``, which may be negative.

    Its ``keys`` begin with those that many jobs have in common. If it has ``holds_for``, it holds
    its last key for that long when it ends.
    """

    number: int
    at: timedelta = START
    delay: timedelta = START
    queue: str = "default"
    priority: int = 0
    keys: tuple[str, ...] = ()
    share: str = ""
    runs_for: timedelta = 100 * MILLISECOND
    holds_for: timedelta | None = None

    def __str__(self) -> str:
        details = f"queue {self.queue}, priority {self.priority}, keys {list(self.keys)}"
        share = f", share {self.share}" if self.share else ""
        return f"job {self.number} ({details}{share}, due at {self.due_at.total_seconds()} s)"

    @property
    def due_at(self) -> timedelta:
        return self.at + self.delay

    @property
    def due_order(self) -> tuple[timedelta, int]:
        """The job's place in the order of due times. An older job has a smaller one."""
        return (self.at + self.delay, self.number)


class LimitSet(NamedTuple):
    """An operator has replaced their limit of a key or a pattern."""

    at: timedelta
    key: str
    limit: Limit


class HoldLifted(NamedTuple):
    at: timedelta
    key: str


class Group(NamedTuple):
    """A worker group, whose pumps each have ``slots``."""

    queues: tuple[str, ...] = ("default",)
    pumps: int = 1
    slots: int = 5


class Workload(Struct, frozen=True, kw_only=True):
    """All that happens to the stores. With ``hints``, pumps hear of each job that arrives due.

    ``limits`` are declared in code, by key, by ``queue:NAME``, or by a pattern ``NAME:*``.
    """

    jobs: tuple[Job, ...]
    lasts_for: timedelta
    limits: Mapping[str, Limit] = {}
    groups: tuple[Group, ...] = (Group(),)
    changes: tuple[LimitSet | HoldLifted, ...] = ()
    hints: bool = True
