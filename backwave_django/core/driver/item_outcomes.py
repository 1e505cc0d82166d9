"""How the fates of a job's items combine into the one outcome of that job.

Each error from ``ctx.fail`` gives its items the outcome that the job would get if it had raised
that error alone. Items about which the function has said nothing share the outcome of the call.
That outcome is the *fate* of those items. Then the first of these cases decides:

1. If the call was cancelled, so is the job.
2. If any fate is to run again, the job does, after the longest of their delays. It uses an attempt
   if any of those fates does. Items whose fate is a dead letter give up, and are left out.
3. If items have given up, now or earlier, the job is dead-lettered.
4. Otherwise all items are done, and the job has succeeded.
"""

from collections.abc import Sequence
from datetime import datetime
from typing import NamedTuple

from msgspec.structs import replace

from backwave_django.core.driver import events as e
from backwave_django.core.driver.verdicts import decide_outcome
from backwave_django.core.lifecycle.items import FailedItems, ItemRecord
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.outcomes import Failure, Outcome, OutcomeKind
from backwave_django.core.lifecycle.states import Cause, JobState


class _Fate(NamedTuple):
    indexes: tuple[int, ...]
    outcome: Outcome


def decide_alone(job: LeasedJob, end: e.OwnEnd, *, call: LeasedJob, now: datetime) -> Outcome:
    """Return the outcome that ``end`` would give one job of a call if that job had run alone."""
    # With the leader's ID, jobs that have failed together get the same jitter, and merge again.
    outcome = decide_outcome(end, job=job._replace(job_id=call.job_id), signalled=None, now=now)
    return outcome._replace(lease_id=job.lease_id, job_id=job.job_id)


def combine_fates(
    job: LeasedJob,
    report: e.JobReport,
    *,
    own: Sequence[Outcome],
    shared: Outcome | None,
    of_call: Outcome,
) -> Outcome:
    """Return the outcome of a job, with the record of its items, by the rules at the top.

    ``own`` has an outcome for each of the report's ``failed`` entries. ``shared`` is the job's
    share of the call's outcome ``of_call``, or ``None`` if it has no unreported item.
    """
    record = report.record
    fates = [_Fate(each.indexes, outcome) for each, outcome in zip(report.failed, own, strict=True)]
    record = replace(record, failed=(*_list_failures(fates), *record.failed))
    if shared is not None and shared.kind is OutcomeKind.SUCCEEDED:
        record = replace(record, done=(*record.done, *report.unreported))
    elif shared is not None:
        fate = _Fate(report.unreported, shared)
        fates.append(fate)
        if shared.state is JobState.DEAD_LETTERED:
            record = replace(record, failed=(*record.failed, *_list_failures([fate])))
    outcome = _choose([fate.outcome for fate in fates]) or _end(job, record, of_call)
    if outcome.kind is OutcomeKind.SUCCEEDED:
        return outcome
    return outcome._replace(
        holds=tuple(dict.fromkeys(hold for fate in fates for hold in fate.outcome.holds)),
        batch_key=shared and shared.batch_key,
        # A single item is as far as its job is, so it needs no record.
        item_record=record if record.count > 1 else None,
    )


def _list_failures(fates: Sequence[_Fate]) -> list[FailedItems]:
    return [
        FailedItems(
            indexes,
            failure.error_class,
            failure.message,
            failure.fingerprint,
            has_given_up=outcome.state is not JobState.SCHEDULED,
        )
        for indexes, outcome in fates
        if (failure := outcome.failure) is not None
    ]


def _choose(outcomes: Sequence[Outcome]) -> Outcome | None:
    """Return the outcome that stands for all of these, or ``None`` if there are none."""
    if cancelled := [each for each in outcomes if each.state is JobState.CANCELLED]:
        return cancelled[0]
    due_times = {each: each.due_at for each in outcomes if each.due_at is not None}
    if not due_times:
        return next(iter(outcomes), None)
    chosen = max(due_times, key=lambda each: (each.uses_attempt, due_times[each]))
    return chosen._replace(due_at=max(due_times.values()))


def _end(job: LeasedJob, record: ItemRecord, of_call: Outcome) -> Outcome:
    """Return the outcome of a job of which this call has done all the items that it was given."""
    success = Outcome(
        lease_id=job.lease_id,
        job_id=job.job_id,
        kind=OutcomeKind.SUCCEEDED,
        state=JobState.SUCCEEDED,
        started_at=of_call.started_at,
        finished_at=of_call.finished_at,
        cause=Cause.SUCCEEDED,
        tags=of_call.tags,
        completes_scheduled_run=job.scheduled_for is not None,
    )
    if not record.given_up:
        return success
    first = record.given_up[0]
    return success._replace(
        kind=OutcomeKind.GAVE_UP,
        state=JobState.DEAD_LETTERED,
        cause=Cause.GAVE_UP,
        failure=Failure(first.error_class, first.message, fingerprint=first.fingerprint),
        completes_scheduled_run=False,
    )
