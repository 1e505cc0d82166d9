"""``ctx.spend`` and ``ctx.throttle`` in a test.

Both draw on the bucket of a rate limit. In a test, they cannot write it at once: a second
connection would escape the test's transaction, and a write on the job's own connection may be
rolled back. So the buckets stay in memory until the attempt has ended.
"""

from collections import defaultdict, deque
from collections.abc import Callable
from datetime import datetime, timedelta

from backwave_django.core.errors import InvalidOption
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.limits.buckets import RateBucket
from backwave_django.core.limits.keys import job_limit_keys
from backwave_django.core.limits.permits import CallWindow
from backwave_django.core.limits.rates import MAX_THROTTLE_PERIOD
from backwave_django.core.limits.throttling import (
    CallRequest,
    Clearance,
    RateRequest,
    answer_requests,
)
from backwave_django.jobs.declare.registry import declared_limits
from backwave_django.jobs.runtime.cancellation import AttemptSignals
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.attempts.spending import TokenSpender
from backwave_django.store.claim.buckets import save_buckets
from backwave_django.store.claim.spending import read_rates
from backwave_django.store.opening import default_store
from backwave_django.testing.clock import VirtualClock


class DeferredSpender(TokenSpender):
    """Stores an attempt's buckets after it has ended, so that they survive its rollback.

    No job can start in between, because the harness runs on one thread.

    Under a strict rate, a job's start and its ``ctx.throttle`` calls count against the same limit.
    A harness runs each job as soon as it is claimed, so it normally only notes the starts. Once a
    job throttles under a key, it counts the noted starts, and makes later ones wait for the rate.
    """

    def __init__(self, clock: VirtualClock) -> None:
        super().__init__()
        self._clock = clock
        self._unsaved: dict[str, RateBucket] = {}
        self._throttled_keys: set[str] = set()
        #: The recent starts under each key under which no job has throttled yet.
        self._starts: dict[str, deque[datetime]] = defaultdict(deque)
        self._start_window: CallWindow | None = None

    def count_start(self, job: LeasedJob, pass_time: Callable[[timedelta], None]) -> None:
        """Count the start of an attempt, once the calls of earlier jobs have left room for it.

        ``pass_time`` advances the virtual clock while the job waits for that room.
        """
        keys = job_limit_keys(job.limit_key)
        for key in sorted(self._throttled_keys.intersection(keys)):
            request = CallRequest(lease_id=job.lease_id, key=key, declared=declared_limits().limits)
            # An answer that has not counted the start says when to ask again.
            is_counted = False
            while not is_counted:
                clearance = self._answer(request, now=self._clock.now())
                assert clearance is not None
                pass_time(clearance.ready_at - self._clock.now())
                is_counted = clearance.is_counted
        now = self._clock.now()
        self._start_window = CallWindow(now, now)
        # Under the other keys, only note the start, and forget those too old for any throttle.
        for key in set(keys) - self._throttled_keys:
            starts = self._starts[key]
            starts.append(now)
            while starts[0] < now - 2 * MAX_THROTTLE_PERIOD:
                starts.popleft()

    def get_start_window(self, _assignment: Assignment) -> CallWindow | None:
        """Return the instant at which the running attempt has started."""
        return self._start_window

    def commit(self, request: RateRequest, _signals: AttemptSignals, /) -> Clearance | None:
        """Answer a request as the store would."""
        # The first throttle under a strict rate's key must count the starts that were only noted.
        if isinstance(request, CallRequest) and request.key not in self._throttled_keys:
            self._throttled_keys.add(request.key)
            start = CallRequest(
                lease_id=request.lease_id, key=request.key, declared=request.declared
            )
            for started_at in self._starts.pop(request.key, ()):
                self._answer(start, now=started_at)
        return self._answer(request, now=self._clock.now())

    def _answer(self, request: RateRequest, *, now: datetime) -> Clearance | None:
        """Answer a request from the stored buckets and the unsaved ones, and keep the changes."""
        stored = read_rates(default_store(), [request])
        answers, changed = answer_requests(
            [request],
            stored.buckets | self._unsaved,
            chosen=stored.chosen,
            holds=stored.holds,
            now=now,
        )
        self._unsaved |= changed
        answer = answers[request]
        if isinstance(answer, InvalidOption):
            raise answer
        return answer

    def flush(self) -> None:
        """Store the buckets of the attempt that has just ended."""
        unsaved, self._unsaved = self._unsaved, {}
        if unsaved:
            save_buckets(default_store(), unsaved)
