"""When to poll for jobs again, and when to report outcomes again whose rows were locked."""

from datetime import datetime, timedelta

from backwave_django.core.bounds import (
    BUSY_RETRY,
    FUNCTIONS_FIRST,
    HINT_WINDOW,
    TURN_GAP,
    VAIN_HINTS_REST,
    VAIN_POLLS,
)
from backwave_django.core.contract import ClaimAnswer


class Resting:
    """Keeps idle pumps of the same queues from all polling for each new job.

    A pump with such peers *rests* after several polls that found nothing, until it finds a job.
    While it rests, it delays polls for wake-up notifications and due times until its *turn*, a
    fixed moment in a repeating round. The peers' turns are spread over the round, so one comes soon
    if the last winner is full or dead. A round lasts at most ``interval``, so turns cost no more
    than the usual polls.
    """

    def __init__(self, *, interval: timedelta, place: float) -> None:
        self._interval = interval
        #: Where in each round this pump has its turn, from 0 to 1.
        self._place = place
        self._losses = 0
        #: How many other pumps serve the same queues.
        self.peers = 0

    def __bool__(self) -> bool:
        return self.peers > 0 and self._losses >= VAIN_POLLS

    def note_poll(self, *, was_prompted: bool) -> None:
        """Count a poll as empty if a notification or due time prompted it, until jobs are found."""
        self._losses += was_prompted

    def note_win(self) -> None:
        """Reset the count of empty polls, because a claim has found jobs."""
        self._losses = 0

    def leaves(self, jobs: int) -> bool:
        """Return whether to leave a notification of ``jobs`` new jobs to other idle pumps."""
        return bool(self) and self._place * self.peers >= jobs - 1

    def turn(self, at: datetime) -> datetime:
        """Return when to poll for a job due ``at``: later if other pumps keep being faster."""
        if not self:
            return at
        one_round = min(TURN_GAP * (self.peers + 1), self._interval)
        midnight = at.replace(hour=0, minute=0, second=0, microsecond=0)
        return at + (one_round * self._place - (at - midnight)) % one_round


