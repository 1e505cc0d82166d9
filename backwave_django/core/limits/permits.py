"""Permits, which make a strict rate count the moment at which a job's function is called.

A strict rate is a sliding window, whose counts are stored in a bucket. A start counts for the
rate's period plus a small *margin*. The window *opens* when it has room for one more start.

A claim counts a job when it leases it, which is the job's *admission*. That admits jobs at the
right pace. But a function may be called much later: its process has to start, or the machine is
overloaded. Late calls would then bunch up with punctual ones. So a second sliding window, with a
bucket of its own, counts the calls themselves.

Just before the call, the job gets a permit, which is valid for a moment. The permit counts until a
whole period after that moment, so no period can contain more calls than the rate allows. A job that
has missed its permit gives it back, and asks for a longer one.

Permits are granted ahead, for the moment at which the window opens. Otherwise the time that a
request takes would be added to each period. Calls would then fall ever further behind the claims,
and the waiting jobs would fill the pump's slots.

One window would not do for both. A late job would have to wait for the jobs that were admitted
after it, and which will be just as late. But if a call is much later than expected, its admission
is postponed to match. Otherwise its successor would be admitted too early and would wait in a slot,
as would that job's successor, and so on.

A running job gets a permit for each ``ctx.throttle`` too, which counts only in the second window.
Such *throttles* compete with the jobs that are about to start. Whoever asks first gets an opening,
so one side would win each time, if only because its way to the database is shorter. So they take
turns of about one period each: in their turn, throttles are granted further ahead than starts.
Among throttles, the one that has waited longest is granted furthest ahead.
"""

from collections.abc import Collection, Iterable, Mapping
from datetime import datetime, timedelta
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct

from backwave_django.core.bounds import MAX_RATE_CLOCK_SKEW
from backwave_django.core.limits import buckets
from backwave_django.core.limits.buckets import RateBucket, call_bucket_key
from backwave_django.core.limits.rates import Rate
from backwave_django.core.limits.refunds import Charge

#: A permit is valid for this part of the window's margin. The rest allows for the time from the
#: last look at the clock to the function's first line, and for the error of that clock.
_VALID_FRACTION_OF_MARGIN: Final = 1 / 3
#: How long before the window opens a permit is granted.
LEAD_TIME: Final = timedelta(milliseconds=250)
#: How much longer than usual a permit can be valid. One that ends even later is taken as a sign
#: that the clock has been set back.
MAX_EXTRA_TIME: Final = timedelta(seconds=10)
#: The lead time of a new throttle when it is the turn of throttles, and when it is that of starts.
#: While the throttle waits, its lead grows by up to ``_LEAD_FOR_WAITING``.
_THROTTLE_LEAD_IN_TURN: Final = timedelta(milliseconds=300)
_THROTTLE_LEAD_OUT_OF_TURN: Final = timedelta(milliseconds=100)
_LEAD_FOR_WAITING: Final = timedelta(milliseconds=100)
#: A permit's delivery takes this plus twice the recent round trips, of which a slow one is
#: forgotten gradually.
MIN_DELIVERY_TIME: Final = timedelta(milliseconds=15)
_ROUND_TRIP_DECAY: Final = 0.8


class StrictRate(NamedTuple):
    """The strict ``rate`` of one of a job's keys."""

    limit_key: str
    rate: Rate


def select_strict_rates(
    charges: Mapping[UUID, Iterable[Charge]],
) -> dict[UUID, tuple[StrictRate, ...]]:
    """Return the strict rates of those leases that were charged under any."""
    by_lease = {
        lease_id: tuple(
            StrictRate(each.limit_key, each.rate) for each in charged if each.rate.strict
        )
        for lease_id, charged in charges.items()
    }
    return {lease_id: rates for lease_id, rates in by_lease.items() if rates}


class CallWindow(NamedTuple):
    """When a job's function may be called."""

    valid_from: datetime
    valid_until: datetime


class Permit(NamedTuple):
    """The right to one call within ``window``. It counts as a start at ``counted_at``.

    The claims are to count the job at ``admitted_at``.
    """

    window: CallWindow
    counted_at: datetime
    admitted_at: datetime


