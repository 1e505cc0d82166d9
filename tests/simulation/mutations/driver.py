"""Deliberate bugs in the driver, and the code that applies a mutation.

A mutation replaces some source text of one function, in place, for the duration of a ``with``
block.
"""

import __future__

import inspect
import textwrap
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from types import FunctionType
from typing import NamedTuple

CORE = "backwave_django.core."
#: The parent packages of the modules outside the core, by the prefix of their names.
PACKAGE_BY_PREFIX = {"memory_store.": "tests.support.", "jobs.runtime.": "backwave_django."}


class Mutation(NamedTuple):
    """Replaces ``old`` with ``new`` in the function at ``where``: ``module:dotted.name``."""

    name: str
    where: str
    old: str
    new: str


def resolve_function(where: str) -> FunctionType:
    module, _, path = where.partition(":")
    package = next(
        (package for prefix, package in PACKAGE_BY_PREFIX.items() if module.startswith(prefix)),
        CORE,
    )
    target: object = import_module(package + module)
    for part in path.split("."):
        target = inspect.getattr_static(target, part)
    if isinstance(target, property):
        target = target.fget
    assert isinstance(target, FunctionType)
    return target


@contextmanager
def mutated(mutation: Mutation) -> Iterator[None]:
    """Apply the mutation for the duration of the block."""
    function = resolve_function(mutation.where)
    source = textwrap.dedent(inspect.getsource(function))
    assert source.count(mutation.old) == 1, f"{mutation.name}: the code has changed"
    changed = source.replace(mutation.old, mutation.new)
    flags = __future__.annotations.compiler_flag
    code = compile(changed, inspect.getfile(function), "exec", flags, dont_inherit=True)
    names: dict[str, FunctionType] = {}
    exec(code, dict(function.__globals__), names)  # noqa: S102 - our own source, slightly wrong
    original_code = function.__code__
    function.__code__ = names[function.__name__].__code__
    try:
        yield
    finally:
        function.__code__ = original_code


