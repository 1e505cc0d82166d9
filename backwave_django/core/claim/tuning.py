"""The sizes and intervals that decide what a claim costs.

None of them decides whether a job starts. So tests choose extreme values, with which small
workloads take the paths that otherwise need millions of jobs. The simulator draws those up to
``refresh_every`` for each seed. The others concern SQL, so the start-order tests, the conformance
suite and the torture set them on PostgreSQL.
"""

from datetime import timedelta
from typing import Final

from msgspec import Struct

from backwave_django.core.housekeeping import Pace


class ClaimTuning(Struct, frozen=True, kw_only=True):
    """How much a claim reads at a time, and how much a pump remembers and for how long."""

    #: A level with fewer unshelved jobs than this is read completely by each claim.
    small_page: int = 64
    #: How many jobs one claim scans or shelves, and how many subqueues it passes over.
    page: int = 2_000
    #: How many subqueues one statement inspects or lists.
    lookahead: int = 256
    #: How many subqueues a pump remembers.
    max_subqueues: int = 20_000
    #: Up to this many blocking keys are measured by each claim, whenever they are expected to open.
    keys_always_measured: int = 8
    #: How far back a busy pump looks for new jobs, because a job is due just before its commit.
    commit_margin: timedelta = timedelta(milliseconds=250)
    #: The shortest time between two scans by a busy pump, for subqueues that are owed a turn.
    rescan_every: timedelta = timedelta(milliseconds=500)
    #: The shortest time between two scans of shelved jobs, for changes that nothing announces.
    refresh_every: timedelta = timedelta(minutes=1)
    #: How long a pump that finds full batches of plain jobs may go without a survey. It also
    #: paces complete surveys, and the shelving of old blocked jobs that slow down reads.
    survey_every: timedelta = timedelta(seconds=1)
    #: If a survey takes the server this long, or has more queues, partial surveys follow it.
    slow_survey: timedelta = timedelta(milliseconds=1)
    queues_always_surveyed: int = 16
    #: How soon a complete survey may follow a slow one: after 20 times as long as that took.
    survey_pace: Pace = Pace(20)
    #: A census (see ``store.claim.lease_census``) that takes longer than this has found so many
    #: leases that the usual indexes are cheaper.
    slow_census: timedelta = timedelta(microseconds=500)

    @property
    def brief_page(self) -> int:
        """What takes the place of ``page`` while jobs are waiting for the claim to end."""
        return max(self.page // 8, 1)


DEFAULT_TUNING: Final = ClaimTuning()
