"""How a pump gets permits for the jobs that wait to be called; see ``core.limits.permits``.

Under a strict rate, a claimed job waits in its slot for a permit. A job that misses its permit asks
for a longer one.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from datetime import datetime, timedelta
from typing import Final
from uuid import UUID

from msgspec import Struct

from backwave_django.core.bounds import LOCKED_ROW_RETRY_DELAY
from backwave_django.core.driver.commands import AnswerPermit, Execute, RequestPermits
from backwave_django.core.limits.permits import (
    DeliveryEstimate,
    Permit,
    PermitApplication,
    PermitRequest,
    PermitResult,
    StrictRate,
    lengthen_extra_time,
)
from backwave_django.core.limits.rates import MAX_THROTTLE_PERIOD, Rate
from backwave_django.core.limits.refunds import Charge

#: A job waits in its slot for up to this many of its rate's periods, and is then released. One
#: would not be enough, because running jobs may use up a whole period with ``ctx.throttle``.
_MAX_PERIODS_WAITED: Final = 2
#: How long a job waits instead if its rate's period is too long for ``ctx.throttle``.
_MAX_WAIT_UNDER_LONG_PERIOD: Final = timedelta(minutes=1)


class PermitWait(Struct):
    """A running attempt under strict rates.

    ``ask_at`` is set while the attempt waits for a permit, and says when to ask the store. The wait
    ends at ``gives_up_at``. ``last`` is the attempt's latest permit, until that is given back.
    ``extra_time`` is how much longer than usual its next permit must be valid.
    """

    rates: tuple[StrictRate, ...]
    admitted_at: datetime
    #: How long the job's own process took to start: zero without one, and ``None`` until known.
    #: If a call is much later than this explains, the store postpones the job's admission, so that
    #: claims don't admit the next job too early.
    process_time: timedelta | None
    ask_at: datetime | None = None
    gives_up_at: datetime | None = None
    last: Permit | None = None
    extra_time: timedelta = timedelta(0)


class PermitDesk:
    """Requests permits for a pump's attempts, in the order of their starts, and answers them.

    Its requests also carry the refunds for jobs that end uncalled; see ``core.limits.refunds``.
    """

    def __init__(self) -> None:
        self._attempts: dict[UUID, PermitWait] = {}
        self._charges: dict[UUID, tuple[Charge, ...]] = {}
        self.refunds: tuple[Charge, ...] = ()
        self._refund_at: datetime | None = None
        self._requested_at: datetime | None = None
        #: How long a permit takes to reach its job. The store keeps each one valid for that long.
        self._delivery = DeliveryEstimate()

    def __bool__(self) -> bool:
        return bool(self._attempts or self._charges or self.refunds)

    def expect(
        self,
        started: Execute,
        rates: Mapping[UUID, tuple[StrictRate, ...]],
        *,
        lease_duration: timedelta,
    ) -> None:
        """Note the strict rates of claimed jobs, by lease."""
        for job in started.jobs:
            if job.lease_id in rates:
                self._attempts[job.lease_id] = PermitWait(
                    rates[job.lease_id],
                    admitted_at=job.expires_at - lease_duration,
                    process_time=None if job.lease_id in started.own_process else timedelta(0),
                )

    def forget(self, lease_id: UUID) -> None:
        """Forget an attempt that has ended."""
        self._attempts.pop(lease_id, None)
        self._charges.pop(lease_id, None)

    def record_charges(self, charges: Mapping[UUID, tuple[Charge, ...]]) -> None:
        """Note what a claim has charged, by lease."""
        self._charges.update(charges)

    def refund(self, lease_id: UUID, *, now: datetime) -> None:
        """Give back all that was counted for an attempt whose function will never be called."""
        self.refunds += self._charges.pop(lease_id, ())
        if (wait := self._attempts.get(lease_id)) and wait.last:
            at = wait.last.counted_at
            wait.last = None
            self.refunds += tuple(Charge(key, rate, at, is_call=True) for key, rate in wait.rates)
        self._refund_at = now if self.refunds else None

    def build_last_request(self, *, now: datetime) -> tuple[RequestPermits, ...]:
        """Return the refunds at the end of a shutdown, when no attempt can get a permit anymore."""
        for lease_id, wait in self._attempts.items():
            # An attempt that holds a permit may have called its function, so it keeps its charges.
            if wait.last is None:
                self.refund(lease_id, now=now)
        return self.build_request(now=now)

    def record_wanted(self, lease_ids: Iterable[UUID], *, now: datetime) -> None:
        """Note that these attempts are ready for their calls, perhaps after a missed permit."""
        for wait in filter(None, map(self._attempts.get, lease_ids)):
            if wait.process_time is None:
                wait.process_time = max(now - wait.admitted_at, timedelta(0))
            if wait.last:
                wait.extra_time = lengthen_extra_time(wait.extra_time, wait.last, now=now)
            wait.ask_at = now
            wait.gives_up_at = now + max(_find_max_wait(each.rate) for each in wait.rates)

    def iter_deadlines(self, *, can_ask: bool) -> Iterable[datetime]:
        """Yield the times at which to give up on a permit or, if ``can_ask``, to ask for one."""
        if can_ask and self._refund_at:
            yield self._refund_at
        for wait in self._attempts.values():
            if wait.ask_at and wait.gives_up_at:
                yield min(wait.ask_at, wait.gives_up_at) if can_ask else wait.gives_up_at

    def refuse_hopeless(
        self, must_stop: Callable[[UUID], bool], *, now: datetime
    ) -> tuple[AnswerPermit, ...]:
        """Refuse the attempts that must stop, or that would have to wait for too long."""
        refused = [
            lease_id
            for lease_id, wait in self._attempts.items()
            if wait.ask_at
            and wait.gives_up_at
            and (max(wait.ask_at, now) >= wait.gives_up_at or must_stop(lease_id))
        ]
        for lease_id in refused:
            self._attempts[lease_id].ask_at = None
        return tuple(AnswerPermit(lease_id=lease_id, window=None) for lease_id in refused)

    def build_request(self, *, now: datetime) -> tuple[RequestPermits, ...]:
        """Return a request for all waiting attempts and refunds, if it is time for one of them."""
        waiting = [(lease_id, wait) for lease_id, wait in self._attempts.items() if wait.ask_at]
        times = (self._refund_at, *(wait.ask_at for _lease_id, wait in waiting))
        if not any(at and at <= now for at in times):
            return ()
        applications = []
        for lease_id, wait in waiting:
            applications.append(
                PermitApplication(
                    lease_id,
                    wait.rates,
                    wait.admitted_at,
                    wait.process_time or timedelta(0),
                    wait.last,
                    wait.extra_time,
                )
            )
            wait.last = None  # Even if the answer is lost, it must not be given back twice.
        self._requested_at = now
        request = PermitRequest(
            applications=tuple(applications),
            delivery_time=self._delivery.time,
            refunds=self.refunds,
        )
        self.refunds = ()
        self._refund_at = None
        return (RequestPermits(request=request),)

    def record_result(
        self, applications: Collection[PermitApplication], result: PermitResult, *, now: datetime
    ) -> tuple[AnswerPermit, ...]:
        """Return the answers for the attempts that have got permits. The others will ask again."""
        self._delivery.record(now - (self._requested_at or now))
        if result.busy_refunds:
            self.refunds += result.busy_refunds
            self._refund_at = now + LOCKED_ROW_RETRY_DELAY
        granted = []
        for application in applications:
            lease_id = application.lease_id
            wait = self._attempts.get(lease_id)
            if wait is None or wait.ask_at is None:
                continue
            if permit := result.permits.get(lease_id):
                wait.ask_at = None
                wait.last = permit
                wait.admitted_at = permit.admitted_at
                granted.append(AnswerPermit(lease_id=lease_id, window=permit.window))
            # The rate has no room yet, and the store has said when to ask again.
            elif retry_at := result.retry_at.get(lease_id):
                wait.ask_at = retry_at
                if wait.gives_up_at and retry_at >= wait.gives_up_at:
                    # The job will give up and be released. Forget its charges, so that it gets no
                    # refund. A refund would let it be claimed and refused over and over.
                    self._charges.pop(lease_id, None)
            else:
                # Another transaction was using the rate, so a missed permit was not given back.
                wait.ask_at = now + LOCKED_ROW_RETRY_DELAY
                wait.last = application.missed
        return tuple(granted)

    def shift_deadlines(self, delta: timedelta) -> None:
        """Shift the stored times after the clock was set back."""
        self._refund_at = self._refund_at and self._refund_at + delta
        for wait in self._attempts.values():
            wait.ask_at = wait.ask_at and wait.ask_at + delta
            wait.gives_up_at = wait.gives_up_at and wait.gives_up_at + delta


def _find_max_wait(rate: Rate) -> timedelta:
    if rate.period > MAX_THROTTLE_PERIOD:
        return _MAX_WAIT_UNDER_LONG_PERIOD
    return _MAX_PERIODS_WAITED * (rate.period + rate.margin)
