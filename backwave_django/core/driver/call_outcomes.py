"""How the end of a call becomes an outcome for each of its jobs; see ``lifecycle.batches``.

The driver first decides the outcome that the leader would get if it had run alone. That applies to
the jobs with items about which the function has reported nothing; ``item_outcomes`` adds the rest.
Most kinds simply apply to each of those jobs. The failure of a shared call does not, because it may
be the fault of a single item:

1. One of the jobs, chosen at random, runs alone. It is the *probe*.
2. The others are due at once, in calls of half the size, and use no attempt.
3. But if three different jobs of this key have failed alone since its last success, that is an
   *outage*. The others then use an attempt, and retry together at full size.
4. If the failure of a shared call would leave a job no retry, that job runs alone instead.

So no job is dead-lettered for an error that a shared call has raised. Probes tell a bad item from
an outage, in which halving would only multiply the calls.

A call is passed around as its leader's ``LeasedJob``. Only the leader's outcome stores the call's
log. What a shared call raises may quote any of its items, so the traceback goes into that log,
which only operators read. If the jobs have no owner in common, so does the message.
"""

from collections import OrderedDict
from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Final
from uuid import UUID
from zlib import crc32

from msgspec import Struct, field

from backwave_django.core.driver import events as e
from backwave_django.core.driver.item_outcomes import combine_fates, decide_alone
from backwave_django.core.driver.verdicts import outcome_for_release
from backwave_django.core.lifecycle.batches import BatchKey, with_max_items
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.outcomes import Failure, Outcome, OutcomeKind
from backwave_django.core.lifecycle.retries import plan_retry
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.core.limits.holds import find_awaited_outage

_FAILURES_ALONE_IN_OUTAGE: Final = 3
#: How many failing keys a pump remembers. Forgetting one only costs a few more calls.
_MAX_REMEMBERED_KEYS: Final = 10_000
#: A probe goes before the other jobs of its call, whose fate may depend on its result.
_HEAD_START: Final = timedelta(microseconds=1)
_HIDDEN_MESSAGE: Final = "a call that this job shared with others has failed: see the call's log"
_EVENTS_WITH_EXCEPTION: Final = (e.AttemptFailed, e.AttemptOutputRefused, e.AttemptReleased)
_CANCELLED_ITSELF: Final = Failure("backwave_django.Cancelled", "the shared call raised Cancelled")
_LEASE_ID_INDEX: Final = Outcome._fields.index("lease_id")
_JOB_ID_INDEX: Final = Outcome._fields.index("job_id")
_DUE_AT_INDEX: Final = Outcome._fields.index("due_at")


class _Streak(Struct):
    """What has happened to a key since its last success."""

    failed_alone: set[UUID] = field(default_factory=set)
    #: The due time of the latest retry in this key's outage.
    retry_at: datetime | None = None

    @property
    def is_outage(self) -> bool:
        return len(self.failed_alone) >= _FAILURES_ALONE_IN_OUTAGE

    def align_retry(self, outcome: Outcome) -> Outcome:
        """Give a retry the due time of the previous one if that is close, so that they merge.

        Jobs that are due together can share a call again. A time is close if it differs by at most
        a quarter of the retry's delay.
        """
        if outcome.due_at is None:
            return outcome
        tolerance = (outcome.due_at - outcome.finished_at) / 4
        if self.retry_at is None or abs(self.retry_at - outcome.due_at) > tolerance:
            self.retry_at = outcome.due_at
        return outcome._replace(due_at=self.retry_at)