def lengthen_extra_time(extra_time: timedelta, missed: Permit, *, now: datetime) -> timedelta:
    """Return the extra time for the next permit of a job that has ``missed`` one."""
    # What has delayed it once, such as slow middleware, may well do so again.
    needed = now - missed.window.valid_from
    return min(max(needed, 2 * extra_time), MAX_EXTRA_TIME)


class DeliveryEstimate:
    """How long a permit may need to reach its job, judging by the recent round trips."""

    def __init__(self) -> None:
        self._round_trip = timedelta(0)

    @property
    def time(self) -> timedelta:
        """The time to allow for the next delivery."""
        return min(MIN_DELIVERY_TIME + 2 * self._round_trip, LEAD_TIME)

    def record(self, round_trip: timedelta) -> None:
        """Note how long a request for permits has taken."""
        self._round_trip = max(min(round_trip, LEAD_TIME), _ROUND_TRIP_DECAY * self._round_trip)


class PermitApplication(NamedTuple):
    """A job that is ready for its call, and needs a permit ``extra_time`` longer than usual.

    It gives back the permit that it has ``missed``. The claims count it at ``admitted_at``, and it
    has needed ``process_time`` to start a process of its own. ``throttled_for`` is how long a
    running job has been waiting in ``ctx.throttle``, and ``None`` for a start.
    """

    lease_id: UUID
    rates: tuple[StrictRate, ...]
    admitted_at: datetime
    process_time: timedelta = timedelta(0)
    missed: Permit | None = None
    extra_time: timedelta = timedelta(0)
    throttled_for: timedelta | None = None


class PermitRequest(Struct, frozen=True, kw_only=True):
    """A request for permits, in order. A permit needs up to ``delivery_time`` to reach its job.

    ``refunds`` are the charges of jobs whose functions will not be called.
    """

    applications: tuple[PermitApplication, ...]
    delivery_time: timedelta = timedelta(0)
    refunds: tuple[Charge, ...] = ()

    @property
    def bucket_keys(self) -> list[str]:
        """The keys of the buckets that count these jobs' calls."""
        keys = {each.limit_key for application in self.applications for each in application.rates}
        return sorted(map(call_bucket_key, keys))


class PermitResult(Struct, frozen=True, kw_only=True):
    """The answer for each job of a request: its permit, or when to ask again.

    If a job has neither, another transaction was using the buckets, and missed permits were not
    given back either. ``busy_refunds`` were not made for the same reason.
    """

    permits: Mapping[UUID, Permit]
    retry_at: Mapping[UUID, datetime]
    clock: datetime
    busy_refunds: tuple[Charge, ...] = ()


def grant_permits(
    request: PermitRequest, stored: Mapping[str, RateBucket], *, now: datetime, clock: datetime
) -> tuple[PermitResult, dict[str, RateBucket]]:
    """Decide a request by the ``stored`` buckets. Also return the changed ones.

    The present is the later of the caller's ``now`` and the database's ``clock``.
    """
    calls = _CallCounts(stored, now=max(now, clock))
    permits: dict[UUID, Permit] = {}
    retry_at: dict[UUID, datetime] = {}
    for application in request.applications:
        if application.missed:
            calls.give_back(application.rates, counted_at=application.missed.counted_at)
    for application in request.applications:
        rates = application.rates
        opens_at = calls.opens_at(rates)
        granted_from = opens_at - _find_lead_time(application, opens_at)
        if granted_from > calls.now:
            retry_at[application.lease_id] = granted_from
            continue
        permit = _build_permit(
            application, opens_at=opens_at, delivery_time=request.delivery_time, now=calls.now
        )
        calls.count(rates, at=permit.counted_at)
        permits[application.lease_id] = permit
    return PermitResult(permits=permits, retry_at=retry_at, clock=clock), calls.changed


