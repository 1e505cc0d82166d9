"""Floors: where a pump's reads of scheduled jobs begin, while complete reads are slow.

PostgreSQL keeps the index entries of claimed jobs for as long as any older transaction is open, and
a read from the beginning of an index has to pass them all. A *floor* is a position below which a
pump has seen no job.

A survey is *complete* if it ignores the floors. While complete surveys are slow, ``SurveyPace``
spaces them out. Each one sets the floors, and the reads in between start there. A pump with many
queues does the same, and in between also leaves out the queues in which it expects nothing.

A job can appear below a floor, as that of a slow transaction does. To the claim, it looks as if it
had been committed at the next complete survey. Limits must count every lease, so they use the
``lease_census`` instead of floors.
"""

from collections.abc import Iterable, Mapping
from datetime import datetime, timedelta
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct, field

from backwave_django.core.housekeeping import Pace
from backwave_django.core.limits.subqueues import FIRST_POSITION, JobPosition, Subqueue
from backwave_django.store.sql.session import Session

#: A survey reads each index from its end, so it misses the dead entries in front of a backlog. One
#: in this many also reads from the front, to notice those.
_SURVEYS_PER_MEASUREMENT: Final = 16


class Lane(NamedTuple):
    """One range of an index: the plain jobs of a level, or its unshelved keyed jobs.

    Shelving a keyed job moves it out of its lane.
    """

    queue: str
    priority: int
    is_keyed: bool


class QueueFloors(Struct):
    """The floors of one queue. A lane without a floor had no job before ``default``."""

    default: JobPosition
    has_shelves: bool = False
    lanes: dict[Lane, JobPosition] = field(default_factory=dict)
    #: The priorities that the queue has had. Surveys expect no dead entries between them.
    priorities: set[int] = field(default_factory=lambda: {0})


class Floors(Struct):
    """A pump's floors. ``queues`` is empty while it does without them."""

    queues: dict[str, QueueFloors] = field(default_factory=dict)
    #: The floors of subqueues, which are a level's jobs with one limit key and share, shelved or
    #: not. They outlast surveys, because each read that finds an earlier job lowers them.
    subqueues: dict[Subqueue, JobPosition] = field(default_factory=dict)

    def clear(self) -> None:
        """Make all reads complete again."""
        self.queues = {}
        self.subqueues = {}

    def of_lane(self, lane: Lane) -> JobPosition:
        """Return a position at or before the lane's first job."""
        queue = self.queues.get(lane.queue)
        return queue.lanes.get(lane, queue.default) if queue else FIRST_POSITION

    def of_unshelved_jobs(self, name: str) -> JobPosition:
        """Return a position at or before all of a queue's unshelved keyed jobs."""
        if not (queue := self.queues.get(name)):
            return FIRST_POSITION
        return min(self.of_lane(Lane(name, each, is_keyed=True)) for each in queue.priorities)

    def of_subqueue(self, subqueue: Subqueue) -> JobPosition:
        """Return a position at or before the subqueue's first claimable job."""
        if not (queue := self.queues.get(subqueue.queue)):
            return FIRST_POSITION
        is_keyed = subqueue.key is not None
        own = self.subqueues.get(subqueue, FIRST_POSITION)
        # A lane's floor says nothing about shelved jobs, so only the subqueue's own floor is safe.
        if is_keyed and queue.has_shelves:
            return own
        return max(own, self.of_lane(Lane(subqueue.queue, subqueue.priority, is_keyed)))

    def raise_subqueues(self, floors: Mapping[Subqueue, JobPosition], *, maximum: int) -> None:
        """Note where keyed subqueues begin, and keep about ``maximum`` of these floors.

        Beyond that, all earlier ones are dropped. That is safe, and only makes reads begin earlier.
        """
        if len(self.subqueues) > maximum:
            self.subqueues = {}
        self.subqueues.update(floors)

    def lower_subqueues(self, jobs: Mapping[Subqueue, JobPosition]) -> None:
        """Keep the floors of subqueues from hiding jobs that another read has found."""
        for subqueue in jobs.keys() & self.subqueues.keys():
            self.subqueues[subqueue] = min(self.subqueues[subqueue], jobs[subqueue])


class MeasuredCost(Struct):
    """A statement's cost: the lower of its last two durations, as one may have been held up."""

    cost: timedelta = timedelta(0)
    last_cost: timedelta = timedelta(0)

    def add_measurement(self, duration: timedelta) -> None:
        """Note how long the statement has just taken."""
        self.cost = min(duration, self.last_cost)
        self.last_cost = duration


class SurveyPace(MeasuredCost):
    """What a pump's complete surveys cost the server, and when the next one is due."""

    measured_at: datetime = FIRST_POSITION.due_at
    # When the pause that the last survey's cost calls for is over.
    affordable_at: datetime = FIRST_POSITION.due_at
    next_at: datetime = FIRST_POSITION.due_at
    unmeasured_surveys: int = 0

    @property
    def is_measurement_due(self) -> bool:
        """Whether dead entries may have piled up unnoticed in front of a backlog."""
        return self.unmeasured_surveys >= _SURVEYS_PER_MEASUREMENT

    def record(self, cost: timedelta, pace: Pace, *, interval: timedelta, now: datetime) -> None:
        """Note a complete survey. The next follows after ``interval``, if it can be afforded."""
        self.add_measurement(cost)
        self.measured_at = now
        self.unmeasured_surveys = 0
        self.affordable_at = now + pace.pause_after(self.cost)
        self.next_at = max(now + interval, self.affordable_at)

    def hurry(self) -> None:
        """Have the next complete survey as soon as it can be afforded."""
        self.next_at = self.affordable_at

    def is_due(self, *, now: datetime) -> bool:
        """Return whether the next survey must be complete. It is if the clock was set back."""
        return not self.measured_at <= now < self.next_at


def are_reads_slow(session: Session) -> bool:
    """Return whether a pump's surveys suggest that the tables have many dead rows."""
    cost = session.get_state(SurveyPace).cost
    # The cost is zero until two surveys have been measured.
    return bool(cost) and cost >= session.tuning.slow_survey


def floor_parameters(floors: Iterable[JobPosition]) -> dict[str, object]:
    """Return the parameters of a statement that reads one range from each of these floors."""
    positions = list(floors)
    return {
        "floors": [each.due_at for each in positions],
        "floor_ids": [UUID(int=each.id) for each in positions],
    }