class CallJudge:
    """Decides the outcomes of one pump's calls, and remembers which keys keep failing."""

    def __init__(self) -> None:
        self._streaks: OrderedDict[str, _Streak] = OrderedDict()

    def decide(
        self,
        call: LeasedJob,
        outcome: Outcome,
        event: e.AttemptEnded | None,
        *,
        report: e.CallReport | None = None,
    ) -> list[Outcome]:
        """Return the outcomes of a call's jobs, given the ``outcome`` of its leader by itself.

        ``event`` is how the function ended, if that has decided the outcome. ``report`` is what the
        function has said about its items, which also counts after a timeout.
        """
        if outcome.kind is OutcomeKind.SUCCEEDED or (report and report.has_progressed):
            self.record_success(call)
        shown = outcome
        if call.followers and isinstance(event, _EVENTS_WITH_EXCEPTION) and event.failure:
            shown = _hide_error(call, outcome)
        if report is None:
            outcomes = self._share_outcome(call, call.jobs, shown, event)
        else:
            outcomes = self._decide_by_items(call, report, shown, event)
        # Reset the call size of dead-lettered jobs, so that they join full calls if requeued.
        for index, each in enumerate(outcomes):
            if each.state is JobState.DEAD_LETTERED:
                outcomes[index] = each._replace(batch_key=_key_for(call, max_items=None))
        if isinstance(event, e.AttemptCrashed):
            # A crash leaves only a stack, which quotes no items, and its log is added later.
            outcomes[0] = outcomes[0]._replace(failure=outcome.failure)
        outcomes[0] = _add_evidence_of_call(outcomes[0], call, outcome)
        return outcomes

    def _decide_by_items(
        self, call: LeasedJob, report: e.CallReport, outcome: Outcome, event: e.AttemptEnded | None
    ) -> list[Outcome]:
        """Return the outcomes of a call whose function has reported on some of its items."""
        reports = {each.lease_id: each for each in report.jobs}
        sharing = tuple(
            job
            for job in call.jobs
            if job.lease_id not in reports or reports[job.lease_id].unreported
        )
        shares = self._share_outcome(call, sharing, outcome, event) if sharing else []
        outcomes = {each.lease_id: each for each in shares}
        now = max(outcome.finished_at, report.finished_at)
        leader = call.job_id if call.followers else None
        for job in call.jobs:
            if (of_job := reports.get(job.lease_id)) is None:
                continue
            ends = [report.errors[each.error] for each in of_job.failed]
            own = [decide_alone(job, end, call=call, now=now) for end in ends]
            shared = outcomes.get(job.lease_id)
            combined = combine_fates(job, of_job, own=own, shared=shared, of_call=outcome)
            # The jobs of a call are found by their leader and their start.
            outcomes[job.lease_id] = combined._replace(leader=leader, started_at=outcome.started_at)
        return [outcomes[job.lease_id] for job in call.jobs]

    def _share_outcome(
        self,
        call: LeasedJob,
        jobs: tuple[LeasedJob, ...],
        outcome: Outcome,
        event: e.AttemptEnded | None,
    ) -> list[Outcome]:
        """Return what the call's ``outcome`` means for each of ``jobs``, in their order."""
        # A function that asks for a later retry blames no item, so its call is not narrowed down.
        if isinstance(event, e.AttemptFailed) and event.is_retry_request:
            return _retry_together(jobs, outcome) if call.followers else [outcome]
        if isinstance(event, e.AttemptReleased) and event.own_ends:
            return _apply_own_ends(call, _repeat(call, jobs, outcome), event.own_ends)
        if not _is_failure(outcome):
            return _repeat(call, jobs, outcome)
        if call.followers:
            return self._narrow_down(call, jobs, outcome)
        return [self._record_failure_alone(call, outcome)]

    def record_success(self, call: LeasedJob) -> None:
        """Note that a call has returned, which ends any outage of its key."""
        if self._streaks:
            self._streaks.pop(_digest_of(call), None)

    def _record_failure_alone(self, job: LeasedJob, outcome: Outcome) -> Outcome:
        """Count the failure of a job that ran alone towards an outage, and return its outcome."""
        streak = self._streaks.setdefault(_digest_of(job), _Streak())
        if len(self._streaks) > _MAX_REMEMBERED_KEYS:
            self._streaks.popitem(last=False)
        if not streak.is_outage:
            streak.failed_alone.add(job.job_id)
            return outcome
        # In an outage, the job is probably not at fault, so it returns to calls of full size.
        return streak.align_retry(outcome)._replace(batch_key=_key_for(job, max_items=None))

    def _narrow_down(
        self, call: LeasedJob, jobs: tuple[LeasedJob, ...], outcome: Outcome
    ) -> list[Outcome]:
        """Return the outcomes of ``jobs`` after a shared call's failure, by the rules above."""
        others = list(jobs)
        # The lease's ID stands in for a random number, because the driver must be deterministic.
        index = crc32(call.lease_id.bytes) % len(others)
        probe = others.pop(index)._replace(due_at=jobs[0].due_at - _HEAD_START)
        streak = self._streaks.get(_digest_of(call))
        if streak and streak.is_outage:
            outcomes = _retry_together(tuple(others), streak.align_retry(outcome), is_outage=True)
        else:
            half = (sum(job.batch_items or 1 for job in others) + 1) // 2  # Rounded up.
            outcomes = [_give_back(job, outcome, max_items=half) for job in others]
        outcomes.insert(index, _give_back(probe, outcome, max_items=1))
        return outcomes


def repeat_for_each_job(call: LeasedJob, outcome: Outcome) -> list[Outcome]:
    """Return the leader's ``outcome`` for each job of its call. Only the leader has the log."""
    first, *others = _repeat(call, call.jobs, outcome)
    return [_add_evidence_of_call(first, call, outcome), *others]


def _repeat(call: LeasedJob, jobs: tuple[LeasedJob, ...], outcome: Outcome) -> list[Outcome]:
    """Return a copy of the call's ``outcome`` for each of ``jobs``."""
    if not call.followers:
        return [outcome]
    # Most jobs of a batch pass through here, and ``_replace`` would take several times as long.
    fields = list(_without_evidence(outcome))
    keeps_due_times = outcome.due_at == call.due_at  # Each job keeps its own place in the queue.
    copies = []
    for job in jobs:
        fields[_LEASE_ID_INDEX] = job.lease_id
        fields[_JOB_ID_INDEX] = job.job_id
        if keeps_due_times:
            fields[_DUE_AT_INDEX] = job.due_at
        copies.append(Outcome._make(fields))
    return copies