def _build_permit(
    application: PermitApplication, *, opens_at: datetime, delivery_time: timedelta, now: datetime
) -> Permit:
    """Return a permit that is valid from ``opens_at``, and for long enough to reach its job."""
    # The call is counted at the latest moment at which we expect it.
    extra_time = min(application.extra_time, MAX_EXTRA_TIME)
    counted_at = max(opens_at + extra_time, now + delivery_time)
    # It counts for a margin longer than the period, so it may come a part of that margin later.
    margin = min(buckets.window_margin(each.rate) for each in application.rates)
    valid_until = counted_at + margin * _VALID_FRACTION_OF_MARGIN
    # If the call comes later than this after the admission, the admission is postponed.
    usual_delay = 2 * (application.process_time + delivery_time)
    admitted_at = max(application.admitted_at, opens_at - usual_delay)
    return Permit(CallWindow(opens_at, valid_until), counted_at, admitted_at)


def _find_lead_time(application: PermitApplication, opens_at: datetime) -> timedelta:
    """Return how long before the window ``opens_at`` this application is granted."""
    waited_for = application.throttled_for
    if waited_for is None:
        return LEAD_TIME
    ((_key, rate),) = application.rates
    is_turn_of_throttles = buckets.number_window(rate, opens_at) % 2 == 0
    lead_time = _THROTTLE_LEAD_IN_TURN if is_turn_of_throttles else _THROTTLE_LEAD_OUT_OF_TURN
    # The fraction is 0 at first and 1/2 after one period, and never reaches 1.
    return lead_time + _LEAD_FOR_WAITING * (waited_for / (waited_for + rate.period))


class LateAdmission(NamedTuple):
    """A start that the claims count at ``old`` under a rate, and are to count at ``new``."""

    rate: StrictRate
    old: datetime
    new: datetime


def find_late_admissions(request: PermitRequest, result: PermitResult) -> list[LateAdmission]:
    """Return the admissions that ``result`` postpones."""
    return [
        LateAdmission(rate, application.admitted_at, permit.admitted_at)
        for application in request.applications
        if (permit := result.permits.get(application.lease_id))
        and permit.admitted_at > application.admitted_at
        for rate in application.rates
    ]


def postpone_admissions(
    admissions: Iterable[LateAdmission], stored: Mapping[str, RateBucket], *, now: datetime
) -> dict[str, RateBucket]:
    """Apply late admissions to the claims' ``stored`` buckets, and return the changed ones."""
    changed: dict[str, RateBucket] = {}
    for (key, rate), old, new in admissions:
        bucket = changed.get(key) or stored.get(key)
        # If an operator has changed the rate since, the claims are left to adapt the bucket.
        if bucket and bucket.starts and bucket.rate == str(rate):
            changed[key] = buckets.postpone_start(rate, bucket, old=old, new=new, now=now)
    return changed


class _CallCounts:
    """The calls that count against some strict rates at ``now``."""

    def __init__(self, stored: Mapping[str, RateBucket], *, now: datetime) -> None:
        self._stored = stored
        self.now = now
        self.changed: dict[str, RateBucket] = {}

    def _load(self, limit_key: str, rate: Rate) -> RateBucket | None:
        key = call_bucket_key(limit_key)
        current = self.changed.get(key) or self._stored.get(key)
        bucket, is_unsaved = buckets.adapt_bucket_to_rate(
            rate, current, now=self.now, max_lead=LEAD_TIME + MAX_EXTRA_TIME + MAX_RATE_CLOCK_SKEW
        )
        if bucket and is_unsaved:
            self.changed[key] = bucket
        return bucket

    def opens_at(self, rates: Collection[StrictRate]) -> datetime:
        return max(
            buckets.next_allowed_start(rate, self._load(key, rate), now=self.now)
            for key, rate in rates
        )

    def count(self, rates: Collection[StrictRate], *, at: datetime) -> None:
        for key, rate in rates:
            self.changed[call_bucket_key(key)] = buckets.count_in_window(
                rate, self._load(key, rate), buckets.StartCounter(at, 1), queue=None, now=self.now
            )

    def give_back(self, rates: Collection[StrictRate], *, counted_at: datetime) -> None:
        for key, rate in rates:
            if bucket := self._load(key, rate):
                self.changed[call_bucket_key(key)] = buckets.refund_token(
                    rate, bucket, claimed_at=counted_at, now=self.now
                )
