"""Buckets: what the store remembers about the starts under one key's rate.

A normal rate is a token bucket, whose whole state is the instant at which it is full again. Jobs
can spend more tokens than it has. It is then in debt, and takes longer than one period to fill.

Running jobs that call ``ctx.throttle`` in a loop would keep the bucket in debt for ever, so that no
other job could start. So starts get a *turn* among the jobs that wait for tokens: one job may start
after each round of those jobs. Tokens that ``ctx.spend`` takes without waiting postpone the turn.

A strict rate is a sliding window. It keeps a counter for each hundredth of its period, so its size
does not depend on the rate. A counter expires one period after its last start, plus a margin that
``permits`` explains. Both roundings only make jobs wait longer, by at most 4 % together.

A rate may also declare a ``margin`` of its own. Each start is then stored as if it had happened
that much later, so that pumps of every release count it for longer.

An operator may shorten the period, and later change it back. So the bucket keeps the starts of the
longest period that it has had, and names that rate in place of the current one.

Under a strict rate, ``full_at`` lies two periods after the last start. That is the stored format,
by which a reader tells that the row's starts are up to date.
"""

from bisect import bisect_left
from datetime import UTC, datetime, timedelta
from fractions import Fraction
from hashlib import blake2b
from math import ceil
from operator import attrgetter
from typing import Final, NamedTuple

from backwave_django.core.bounds import MAX_RATE_CLOCK_SKEW
from backwave_django.core.durations import MAX_DURATION, ZERO
from backwave_django.core.limits.rates import Rate, UnreadableRate, is_strict, parse_stored_rate

_COUNTERS_PER_PERIOD: Final = 100
_WINDOW_MARGIN_FRACTION: Final = 0.03
_MAX_WINDOW_MARGIN: Final = timedelta(minutes=1)
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MICROSECOND: Final = timedelta(microseconds=1)


class StartCounter(NamedTuple):
    """One counter of a strict rate: ``number`` jobs started, the last of them ``at``."""

    at: datetime
    number: int


class RateBucket(NamedTuple):
    """The used part of one key's rate. Nothing is used from ``full_at`` on.

    The last start was at ``taken_at``, in ``queue``, and under ``rate``. These are ``None`` in a
    row from an earlier release. Only a strict rate has ``starts``, oldest first, and its ``rate``
    is the one for whose period they are kept. Only a normal rate has ``start_turn_at``.
    """

    full_at: datetime
    rate: str | None = None
    taken_at: datetime | None = None
    queue: str | None = None
    starts: tuple[StartCounter, ...] = ()
    start_turn_at: datetime | None = None


def call_bucket_key(limit_key: str) -> str:
    """Return the key of the bucket that counts a limit key's calls.

    It is a hash, because a prefix and the key together could be too long for the column.
    """
    return f"backwave.calls|{blake2b(limit_key.encode(), digest_size=16).hexdigest()}"


def allowed_starts(rate: Rate | UnreadableRate, bucket: RateBucket | None, *, now: datetime) -> int:
    """Return how many jobs may start ``now``. The bucket must be adapted to the rate."""
    if is_strict(rate):
        return max(
            0,
            rate.number - sum(counter.number for counter in _unexpired_counters(rate, bucket, now)),
        )
    available = rate.available_tokens(bucket and bucket.full_at, now=now)
    # Once the turn of starts has come, one job may start even without a token.
    if isinstance(rate, Rate) and bucket and bucket.start_turn_at and bucket.start_turn_at <= now:
        return max(available, 1)
    return available


def next_allowed_start(
    rate: Rate | UnreadableRate, bucket: RateBucket | None, *, now: datetime
) -> datetime:
    """Return when the rate allows the next start, at the earliest ``now``."""
    if bucket and isinstance(rate, Rate) and not rate.strict:
        return _next_start_in_token_bucket(rate, bucket, now)
    if not is_strict(rate):
        return rate.next_token_at(bucket and bucket.full_at, now=now)
    count = 0
    # Find the newest counter that, with all later ones, fills the rate. It has to expire first.
    for counter in reversed(_unexpired_counters(rate, bucket, now)):
        count += counter.number
        if count >= rate.number:
            return counter.at + _window_length(rate)
    return now


def _next_start_in_token_bucket(rate: Rate, bucket: RateBucket, now: datetime) -> datetime:
    """Return when the bucket has a whole token again, or the turn of starts if that is earlier."""
    if _time_in_debt(rate, bucket, now):
        # The bucket has its first token when it lacks only the other ``number - 1``.
        token_at = bucket.full_at - (rate.number - 1) * rate.interval
    else:
        token_at = rate.next_token_at(bucket.full_at, now=now)
    if bucket.start_turn_at is None:
        return token_at
    return min(token_at, max(bucket.start_turn_at, now))


