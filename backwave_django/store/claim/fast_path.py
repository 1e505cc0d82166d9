"""The fast path: while a pump finds only plain jobs, it claims them without a survey.

The pump remembers the levels of its last survey, and the last job that it claimed in each. The next
claim starts behind that job, and so skips the dead versions of claimed rows. That also skips any
job that is committed late, so each survey makes the pump forget these positions.

This module has only that cache. ``postgresql.py`` and ``mysql.py`` lease the jobs.
"""

from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta

from msgspec import Struct, field

from backwave_django.core.bounds import HINT_THROTTLE_WINDOW
from backwave_django.core.claim.tables import PARKED_SHELF, Survey
from backwave_django.core.contract import ClaimRequest
from backwave_django.core.limits.subqueues import FIRST_POSITION, JobPosition, Subqueue


class FastPathCache(Struct):
    """A pump's cache of which queues and priorities have jobs.

    It only makes claims faster.
    """

    #: The known levels, as queue and stored priority, each with its last claimed job.
    last_claimed: dict[tuple[str, int], JobPosition] = field(default_factory=dict)
    #: The queues of the last survey. Empty if it found limits or due keyed jobs, which need a
    #: survey each time.
    queues: frozenset[str] = frozenset()
    #: Whether nothing was due at the last survey, or a fast claim has emptied the levels since.
    #: Without a hint, the next claim then surveys, because the known levels have nothing to lease.
    idle: bool = False
    #: Whether the last due jobs that a survey found were all keyed. The next hinted job probably is
    #: too, and a fast claim for it would be wasted.
    expects_keyed: bool = False
    surveyed_at: datetime = FIRST_POSITION.due_at
    trusted_until: datetime = FIRST_POSITION.due_at
    #: The fast path leases nothing if a keyed job of its levels has become due after this time.
    keyed_after: datetime = FIRST_POSITION.due_at

    def can_skip_survey(self, queues: Sequence[str], *, has_hint: bool, now: datetime) -> bool:
        """Return whether a claim from ``queues`` may rely on the cached levels."""
        if not self.queues.issuperset(queues) or self.expects_keyed:
            return False
        if self.idle:
            # An idle pump trusts one hint, however old the survey is.
            return has_hint
        return now < self.trusted_until

    def record_claim_start(self, hinted_levels: Iterable[tuple[str, int]]) -> None:
        """Add the hinted levels to the cache, and note that the pump is no longer idle.

        If it stayed idle, further hints could delay the next survey forever.
        """
        self.idle = False
        self.last_claimed = dict.fromkeys(hinted_levels, FIRST_POSITION) | self.last_claimed

    def forget_positions(self) -> None:
        """Have the next claim read each level from its start."""
        self.last_claimed = dict.fromkeys(self.last_claimed, FIRST_POSITION)

    def list_subqueues(self, queues: Sequence[str]) -> list[Subqueue]:
        """Return the cached plain subqueues of ``queues``, in claim order."""
        subqueues = [Subqueue(*level) for level in self.last_claimed if level[0] in queues]
        return sorted(
            subqueues, key=lambda subqueue: (queues.index(subqueue.queue), subqueue.priority)
        )

    def store_survey(
        self,
        queues: Sequence[str],
        survey: Survey,
        *,
        pause: timedelta,
        ttl: timedelta,
        now: datetime,
    ) -> None:
        """Cache the levels of a survey, and forget the last claimed jobs.

        They are trusted for ``ttl``, and a ``ttl`` of zero turns the fast path off. ``pause`` is
        the rest that the cost of this survey calls for. If it is longer, the levels are trusted for
        that long instead, so that slow surveys do not take up most of the pump's time.
        """
        has_due_keyed_jobs = any(level.keyed_until for level in survey.levels)
        # Blocked keyed jobs are put on shelves, where the levels do not show them. The parked shelf
        # does not count, because its jobs belong to paused types and cannot start anyway.
        has_shelved_jobs = not {None, PARKED_SHELF}.issuperset(survey.last_shelves.values())
        needs_survey_each_time = survey.limited or has_due_keyed_jobs or has_shelved_jobs
        if ttl and not needs_survey_each_time:
            self.queues = frozenset(queues)
        else:
            self.queues = frozenset()
        self.last_claimed = {
            (level.queue, level.priority): FIRST_POSITION for level in survey.levels
        }
        self.idle = not any(level.is_due for level in survey.levels)
        if not self.idle:
            self.expects_keyed = not any(level.has_plain for level in survey.levels)
        self.surveyed_at = now
        self.trusted_until = now + max(ttl, pause)
        # A job is usually due a moment before its transaction commits. So a keyed job that this
        # survey could not see yet may have a due time before ``now``.
        self.keyed_after = now - ttl

    def last_claimed_position(self, subqueue: Subqueue) -> JobPosition:
        """Return the due time and ID of the last job claimed in a subqueue.

        If none was claimed, return a lower bound for all jobs.
        """
        return self.last_claimed.get((subqueue.queue, subqueue.priority), FIRST_POSITION)


def try_postpone_survey(
    cache: FastPathCache, request: ClaimRequest, *, now: datetime
) -> datetime | None:
    """Put off the survey after a fast claim has emptied its levels, and return its new time.

    The claimed jobs then need not wait for the survey. If they end before that time, as in a chain
    of short jobs, the next claim puts it off again. Return ``None`` if the last survey is too old
    for that, so that the pump must survey now.
    """
    survey_at = now + HINT_THROTTLE_WINDOW
    if survey_at > cache.surveyed_at + request.may_overlook_for:
        return None
    cache.idle = True  # So the next claim surveys, unless it has a hint.
    return survey_at


def begin_fast_claim(
    cache: FastPathCache, request: ClaimRequest, *, now: datetime
) -> list[Subqueue]:
    """Record the start of a claim in ``cache``, and return the plain subqueues to claim from.

    If a survey is needed, the list is empty and the cache stays as it is.
    """
    # A request for no jobs has nothing to lease here. And jobs that still lack the limit key of
    # their type (``awaiting_rekeying``) must be passed over, which only a search can do.
    if request.limit < 1 or request.awaiting_rekeying:
        return []
    # A level has the stored priority, which is negated.
    hinted_levels = [
        (queue, -priority) for queue, priority in request.hinted if queue in request.queues
    ]
    if not cache.can_skip_survey(request.queues, has_hint=bool(hinted_levels), now=now):
        return []
    cache.record_claim_start(hinted_levels)
    return cache.list_subqueues(request.queues)
