"""The invariants of rates: no span of time has more claims, or more calls, than a rate allows."""

from collections import defaultdict
from collections.abc import Iterator
from datetime import datetime
from typing import TYPE_CHECKING
from uuid import UUID

from backwave_django.core.limits.keys import (
    job_limit_keys,
    parse_queue_key,
    queue_and_limit_keys,
    queue_key,
)
from backwave_django.core.limits.rates import Rate, is_strict
from tests.simulation.oracles.invariants import invariant

if TYPE_CHECKING:
    from tests.simulation.oracles.steps import Step

#: A pump whose clock was stepped claims once with the wrong time, and the bucket has no other
#: clock.
CLOCK_FAULTS = {"clock", "database clock", "suspend"}


@invariant("rate-never-exceeded")
def rates_hold(step: Step) -> Iterator[str]:
    starts = step.observer.start_times
    if step.kind in {"queue rate", "key rate"}:
        # Starts under the old rate do not count against the new one.
        prefix = step.request.target.removesuffix("*")
        for key in [key for key in starts if key[0] == step.kind and key[1].startswith(prefix)]:
            del starts[key]
    if step.kind != "Claim":
        return
    for kind, name, rate in _find_applicable_rates(step):
        start_times = starts.setdefault((kind, name), [])
        key = queue_key(name) if kind == "queue rate" else name
        start_times += [
            step.now
            for call in step.answer.jobs
            for job in call.jobs
            # A follower counts only if it was charged, and until that is refunded.
            if job is call or job.lease_id in step.answer.charges
            if key in queue_and_limit_keys(job.queue, job.limit_key)
        ]
        if not step.observer.has_faults(CLOCK_FAULTS) and _max_excess_starts(start_times, rate) > 0:
            yield f"{kind} {rate} of {name}: too many starts by {step.now}"


def forget_refunded_starts(observer, refunds) -> None:
    """Stop counting these claims, which must be of jobs whose functions were not called."""
    for charge in (each for each in refunds if not each.is_call):
        observer.uncalled_charges[charge] -= 1
        is_uncalled = observer.uncalled_charges[charge] >= 0
        observer.require("rate-never-exceeded", is_uncalled, f"{charge} is refunded after its call")
        queue = parse_queue_key(charge.limit_key)
        name = ("queue rate", queue) if queue else ("key rate", charge.limit_key)
        if charge.at in (starts := observer.start_times.get(name, [])):
            starts.remove(charge.at)


def _find_applicable_rates(step: Step) -> Iterator[tuple[str, str, Rate]]:
    keys = {key for job in step.answer.jobs for key in job_limit_keys(job.limit_key)}
    names = [("queue rate", queue, queue_key(queue)) for queue in sorted(step.claimed_queues)]
    for kind, name, key in names + [("key rate", key, key) for key in sorted(keys)]:
        rate = step.effective_limit(key).rate
        if isinstance(rate, Rate):
            yield kind, name, rate


def _max_excess_starts(starts: list[datetime], rate: Rate) -> int:
    """Return by how many starts the worst span of time exceeds the rate."""
    worst = 0
    ordered = sorted(starts)
    for first, began in enumerate(ordered):
        for last, ended in enumerate(ordered[first:], start=1):
            if rate.strict:
                refilled = (ended - began) // rate.period * rate.number
            else:
                refilled = (ended - began) // rate.interval
            worst = max(worst, last - rate.number - refilled)
    return worst


class StrictCalls:
    """The calls of job functions that were claimed under strict rates."""

    def __init__(self) -> None:
        self._rates: dict[UUID, dict[str, Rate]] = {}
        #: The time of each call, and the period of its rate, by key.
        self._calls: dict[str, list[tuple[float, float]]] = defaultdict(list)

    def record_claim(self, step: Step) -> None:
        for job in step.answer.jobs:
            keys = queue_and_limit_keys(job.queue, job.limit_key)
            rates = {key: step.effective_limit(key).rate for key in keys}
            self._rates[job.lease_id] = {key: rates[key] for key in keys if is_strict(rates[key])}

    def record_call(self, lease_id: UUID, keys: set[str], *, at: float) -> str:
        """Count a call under ``keys``, and describe the rate that it exceeds, if any.

        An earlier call may have reached the vendor up to the margin later, so that counts as well.
        Calls under a shorter period count too, if a longer one had applied just before them.
        """
        for key, rate in self._rates[lease_id].items():
            if key not in keys:
                continue
            calls, period = self._calls[key], (rate.period + rate.margin).total_seconds()
            calls.append((at, period))
            longer = [time for time, other_period in calls if other_period >= period]
            count = sum(
                time > at - period and any(0 <= time - each < period for each in longer)
                for time, _period in calls
            )
            if count > rate.number:
                return f"{count} calls under {rate} of {key}"
        return ""