def consume_tokens(
    rate: Rate,
    bucket: RateBucket | None,
    count: int,
    *,
    queue: str,
    now: datetime,
    overridden: Rate | None = None,
) -> RateBucket:
    """Return the bucket after ``count`` jobs of ``queue`` have started ``now``.

    ``overridden`` is a strict rate that ``rate`` replaces, as when an operator overrides the code.
    """
    if bucket and _time_in_debt(rate, bucket, now):
        # Only the turn of starts has allowed this start. It ends that turn, and adds to the debt.
        return RateBucket(bucket.full_at + count * rate.interval, str(rate), now, queue)
    if not rate.strict:
        return RateBucket(
            rate.full_at_after_starts(bucket and bucket.full_at, count, now=now),
            str(rate),
            now,
            queue,
        )
    return count_in_window(
        rate, bucket, StartCounter(now, count), queue=queue, now=now, overridden=overridden
    )


def spend_tokens(
    rate: Rate, bucket: RateBucket | None, amount: int, *, queue: str, now: datetime
) -> RateBucket:
    """Take ``amount`` tokens from a normal rate's bucket, even if that leaves it in debt."""
    # Claims of every release assume that an empty bucket refills in ``number`` intervals. Intervals
    # are rounded up, so that is slightly more than a period. Spent tokens cost their exact time, so
    # this surplus must count as used, or jobs could spend more than one period's budget.
    surplus = rate.number * rate.interval - rate.period
    refill_time = max(bucket.full_at - now, surplus) if bucket else surplus
    cost = time_to_repay(rate, amount)
    full_at = now + min(refill_time + cost, MAX_DURATION)
    spent = RateBucket(full_at, str(rate), now, bucket.queue if bucket else queue)
    if bucket is None or bucket.start_turn_at is None:
        return spent
    return spent._replace(start_turn_at=min(max(bucket.start_turn_at, now) + cost, full_at))


def keep_turn_of_starts(
    rate: Rate, before: RateBucket | None, after: RateBucket, *, now: datetime
) -> RateBucket:
    """Return ``after`` with the time at which a job may start although the bucket is in debt.

    A job has just taken tokens in ``ctx.throttle``, which has turned the bucket ``before`` into
    ``after``. If starts had a turn already, they keep it. Otherwise their turn is after this job's.
    """
    if not _time_in_debt(rate, after, now):
        return after._replace(start_turn_at=None)
    turn_at = debt_repaid_at(rate, after, now=now) + rate.interval
    if before and before.start_turn_at:
        turn_at = min(turn_at, before.start_turn_at)
    return after._replace(start_turn_at=turn_at)


def count_debt(rate: Rate, bucket: RateBucket | None, *, now: datetime) -> int:
    """Return how many tokens a bucket that was written under ``rate`` still owes."""
    return ceil(tokens_repaid_in(rate, _time_in_debt(rate, bucket, now)))


def debt_repaid_at(rate: Rate, bucket: RateBucket | None, *, now: datetime) -> datetime:
    """Return when a bucket of ``rate`` will owe nothing, at the earliest ``now``."""
    return now + _time_in_debt(rate, bucket, now)


