"""When to poll for jobs again, and when to report outcomes again whose rows were locked.

A *poll* is one claim, or several if the queues have weights. After sending a hint, a web process
suppresses further ones for ``HINT_THROTTLE_WINDOW``. So a hint causes a *follow-up poll* at the end
of that time, which finds the jobs that were not announced.
"""

from datetime import datetime, timedelta

from backwave_django.core.bounds import (
    CLAIM_COOLDOWN,
    EMPTY_HINT_BACKOFF_FACTOR,
    EMPTY_POLLS_BEFORE_BACKOFF,
    HINT_THROTTLE_WINDOW,
    IDLE_POLL_STAGGER,
    LOCKED_ROW_RETRY_DELAY,
)
from backwave_django.core.contract import ClaimResult

#: How long the next claim waits for jobs under a strict rate to get their permits.
_PERMIT_HEAD_START = HINT_THROTTLE_WINDOW


class ContentionBackoff:
    """Keeps idle pumps of the same queues from all polling for each new job.

    A pump with such peers backs off after several polls that found nothing, until it finds a job.
    Meanwhile it delays polls for wake-up notifications and due times until its *turn*, a fixed
    moment in a repeating round. The peers' turns are spread over the round, so one comes soon if
    the last winner is full or dead. A round lasts at most ``interval``, so turns cost no more than
    the usual polls.
    """

    def __init__(self, *, interval: timedelta, phase: float) -> None:
        self._interval = interval
        #: Where in each round this pump has its turn, from 0 to 1.
        self._phase = phase
        self._empty_polls = 0
        #: How many other pumps serve the same queues.
        self.peers = 0

    def __bool__(self) -> bool:
        """Return whether the pump is backing off."""
        return self.peers > 0 and self._empty_polls >= EMPTY_POLLS_BEFORE_BACKOFF

    def record_poll(self, *, was_prompted: bool) -> None:
        """Count a poll as empty if a notification or a due time prompted it.

        The count is reset when a claim finds jobs.
        """
        self._empty_polls += was_prompted

    def record_successful_claim(self) -> None:
        """Reset the count of empty polls, because a claim has found jobs."""
        self._empty_polls = 0

    def should_leave_to_peers(self, jobs: int) -> bool:
        """Return whether to leave a notification of ``jobs`` new jobs to other idle pumps."""
        # ``_phase * peers`` estimates how many peers have their turn before this pump. A single job
        # is always left to them, and several jobs are if there are enough such peers.
        return bool(self) and self._phase * self.peers >= jobs - 1

    def staggered_poll_time(self, at: datetime) -> datetime:
        """Return when to poll for a job that is due at ``at``.

        The poll is delayed if other pumps keep being faster.
        """
        if not self:
            return at
        round_length = min(IDLE_POLL_STAGGER * (self.peers + 1), self._interval)
        midnight = at.replace(hour=0, minute=0, second=0, microsecond=0)
        # Rounds are counted from midnight, so that all pumps agree on them. This is the first of
        # this pump's turns at or after ``at``.
        return at + (round_length * self._phase - (at - midnight)) % round_length