def _is_failure(outcome: Outcome) -> bool:
    """Return whether an outcome uses an attempt, or the function has cancelled its own job."""
    return outcome.uses_attempt or outcome.cause is Cause.JOB


def _apply_own_ends(
    call: LeasedJob, outcomes: list[Outcome], own_ends: Sequence[e.OwnEnd]
) -> list[Outcome]:
    """Replace the outcomes of the jobs that have kept their call from being made.

    Such a job could not be decoded, or did not belong to the call.
    """
    ends = {end.lease_id: end for end in own_ends}
    for index, job in enumerate(call.jobs):
        if (end := ends.get(job.lease_id)) is None:
            continue
        outcome = decide_alone(job, end, call=call, now=outcomes[index].finished_at)
        if isinstance(end, e.AttemptReleased):  # It does not belong to this call, despite its key.
            outcome = outcome._replace(batch_key=_key_for(job, max_items=1))
        outcomes[index] = outcome._replace(leader=call.job_id)
    return outcomes


def _retry_together(
    jobs: tuple[LeasedJob, ...], outcome: Outcome, *, is_outage: bool = False
) -> list[Outcome]:
    """Return outcomes that make jobs retry at the due time of the failed ``outcome``.

    A job that could not retry then, for lack of attempts or time, is given back to run alone.
    """
    shared = _without_evidence(outcome)
    outcomes = []
    for job in jobs:
        plan = plan_retry(job, started_at=outcome.started_at, failed_at=outcome.finished_at)
        ends_at = min(filter(None, (job.deadline, plan.until)), default=None)
        if outcome.due_at is None or plan.delay is None or (ends_at and ends_at < outcome.due_at):
            outcomes.append(_give_back(job, outcome, max_items=1))
        else:
            key = _key_for(job, max_items=None) if is_outage else None
            own = shared._replace(lease_id=job.lease_id, job_id=job.job_id, batch_key=key)
            outcomes.append(own._replace(retrying_since=plan.since, retry_until=plan.until))
    return outcomes


def _give_back(job: LeasedJob, failed: Outcome, *, max_items: int) -> Outcome:
    """Return a release, after which the job runs in a call of at most ``max_items``.

    The job keeps its due time and its attempts. The outcome records why its call failed.
    """
    failure = failed.failure or _CANCELLED_ITSELF
    released = outcome_for_release(
        job, started_at=failed.started_at, ran=False, now=failed.finished_at
    )
    return released._replace(
        failure=failure._replace(
            traceback="", fingerprint=failure.fingerprint or failed.kind.value
        ),
        tags=failed.tags,
        leader=failed.job_id,
        batch_key=_key_for(job, max_items=max_items),
    )


def _without_evidence(outcome: Outcome) -> Outcome:
    """Return the leader's outcome as its followers get it, without the log and the traceback."""
    failure = outcome.failure and outcome.failure._replace(traceback="")
    # Only the leader needs the holds, except in an outage. If an operator lifts that hold, the
    # store wakes only the jobs whose own outcomes have it.
    holds = outcome.holds if find_awaited_outage(outcome.holds) else ()
    return outcome._replace(failure=failure, log=None, holds=holds, leader=outcome.job_id)


def _hide_error(call: LeasedJob, outcome: Outcome) -> Outcome:
    """Return the outcome of a shared call that has raised, as the users of its jobs may see it."""
    if outcome.failure is None:  # The release of an atomic call does not store its reason.
        return outcome
    message = _HIDDEN_MESSAGE if call.owner is None else outcome.failure.message
    return outcome._replace(failure=outcome.failure._replace(message=message, traceback=""))


def _add_evidence_of_call(own: Outcome, call: LeasedJob, of_call: Outcome) -> Outcome:
    """Add to the leader's outcome what is stored once for the whole call."""
    log = of_call.log
    traceback = of_call.failure.traceback if of_call.failure else ""
    if traceback and own.failure != of_call.failure:
        log = f"{log}\n{traceback}" if log else traceback
    own = own._replace(log=log, holds=tuple(dict.fromkeys((*own.holds, *of_call.holds))))
    if not call.followers:
        return own
    followers = " ".join([job.job_id.hex for job in call.followers])
    return own._replace(leader=call.job_id, followers=followers)


def _digest_of(job: LeasedJob) -> str:
    """Return the part of a job's batch key that stays the same when its calls shrink."""
    return BatchKey.decode(job.batch_key or "").digest


def _key_for(job: LeasedJob, *, max_items: int | None) -> str | None:
    """Return the ``batch_key`` for an outcome that limits the job's next calls to ``max_items``.

    A ``max_items`` of ``None`` means the full size. If the job already has that key, the result is
    ``None``, with which an outcome leaves the key unchanged.
    """
    key = job.batch_key and with_max_items(job.batch_key, max_items)
    return None if key == job.batch_key else key
