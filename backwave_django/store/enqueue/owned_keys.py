"""Unique keys and owners: no work may be lost because its job was merged with another.

A duplicate is dropped because the key's holder does the same work. But closing the holder's owner
cancels the holder, and the duplicate's work with it. Hence:

- An enqueue is refused if its key's holder belongs to another owner, and has not succeeded.
- A marked job survives a closing. When two jobs of one owner are merged, the one that remains gets
  the mark of the other.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple
from uuid import UUID

from msgspec.structs import replace

from backwave_django.core.errors import KeyOfOtherOwner
from backwave_django.core.lifecycle.job import EnqueueResult, IfDuplicate, NewJob
from backwave_django.core.lifecycle.owners import Exemption
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES, JobState
from backwave_django.store.job_locks import lock_job_ids
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.steps import chunked_statement


class _HolderRow(NamedTuple):
    id: UUID
    owner: str | None
    state: JobState
    is_stopping: bool | None


_SELECT_HOLDERS: Final = chunked_statement(
    """
SELECT j.id, j.owner, j.state,
  (SELECT l.cancel_requested FROM {lease} l WHERE l.job_id = j.id) AS is_stopping
FROM {job} j{index:PRIMARY} WHERE j.id {any:jobs}
""",
    _HolderRow,
)
_MARK_JOBS: Final = chunked_statement(
    "UPDATE {job}{index:PRIMARY} SET exemption = 'marked' WHERE id {any:jobs}"
)


def may_stand_for(job: NewJob, *, owner: str | None, state: JobState | None) -> bool:
    """Return whether a holder with this owner and state may stand for ``job``.

    A holder without an owner may, because no closing cancels it. So may one that has succeeded. An
    operator's copy of a job is never refused here, because the operator is told of a taken key.
    """
    return owner in {None, job.owner} or state is JobState.SUCCEEDED or job.is_copy


def check_holders_owner(job: NewJob, *, owner: str | None, state: JobState | None) -> None:
    """Raise ``KeyOfOtherOwner`` unless a holder with this owner and state may stand for ``job``."""
    if may_stand_for(job, owner=owner, state=state):
        return
    hint = (
        f"a job of another owner has this key, so {job.wire_name} cannot have it: pass "
        "owner=backwave.NOBODY to each job with a shared key, or put the owner into the key"
    )
    raise KeyOfOtherOwner("unique", job.unique_key, hint)


def take_over_mark(job: NewJob, *, exemption: Exemption | None) -> NewJob:
    """Return ``job``, marked if the holder that it replaces is, as ``exemption`` says."""
    if exemption is Exemption.MARKED and job.owner is not None:
        return replace(job, exemption=exemption)
    return job


def mark_holders(
    session: Session, jobs: Sequence[NewJob], results: Sequence[EnqueueResult]
) -> list[str]:
    """Give the mark of each duplicate to its unfinished holder, in the enqueue's transaction.

    Return the keys whose holders have ended, or were asked to stop, since the enqueue read them.
    A closing may have done that, so the enqueue must try again.
    """
    job_by_holder = {
        result.id: job
        for job, result in zip(jobs, results, strict=True)
        if job.exemption is Exemption.MARKED
        and not result.created
        and result.state not in TERMINAL_JOB_STATES
    }
    if not job_by_holder:
        return []
    lock_job_ids(session, job_by_holder, may_wait=True)
    to_mark = []
    changed_keys = []
    for holder in session.executor.fetch(_SELECT_HOLDERS, {"jobs": sorted(job_by_holder)}):
        job = job_by_holder[holder.id]
        # A stopping holder gives up its key, except under "reject", where any end still blocks it.
        gives_way = holder.is_stopping and job.if_duplicate is not IfDuplicate.REJECT
        if gives_way or holder.state in TERMINAL_JOB_STATES:
            changed_keys.append(str(job.unique_key))
        elif holder.owner == job.owner:
            to_mark.append(holder.id)
    if to_mark:
        session.executor.execute(_MARK_JOBS, {"jobs": to_mark})
    return changed_keys