class Pacing:
    """Decides when a pump next polls for jobs.

    If ``ceiling`` is above ``interval``, an idle pump sleeps until the next job is due, but at
    least ``interval`` and at most ``ceiling``. If it knows no due time, each empty poll doubles the
    delay, up to ``ceiling``. Finding jobs resets the delay. A wake-up notification brings the next
    poll forward, but does not reset the delay.

    A notification causes an empty poll if a limit blocks its job. After two such polls in a row,
    the pump delays further notifications, so that they do not crowd out other work.
    """

    def __init__(
        self, *, interval: timedelta, ceiling: timedelta | None, place: float, now: datetime
    ) -> None:
        self.resting = Resting(interval=interval, place=place)
        self._interval = interval
        self._ceiling = max(ceiling or interval, interval)
        self._jitter = HINT_WINDOW * place
        self._delay = interval
        self._waited = interval
        self._found = False
        #: Another poll is wanted after the one under way: for a good reason, or because of a hint.
        self._asked = self._has_hint = self._has_left = False
        self._for_hint = self._for_due_time = False
        self._empty_claims = 0
        self._issued_at = self._hints_from = self.poll_at = now
        self.echo_at: datetime | None = None

    def ask(self, *, now: datetime) -> None:
        """Make the next poll due now. If a claim is under way, poll again after its answer."""
        self.poll_at = min(self.poll_at, now)
        self._asked = True

    def note_poll(self, *, now: datetime, leaving: bool = False) -> None:
        """Record that a poll was sent. ``leaving``: outcomes that free slots are sent with it."""
        self._for_hint = self._has_hint and not self._asked and not leaving
        self._empty_claims += self._for_hint
        self.resting.note_poll(was_prompted=self._for_hint or self._for_due_time)
        self._waited, self._issued_at = self._delay, now
        self._found = self._asked = self._has_hint = self._has_left = False
        self._for_due_time = False

    def note_hint(self, *, now: datetime) -> None:
        """Poll soon for a wake-up notification, and again for any that its sender suppresses."""
        self._heed(now=now)
        if self.echo_at is None:
            self.echo_at = now + HINT_WINDOW + self._jitter

    def leave_hint(self, *, now: datetime) -> None:
        """Leave a notified job to other pumps, but poll a little later in case none takes it."""
        self._has_left = True
        self.poll_at = min(self.poll_at, self.resting.turn(now + HINT_WINDOW))

    def _heed(self, *, now: datetime) -> None:
        self.poll_at = min(self.poll_at, max(now, self._hints_from))
        self._has_hint = True

    def echo(self, *, now: datetime, free: bool) -> None:
        """Start the follow-up poll after a notification if it is due and a slot is ``free``."""
        if self.echo_at is not None and self.echo_at <= now:
            self.echo_at = None
            if free:
                self._heed(now=now)

    def note_claim(self, answer: ClaimAnswer, *, limit: int, now: datetime) -> None:
        """Set the time of the next poll from the answer to a claim for ``limit`` jobs.

        A claim may return fewer jobs than it could, so that these start sooner. The next poll then
        waits for ``FUNCTIONS_FIRST``.
        """
        found, next_due = bool(answer.jobs), answer.next_due
        self._found = self._found or found
        if found:
            self.resting.note_win()
        self._throttle_hints(now=now)
        withheld = next_due is not None and next_due <= now
        busy = self._found or withheld or not answer.short
        if busy:
            self._delay = self._interval
        elif next_due is None:
            self._delay = min(self._waited * 2, self._ceiling)
        if self._asked or not answer.short:
            early = found and len(answer.jobs) < limit
            self.poll_at = now + FUNCTIONS_FIRST if early else now
            return
        self.poll_at = now + (self._interval if busy else self._waited)
        # Jobs that wait for a free slot must not delay those that wait for a known time.
        next_due = answer.next_opening if withheld else next_due
        if next_due is not None:
            sleeps = self._ceiling > self._interval and not busy
            self._for_due_time = next_due < self.poll_at
            turn = self.resting.turn(next_due)
            self.poll_at = (
                min(max(turn, now + self._interval), now + self._ceiling)
                if sleeps
                else min(self.poll_at, turn)
            )
        if self._has_hint:
            self._heed(now=now)
        elif self._has_left:
            self.leave_hint(now=now)

    def _throttle_hints(self, *, now: datetime) -> None:
        """Delay polls for notifications if they keep finding nothing, longer for slow polls."""
        if not self._for_hint:
            return
        if self._found:
            self._empty_claims, self._hints_from = 0, now
        elif self._empty_claims > 1:
            rest = VAIN_HINTS_REST * (now - self._issued_at)
            self._hints_from = now + min(rest, self._interval)

    def shift(self, delta: timedelta) -> None:
        """Shift the stored times after the clock was set back."""
        self.poll_at += delta
        self._issued_at += delta
        self._hints_from += delta
        if self.echo_at is not None:
            self.echo_at += delta


class BusyRetry:
    """Decides when a pump tries again to record outcomes whose rows were locked.

    Mostly the lock belongs to a claim that came too late for the job, and commits in a moment. If
    the same rows are locked again, the delay doubles, up to the poll interval. A newly locked row
    resets the delay.
    """

    def __init__(self, *, ceiling: timedelta) -> None:
        self._ceiling = ceiling
        self._delay = ceiling
        self.at: datetime | None = None

    def note_busy(self, *, again: bool, now: datetime) -> None:
        """Plan a retry for outcomes whose rows were locked. ``again``: all were locked before."""
        self._delay = min(self._delay * 2 if again else BUSY_RETRY, self._ceiling)
        self.at = now + self._delay

    def due(self, *, now: datetime) -> bool:
        """Return whether to report the locked outcomes again now. True only once per delay."""
        if self.at is None or now < self.at:
            return False
        self.at = None
        return True

    def shift(self, delta: timedelta) -> None:
        """Shift the stored times after the clock was set back."""
        if self.at is not None:
            self.at += delta