class PollScheduler:
    """Decides when a pump next polls for jobs.

    If ``ceiling`` is above ``interval``, an idle pump sleeps until the next job is due, but at
    least ``interval`` and at most ``ceiling``. If it knows no due time, each empty poll doubles the
    delay, up to ``ceiling``. Finding jobs resets the delay. A wake-up notification brings the next
    poll forward, but does not reset the delay.

    A notification causes an empty poll if a limit blocks its job. After two such polls in a row,
    the pump delays further notifications, so that they do not crowd out other work.
    """

    def __init__(
        self, *, interval: timedelta, ceiling: timedelta | None, phase: float, now: datetime
    ) -> None:
        self.contention_backoff = ContentionBackoff(interval=interval, phase=phase)
        self._interval = interval
        self._max_delay = max(ceiling or interval, interval)
        #: ``phase`` is from 0 to 1, so this spreads the pumps' follow-up polls over one window.
        self._jitter = HINT_THROTTLE_WINDOW * phase
        #: The delay after an empty poll. Each claim of a poll computes it from the value that it
        #: had when the poll began, so a poll with several claims doubles it only once.
        self._delay = interval
        self._delay_at_last_poll = interval
        #: Whether any claim of the current poll has found jobs.
        self._has_found_jobs = False
        #: Why another poll is wanted after the one under way: the driver has requested it, a hint
        #: has arrived, or a hint has arrived that other pumps may act on first.
        self._is_poll_requested = self._has_hint = self._has_deferred_hint = False
        #: Whether a hint was the only reason for the current poll.
        self._is_polling_for_hint = False
        #: Whether the next poll was brought forward because a job becomes due.
        self._is_polling_for_due_time = False
        #: How many polls for hints were sent since the last one that found jobs.
        self._empty_hint_polls = 0
        #: Whether the last claim found nothing, and has more to search.
        self.is_searching = False
        self._poll_sent_at = self._hints_throttled_until = self.poll_at = now
        self.follow_up_poll_at: datetime | None = None

    def request_poll(self, *, now: datetime) -> None:
        """Make the next poll due now.

        If a claim is in flight, the pump polls again after its result arrives.
        """
        self.poll_at = min(self.poll_at, now)
        self._is_poll_requested = True

    def poll_by(self, at: datetime | None) -> None:
        """Bring the next poll forward to ``at``, if it is later."""
        self.poll_at = min(self.poll_at, at or self.poll_at)

    def record_poll(self, *, now: datetime, leaving: bool = False) -> None:
        """Record that a poll was sent.

        ``leaving`` is true if it was sent together with outcomes that free slots. Such a poll, or a
        requested one, would have been sent anyway, so it is not blamed on a hint if it is empty.
        """
        self._is_polling_for_hint = self._has_hint and not self._is_poll_requested and not leaving
        self._empty_hint_polls += self._is_polling_for_hint
        self.contention_backoff.record_poll(
            was_prompted=self._is_polling_for_hint or self._is_polling_for_due_time
        )
        self._delay_at_last_poll = self._delay
        self._poll_sent_at = now
        self._has_found_jobs = False
        self._is_poll_requested = self._has_hint = self._has_deferred_hint = False
        self._is_polling_for_due_time = False

    def record_hint(self, *, now: datetime) -> None:
        """Poll soon for a wake-up notification.

        A follow-up poll covers any notifications that the sender suppresses.
        """
        self._schedule_poll_for_hint(now=now)
        if self.follow_up_poll_at is None:
            self.follow_up_poll_at = now + HINT_THROTTLE_WINDOW + self._jitter

    def defer_hint_to_peers(self, *, now: datetime) -> None:
        """Leave a notified job to other pumps, but poll a little later in case none takes it."""
        self._has_deferred_hint = True
        self.poll_at = min(
            self.poll_at, self.contention_backoff.staggered_poll_time(now + HINT_THROTTLE_WINDOW)
        )

    def _schedule_poll_for_hint(self, *, now: datetime) -> None:
        self.poll_at = min(self.poll_at, max(now, self._hints_throttled_until))
        self._has_hint = True

    def start_follow_up_poll(self, *, now: datetime, free: bool) -> None:
        """Start the follow-up poll after a notification if it is due and a slot is ``free``."""
        if self.follow_up_poll_at is not None and self.follow_up_poll_at <= now:
            self.follow_up_poll_at = None
            if free:
                self._schedule_poll_for_hint(now=now)

    def record_claim_result(self, result: ClaimResult, *, limit: int, now: datetime) -> None:
        """Set the time of the next poll from the result of a claim for ``limit`` jobs.

        The first case that applies gives the time:

        1. A poll was requested meanwhile, or the claim may have left jobs behind: poll again soon.
        2. The poll has found jobs, or due jobs were withheld: wait for ``interval``.
        3. The pump is idle: wait for the current delay, which may be longer.

        In the last two cases, the store may know when a job can next start. An idle pump with a
        ``ceiling`` then sleeps until that time, even if this is longer than its delay. Any other
        pump uses that time only to poll sooner. Finally, a hint that has arrived during the claim
        brings the poll forward, because the claim may have missed its job.
        """
        has_jobs = bool(result.jobs)
        next_due = result.next_due
        self._has_found_jobs = self._has_found_jobs or has_jobs
        self.is_searching = not (has_jobs or result.exhausted)
        if has_jobs:
            self.contention_backoff.record_successful_claim()
        self._throttle_hints(now=now)
        # Some jobs are due, but a limit or a lock has kept the claim from leasing them.
        withheld = next_due is not None and next_due <= now
        busy = self._has_found_jobs or withheld or not result.exhausted
        if busy:
            self._delay = self._interval
        elif next_due is None:
            self._delay = min(self._delay_at_last_poll * 2, self._max_delay)
        if self._is_poll_requested or not result.exhausted:
            self._poll_again_soon(result, limit=limit, now=now)
            return
        self.poll_at = now + (self._interval if busy else self._delay_at_last_poll)
        # If jobs are withheld, ``next_due`` only says "now", and hides any later time. In that case
        # ``next_opening`` has the earliest future time at which a job may be able to start, such as
        # a due time or the end of a hold. The withheld jobs must not make the pump miss that time.
        next_start_at = result.next_opening if withheld else next_due
        if next_start_at is not None:
            sleeps_until_due = self._max_delay > self._interval and not busy
            self._is_polling_for_due_time = next_start_at < self.poll_at
            staggered_at = self.contention_backoff.staggered_poll_time(next_start_at)
            if sleeps_until_due:
                self.poll_at = min(max(staggered_at, now + self._interval), now + self._max_delay)
            else:
                self.poll_at = min(self.poll_at, staggered_at)
        if self._has_hint:
            self._schedule_poll_for_hint(now=now)
        elif self._has_deferred_hint:
            self.defer_hint_to_peers(now=now)

    def _poll_again_soon(self, result: ClaimResult, *, limit: int, now: datetime) -> None:
        """Poll again at once after an empty or a full batch, and shortly after a partial one.

        A claim may return a partial batch early, so that those jobs start sooner. An immediate
        second claim would undo that gain, because it would compete for the GIL with the threads
        that are starting them.
        """
        if not 0 < len(result.jobs) < limit:
            self.poll_at = now
        elif not result.strict_rates:
            self.poll_at = now + CLAIM_COOLDOWN
        else:
            # These jobs cannot start without permits, which the pump fetches on the connection that
            # it also claims on. They would have to wait for any claim in flight, so the follow-up
            # poll, if one is planned, must not come earlier either.
            self.poll_at = now + _PERMIT_HEAD_START
            follow_up_at = self.follow_up_poll_at
            self.follow_up_poll_at = follow_up_at and max(follow_up_at, self.poll_at)

    def _throttle_hints(self, *, now: datetime) -> None:
        """Delay polls for notifications if they keep finding nothing.

        The slower the polls are, the longer the delay is.
        """
        if not self._is_polling_for_hint:
            return
        if self._has_found_jobs:
            self._empty_hint_polls = 0
            self._hints_throttled_until = now
        elif self._empty_hint_polls > 1:
            delay = EMPTY_HINT_BACKOFF_FACTOR * (now - self._poll_sent_at)
            self._hints_throttled_until = now + min(delay, self._interval)

    def shift_deadlines(self, delta: timedelta) -> None:
        """Shift the stored times after the clock was set back."""
        self.poll_at += delta
        self._poll_sent_at += delta
        self._hints_throttled_until += delta
        if self.follow_up_poll_at is not None:
            self.follow_up_poll_at += delta


class LockedOutcomeRetry:
    """Decides when a pump tries again to record outcomes whose rows were locked.

    Mostly the lock belongs to a claim that came too late for the job, and commits in a moment. If
    the same rows are locked again, the delay doubles, up to the poll interval. A newly locked row
    resets the delay.
    """

    def __init__(self, *, ceiling: timedelta) -> None:
        self._max_delay = ceiling
        self._delay = ceiling
        self.at: datetime | None = None

    def record_locked_rows(self, *, is_repeat: bool, now: datetime) -> None:
        """Plan a retry for outcomes whose rows were locked.

        ``is_repeat`` is true if all of these rows were locked the last time too.
        """
        self._delay = min(self._delay * 2 if is_repeat else LOCKED_ROW_RETRY_DELAY, self._max_delay)
        self.at = now + self._delay

    def should_retry_now(self, *, now: datetime) -> bool:
        """Return whether to report the locked outcomes again now.

        This returns true only once per delay.
        """
        if self.at is None or now < self.at:
            return False
        self.at = None
        return True

    def shift_deadlines(self, delta: timedelta) -> None:
        """Shift the stored times after the clock was set back."""
        if self.at is not None:
            self.at += delta
