"""Brings the stacks and logs of a pump's attempts into its heartbeats and outcomes.

The driver decides a timeout or a release without waiting for the job function, so such an outcome
gets its evidence here, on its way to the store.

Heartbeats also write the samples of slow jobs into their leases. If this process dies, the pump
that recovers a job copies the sample from there into the outcome.
"""

from collections.abc import Callable, Iterable, Sequence
from datetime import datetime, timedelta
from itertools import islice
from typing import Final
from uuid import UUID

from backwave_django.conf import get_config
from backwave_django.core.lifecycle.outcomes import Outcome, OutcomeKind
from backwave_django.core.lifecycle.stacks import StackSample, add_stack
from backwave_django.pumps.attempts.assignment import Assignment
from backwave_django.pumps.attempts.sampling import sample_if_due

type _SampledLeases = tuple[tuple[StackSample, tuple[UUID, ...]], ...]

#: A stack that has not changed is stored again only this often.
_REPEAT_EVERY: Final = timedelta(minutes=1)
#: Each different stack takes a statement. The others wait for the next heartbeat.
_MAX_STACKS_PER_HEARTBEAT: Final = 10
_MAX_LEASES_PER_HEARTBEAT: Final = 200
#: The outcomes that can come about without a word from the job function.
_CUT_OFF_KINDS: Final = frozenset(
    {
        OutcomeKind.TIMED_OUT,
        OutcomeKind.RELEASED,
        OutcomeKind.CANCELLED,
        OutcomeKind.CRASHED,
        OutcomeKind.LAPSED,
    }
)


def _is_worth_storing(sample: StackSample, *, previous: StackSample | None) -> bool:
    if previous is None or sample.frames != previous.frames:
        return True
    return abs(sample.taken_at - previous.taken_at) >= _REPEAT_EVERY


class EvidenceCollector:
    """The evidence of one pump's attempts. Any thread may call ``sample`` and ``keep``."""

    def __init__(
        self, find_running: Callable[[UUID], Assignment | None] = lambda _lease_id: None
    ) -> None:
        self._find_running = find_running
        self._kept: dict[UUID, Assignment] = {}
        self._unsent: dict[UUID, StackSample] = {}

    def sample(self, assignments: Iterable[Assignment], *, now: datetime) -> None:
        """Sample the attempts that are due, and queue what is new for the next heartbeat."""
        if get_config().history != "detail":
            return
        for assignment in assignments:
            sample_if_due(assignment, now=now)
            new = assignment.sample
            if new is not None and _is_worth_storing(new, previous=assignment.queued_sample):
                self._unsent[assignment.job.lease_id] = assignment.queued_sample = new

    def take_stacks(self, *, renews_leases: bool = True) -> _SampledLeases:
        """Return the samples that have waited longest, each with its leases.

        Above READ COMMITTED, an atomic job cannot commit once its lease has been written to. So its
        sample waits for a heartbeat that ``renews_leases``, which writes to the lease anyway.
        """
        ready = (
            (lease_id, sample)
            for lease_id, sample in self._unsent.copy().items()
            if renews_leases or not self._is_atomic(lease_id)
        )
        leases: dict[StackSample, list[UUID]] = {}
        for lease_id, sample in islice(ready, _MAX_LEASES_PER_HEARTBEAT):
            if sample in leases or len(leases) < _MAX_STACKS_PER_HEARTBEAT:
                leases.setdefault(self._unsent.pop(lease_id), []).append(lease_id)
        return tuple((sample, tuple(lease_ids)) for sample, lease_ids in leases.items())

    def _is_atomic(self, lease_id: UUID) -> bool:
        """Return whether a running job is atomic, and has asked for its transaction."""
        assignment = self._find_running(lease_id)
        # Only an atomic job sets ``waited_until``. It does so when it begins to wait for its
        # transaction, and never clears it. A job in a process of its own reports the value too.
        return assignment is not None and assignment.waited_until is not None

    def put_back(self, stacks: _SampledLeases) -> None:
        """Queue samples again that a heartbeat did not store, unless there are newer ones."""
        for sample, lease_ids in stacks:
            for lease_id in lease_ids:
                self._unsent.setdefault(lease_id, sample)

    def keep(self, assignment: Assignment) -> None:
        """Keep the evidence of an attempt that has ended, until its outcome is recorded."""
        self._kept[assignment.job.lease_id] = assignment

    def keep_only(self, leases: Iterable[UUID]) -> None:
        """Forget all attempts except those of ``leases``."""
        for lease_id in {*self._kept.copy(), *self._unsent.copy()}.difference(leases):
            self._kept.pop(lease_id, None)
            self._unsent.pop(lease_id, None)

    def attach(self, outcomes: Sequence[Outcome]) -> list[Outcome]:
        """Return the outcomes, with a stack and a log for those that lack them."""
        return [self._attach(each) if each.kind in _CUT_OFF_KINDS else each for each in outcomes]

    def find_own_transaction(self, lease_id: UUID) -> str | None:
        """Return the alias of a database on which a running job's own code has a transaction.

        The pump asks this about a job that ignores its timeout, because that transaction's locks
        may block other jobs. The answer goes into the pump's warnings and heartbeats.
        """
        assignment = self._find_running(lease_id)
        return None if assignment is None else assignment.find_own_transaction()

    def _attach(self, outcome: Outcome) -> Outcome:
        assignment = self._find_running(outcome.lease_id) or self._kept.get(outcome.lease_id)
        if assignment is None:
            return outcome
        failure = outcome.failure
        sample = assignment.timeout_sample or assignment.sample
        return outcome._replace(
            failure=failure and add_stack(failure, sample), log=outcome.log or assignment.read_log()
        )