DRIVER = (
    Mutation(
        "an outcome is forgotten",
        "driver.slots:Slots.record_outcome",
        "self._held.buffered[event.lease_id] = outcome",
        "_ = outcome",
    ),
    Mutation(
        "an outcome is kept after it was answered",
        "driver.slots:HeldLeases.end_reported",
        "buffered.pop(row.lease_id, None) or",
        "buffered.get(row.lease_id, None) or",
    ),
    Mutation(
        "a busy outcome is dropped",
        "driver.slots:HeldLeases.end_reported",
        "self.busy[row.lease_id] = outcome",
        "outcome = None",
    ),
    Mutation(
        "running bodies hold no slots",
        "driver.slots:HeldLeases.count_free_slots",
        "taken = len(self.running)",
        "taken = 0",
    ),
    Mutation(
        "running leases are not renewed",
        "driver.slots:HeldLeases.leases_to_renew",
        "if not attempt.discarded]",
        "if attempt.discarded]",
    ),
    Mutation(
        "a lost lease is not abandoned",
        "driver.driver:Driver._on_heartbeat_returned",
        "renewal.health is RenewalStatus.LOST",
        "renewal.health is None",
    ),
    Mutation(
        "an empty poll is not followed by another",
        "driver.pacing:PollScheduler.record_claim_result",
        "now + (self._interval if busy else self._delay_at_last_poll)",
        "now + 100_000 * self._interval",
    ),
    Mutation(
        "polls do not wait",
        "driver.pacing:PollScheduler.record_claim_result",
        "now + (self._interval if busy else self._delay_at_last_poll)",
        "now",
    ),
    Mutation(
        "a drain spends an attempt",
        "driver.verdicts:outcome_for_release",
        "kind=OutcomeKind.RELEASED",
        "kind=OutcomeKind.FAILED",
    ),
    Mutation(
        "a drain releases nothing",
        "driver.driver:Driver._release_leases",
        "self._slots.release_running_attempts(now=self._now)",
        "self._has_released = True",
    ),
    Mutation(
        "a drain does not wait for outcomes",
        "driver.slots:HeldLeases.is_empty",
        "self.buffered or self.busy or",
        "",
    ),
    Mutation(
        "a timeout is reported while its function runs",
        "driver.slots:Slots._time_out_attempt",
        "self._withhold(outcome, attempt, now=now)",
        "self._held.buffered[job.lease_id] = outcome",
    ),
    Mutation(
        "a drain never runs out of patience",
        "driver.driver:Driver._advance_drain",
        "release_at and self._now >= release_at + EXIT_GRACE",
        "False",
    ),
    Mutation(
        "orphans are not recovered",
        "driver.driver:Driver._issue_store_commands",
        "if self._contact.recover:",
        "if False:",
    ),
    Mutation(
        "leases are swept without contact",
        "driver.maintenance:HeartbeatScheduler.can_expire_leases",
        "now - self._in_contact_since >= self._time_to_renew",
        "True",
    ),
    Mutation(
        "a sweep does not wait for a call that hangs",
        "driver.maintenance:HeartbeatScheduler.can_expire_leases",
        "self._time_to_renew",
        "self._interval",
    ),
    Mutation(
        "lapsed leases are not swept",
        "driver.maintenance:MaintenanceQueue.take",
        "if can_expire_leases or not isinstance(command, ExpireLeases):",
        "if not isinstance(command, ExpireLeases):",
    ),
    Mutation(
        "after a fault nothing is tried again",
        "driver.maintenance:HeartbeatScheduler.record_store_error",
        "self.retry_at = now + self._backoff",
        "self.retry_at = now + 100_000 * self._backoff",
    ),
    Mutation(
        "a pump that comes back late loses its leases",
        "driver.maintenance:HeartbeatScheduler.__init__",
        "min(MAX_BACKOFF, config.heartbeat_interval / 2)",
        "max(config.poll_interval, MAX_BACKOFF)",
    ),
    Mutation(
        "time-outs are not looked at",
        "driver.slots:Slots._start_or_defer_timeouts",
        "attempt.timeout_at = now + timeout",
        "attempt.timeout_at = None",
    ),
    Mutation(
        "the time-out of a held-back job runs from its claim",
        "driver.slots:Slots._start_or_defer_timeouts",
        "job.lease_id in held_back",
        "False",
    ),
    Mutation(
        "a job that was lost before is held back",
        "driver.short_jobs:ShortJobTracker.choose_thread_limits",
        "job.at_most_once or job.lost or job.deadline",
        "False",
    ),
    Mutation(
        "outcomes are gathered without end",
        "driver.short_jobs:ShortJobTracker.choose_thread_limits",
        "now + MAX_OUTCOME_DELAY",
        "now + 100 * MAX_OUTCOME_DELAY",
    ),
    Mutation(
        "slots are not replaced",
        "driver.slots:Slots.enforce_timeouts",
        "attempt.replace_at <= now",
        "attempt.replace_at is None",
    ),
    Mutation(
        "a requested cancellation is not signalled",
        "driver.driver:Driver._on_heartbeat_returned",
        "elif renewal.cancel_requested:",
        "elif False:",
    ),
    Mutation(
        "an empty inbox flushes nothing",
        "driver.driver:Driver._should_flush_outcomes",
        "isinstance(event, e.InboxEmpty)",
        "False",
    ),
    Mutation(
        "claims do not fall through",
        "driver.claims:QueueSlotAllocator.allocate_slots",
        "(name, *self._fallback_order[name].take(slots[name]))",
        "(name,)",
    ),
    Mutation(
        "a resting pump waits for hints, and no longer polls",
        "driver.pacing:PollScheduler.record_claim_result",
        "now + (self._interval if busy else self._delay_at_last_poll)",
        "now + (self._interval if busy else self._delay_at_last_poll)"
        " * (1000 if self.contention_backoff else 1)",
    ),
    Mutation(
        "credit is not paid",
        "driver.claims:WeightedRoundRobin.take",
        "-= sum(self._weights.values()) * slots",
        "-= 0",
    ),
    Mutation(
        "one attempt too many",
        "lifecycle.retries:plan_retry",
        "attempt >= policy.max_attempts",
        "attempt > policy.max_attempts",
    ),
    Mutation(
        "a hand-back spends an attempt",
        "driver.verdicts:outcome_for_unroutable",
        "kind=OutcomeKind.UNROUTABLE",
        "kind=OutcomeKind.FAILED",
    ),
    Mutation(
        "a pump that runs until it is idle stops before it has reported",
        "driver.slots:HeldLeases.is_empty",
        "self.buffered or self.busy or ",
        "",
    ),
)