def tokens_repaid_in(rate: Rate, duration: timedelta) -> Fraction:
    """Return exactly how many tokens ``rate`` repays in ``duration``."""
    return Fraction(duration // _MICROSECOND * rate.number, rate.period // _MICROSECOND)


def time_to_repay(rate: Rate, tokens: Fraction | int) -> timedelta:
    """Return how long ``rate`` takes to repay ``tokens``."""
    microseconds = ceil(tokens / tokens_repaid_in(rate, _MICROSECOND))
    return min(microseconds, MAX_DURATION // _MICROSECOND) * _MICROSECOND


def _time_in_debt(rate: Rate, bucket: RateBucket | None, now: datetime) -> timedelta:
    """Return how long the bucket needs to repay its debt, which is zero if it has none.

    An empty bucket refills in ``number`` intervals, so any time beyond that is debt.
    """
    if rate.strict or bucket is None or bucket.taken_at is None:
        return ZERO
    # A clock that is set back makes a bucket look emptier, but never adds to what it owed.
    return max(bucket.full_at - max(now, bucket.taken_at) - rate.number * rate.interval, ZERO)


def count_in_window(
    rate: Rate,
    bucket: RateBucket | None,
    new: StartCounter,
    *,
    queue: str | None,
    now: datetime,
    overridden: Rate | None = None,
) -> RateBucket:
    """Return the bucket of a strict rate with ``new`` starts, and without those that have expired.

    A rate with a longer period may come back into force: the one that the bucket was stored under,
    or the strict rate that ``rate`` has ``overridden``. So starts are kept for the longest period.
    """
    stored = parse_stored_rate(bucket.rate) if bucket and bucket.rate != str(rate) else None
    longest = _longest_strict_rate(rate, stored, overridden)
    recent = _unexpired_counters(rate, bucket, now)
    earlier: tuple[StartCounter, ...] = ()
    kept = _unexpired_counters(longest, bucket, now) if longest != rate else recent
    # Counters that only the longest rate still needs are merged into that rate's wider counters.
    for counter in kept[: len(kept) - len(recent)]:
        earlier = _add_to_counters(longest, earlier, counter)
    dated_ahead = StartCounter(new.at + rate.margin, new.number)
    starts = (*earlier, *_add_to_counters(rate, recent, dated_ahead))
    return _build_sliding_window_bucket(longest, starts, queue)


def _longest_strict_rate(rate: Rate, *others: Rate | UnreadableRate | None) -> Rate:
    return max((rate, *filter(is_strict, others)), key=lambda each: each.period)


def refund_token(
    rate: Rate, bucket: RateBucket, *, claimed_at: datetime, now: datetime
) -> RateBucket:
    """Return the bucket without the start of a job that was claimed but will not run."""
    if not rate.strict:
        # The bucket has been refilling since the claim, and that part must not count twice.
        unused = max(min(claimed_at, now) + rate.interval - now, timedelta(0))
        return bucket._replace(full_at=bucket.full_at - unused)
    counted_at = claimed_at + rate.margin
    if counted_at <= now - _window_length(rate):  # Its counter may be gone.
        return bucket
    # A counter is dated by its last start, so this start is in the first one that is not earlier.
    starts = list(bucket.starts)
    for index, (at, number) in enumerate(starts):
        if at >= counted_at and number:
            starts[index] = StartCounter(at, number - 1)
            break
    return bucket._replace(starts=tuple(starts))


def postpone_start(
    rate: Rate, bucket: RateBucket, *, old: datetime, new: datetime, now: datetime
) -> RateBucket:
    """Return the bucket of a strict rate with one start moved from ``old`` to ``new``.

    A claim counts a start at once, but the job may then have to wait for its permit.
    """
    is_unexpired = old + rate.margin > now - _window_length(rate)
    counter_times = (at - rate.margin for at, number in bucket.starts if number)
    # The start is in the first counter from ``old`` on. If that is dated after ``new``, the start
    # already counts for long enough.
    if is_unexpired and not any(old <= at <= new for at in counter_times):
        return bucket
    bucket = refund_token(rate, bucket, claimed_at=old, now=now)
    return count_in_window(rate, bucket, StartCounter(new, 1), queue=bucket.queue, now=now)


def adapt_bucket_to_rate(
    rate: Rate,
    bucket: RateBucket | None,
    *,
    now: datetime,
    max_lead: timedelta = MAX_RATE_CLOCK_SKEW,
    by_operator: bool = False,
) -> tuple[RateBucket | None, bool]:
    """Express a stored bucket in terms of ``rate``, which may have changed since it was written.

    Starts that the bucket still counts also count under the new rate. But if the new rate was set
    ``by_operator`` and has a longer period, they expire no later than under the old one. A declared
    rate gets no such relief, because pumps with the old code would find their starts forgotten.

    The second result says whether the adapted bucket must be stored. That is so if it had to be
    dated ``now``, as after the clock was set back. Otherwise each read would begin its wait again.
    A strict rate's starts may lie up to ``max_lead`` in the future without being redated.
    """
    if bucket is None or bucket.full_at <= now:
        return None, False
    stored = rate if bucket.rate == str(rate) else parse_stored_rate(bucket.rate)
    previous = stored if isinstance(stored, Rate) else rate
    if rate.strict:
        return _adapt_to_strict_rate(rate, previous, bucket, now, max_lead)
    # The rest of this function is for a normal rate, which is a token bucket.
    # A smaller debt than this may only be the difference between two pumps' clocks.
    if _time_in_debt(previous, bucket, now) > MAX_RATE_CLOCK_SKEW:
        return _carry_debt_over(rate, previous, bucket, now)
    full_at = bucket.full_at
    if previous != rate and bucket.taken_at is not None:
        refilled_at = bucket.taken_at + _refill_time(rate, previous, bucket)
        # A few starts of the last second must not use up a new rate per day.
        is_forgiving = by_operator and rate.period > previous.period
        full_at = min(full_at, refilled_at) if is_forgiving else refilled_at
    # Without debt, a bucket is at worst empty, so cap the time that it takes to refill.
    latest_full_at = now + rate.number * rate.interval + MAX_RATE_CLOCK_SKEW
    if full_at > latest_full_at:
        return RateBucket(latest_full_at, str(rate), now, bucket.queue), True
    turn_at = bucket.start_turn_at if previous == rate else None
    return RateBucket(full_at, str(rate), bucket.taken_at, bucket.queue, (), turn_at), False


def _carry_debt_over(
    rate: Rate, previous: Rate, bucket: RateBucket, now: datetime
) -> tuple[RateBucket, bool]:
    """Return a bucket that owes as many tokens under ``rate``, and whether it must be stored."""
    assert bucket.taken_at is not None
    if rate == previous and bucket.taken_at <= now + MAX_RATE_CLOCK_SKEW:
        return bucket, False
    debt = tokens_repaid_in(previous, _time_in_debt(previous, bucket, now))
    refill_time = min(rate.number * rate.interval + time_to_repay(rate, debt), MAX_DURATION)
    return RateBucket(now + refill_time, str(rate), now, bucket.queue), True


def _refill_time(rate: Rate, previous: Rate, bucket: RateBucket) -> timedelta:
    """Return how long ``rate`` takes to give back what was used under the ``previous`` rate."""
    assert bucket.taken_at is not None
    if bucket.starts:
        used = float(sum(counter.number for counter in bucket.starts))
    else:
        used = (bucket.full_at - bucket.taken_at) / previous.interval
    return min(used, rate.number) * rate.interval


def _adapt_to_strict_rate(
    rate: Rate, previous: Rate, bucket: RateBucket, now: datetime, max_lead: timedelta
) -> tuple[RateBucket, bool]:
    """Return the bucket as a sliding window for ``rate``, and whether it must be stored."""
    if not bucket.starts:
        # A token bucket does not know when its tokens were taken.
        used = previous.number - previous.available_tokens(bucket.full_at, now=now)
        return _build_sliding_window_bucket(rate, (StartCounter(now, used),), bucket.queue), True
    longest = _longest_strict_rate(rate, previous)
    if bucket.starts[-1].at > now + max_lead + rate.margin:
        # The clock was set back, so the starts that lie in the future are redated to now.
        future_starts = sum(counter.number for counter in bucket.starts if counter.at >= now)
        past = tuple(counter for counter in bucket.starts if counter.at < now)
        starts = (*past, StartCounter(now, future_starts))
        return _build_sliding_window_bucket(longest, starts, bucket.queue), True
    # A longer period must also keep the row for longer.
    is_longer = rate.period > previous.period
    return _build_sliding_window_bucket(longest, bucket.starts, bucket.queue), is_longer


def _build_sliding_window_bucket(
    rate: Rate, starts: tuple[StartCounter, ...], queue: str | None
) -> RateBucket:
    last = starts[-1].at
    # ``full_at`` is two windows after the last start, which the stored format requires.
    return RateBucket(last + 2 * _window_length(rate), str(rate), last, queue, starts)


def window_margin(rate: Rate) -> timedelta:
    """Return how much longer than its period a start counts under a strict rate."""
    return min(rate.period * _WINDOW_MARGIN_FRACTION, _MAX_WINDOW_MARGIN)


def number_window(rate: Rate, at: datetime) -> int:
    """Return the number of the window that ``at`` is in, counted from the epoch.

    Each window is as long as a start counts. ``permits`` favours throttling jobs in the even ones.
    """
    return (at - _EPOCH) // (_window_length(rate) + rate.margin)


def _window_length(rate: Rate) -> timedelta:
    return rate.period + window_margin(rate)


def _unexpired_counters(
    rate: Rate, bucket: RateBucket | None, now: datetime
) -> tuple[StartCounter, ...]:
    cutoff = now - _window_length(rate)
    return tuple(counter for counter in bucket.starts if counter.at > cutoff) if bucket else ()


def _add_to_counters(
    rate: Rate, starts: tuple[StartCounter, ...], new: StartCounter
) -> tuple[StartCounter, ...]:
    """Add ``new`` to the counter for its hundredth of the period, or insert it as a new one."""
    width = rate.period / _COUNTERS_PER_PERIOD
    begins_at = new.at - (new.at - _EPOCH) % width
    index = bisect_left(starts, begins_at, key=attrgetter("at"))
    if index < len(starts) and (same := starts[index]).at < begins_at + width:
        merged = StartCounter(max(same.at, new.at), same.number + new.number)
        return (*starts[:index], merged, *starts[index + 1 :])
    return (*starts[:index], new, *starts[index:])


def encode_starts(starts: tuple[StartCounter, ...]) -> str | None:
    """Return counters as the string to store: ``MICROSECONDS:NUMBER``, separated by spaces."""
    return " ".join(f"{(at - _EPOCH) // _MICROSECOND}:{number}" for at, number in starts) or None


def decode_starts(text: str | None) -> tuple[StartCounter, ...]:
    """Decode stored counters. Return none if the string is corrupt, as after a manual edit."""
    pairs = (item.split(":") for item in (text or "").split())
    try:
        return tuple(
            StartCounter(_EPOCH + int(microseconds) * _MICROSECOND, int(number))
            for microseconds, number in pairs
        )
    except ValueError, OverflowError:
        return ()
