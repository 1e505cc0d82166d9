"""Unique keys at enqueue: which job holds a key, which gets it, and which is replaced.

The holder of a key is an unfinished job, or under some policies an ended one. An enqueue first
reads the holders of its keys. It then takes a key by inserting a job with that key in
``unique_live``, a unique column. If an unfinished job has the key, the insert does nothing. If an
uncommitted job has it, the insert waits. When the holders turn out to have changed, the enqueue
uses the new holder, or rolls back and reads again. ``_deduplicate_and_insert`` has these steps.

A new job is a *duplicate* if a holder blocks its key. The enqueue then returns the holder instead.
The new job's *policy*, which is its ``if_duplicate``, says which jobs block the key:

========================  =============================  ====================================
Policy                    An unfinished job blocks it    An ended job blocks it
========================  =============================  ====================================
``allow``                 yes                            never
``allow_after_failure``   yes                            if it has succeeded
``reject_after_failure``  yes                            if it is the newest, and has failed
``reject``                yes                            always
``replace``               unless it can be replaced      never
========================  =============================  ====================================

To *replace* a holder is to cancel it and take its key. That is possible only if it has never run,
and no job waits for it. For ``wait`` and ``supersede``, see ``lines.py`` and ``supersede.py``.

To avoid deadlocks, all code first locks the rows of holders by ID, and then takes keys in sorted
order. A second try must therefore release all locks of the first. Two deadlocks remain:

- Replaced holders give up all their keys before the new jobs are inserted. A transaction that read
  before those holders existed may wait for one key while it holds another. The server ends one
  transaction, and its enqueue tries again.
- On MySQL, keys under ``replace`` are locked before the others. So batches that mix policies can
  deadlock.

A *stopping* holder is running, but was asked to stop. A new job may take its key, and then waits
for it as its *successor*. The two form a line, so even a job under ``replace`` can be in one. In
names, ``live`` means the unfinished holders.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct, field
from msgspec.structs import replace

from backwave_django.core.lifecycle.job import EnqueueResult, IfDuplicate, NewJob
from backwave_django.core.lifecycle.owners import Exemption
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.core.lifecycle.workflows import FAILED_STATES
from backwave_django.store.endings.finish import Ending, finish_jobs, record_endings
from backwave_django.store.enqueue.fallback_keys import list_fallback_keys
from backwave_django.store.enqueue.owned_keys import (
    check_holders_owner,
    may_stand_for,
    take_over_mark,
)
from backwave_django.store.enqueue.shared_keys import check_holders_job_type
from backwave_django.store.insert import insert_with_keys_and_parents
from backwave_django.store.line_gaps import SELECT_LINE_POSITIONS
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import IdRow
from backwave_django.store.sql.steps import chunked_statement


class _UnfinishedHolderRow(NamedTuple):
    """An unfinished job with a unique key.

    ``is_awaited`` means that it must not be replaced, because it has children, or has been waiting
    in a line. A job under ``replace`` gets into a line when it takes the key of a stopping job.
    That does not count, because its replacement can wait there instead.
    """

    unique_live: str
    id: UUID
    run: int
    is_awaited: bool
    state: JobState
    wire_name: str
    owner: str | None
    exemption: Exemption | None


class _EndedHolderRow(NamedTuple):
    unique_key: str
    id: UUID
    state: JobState
    wire_name: str
    owner: str | None


_SELECT_UNFINISHED_HOLDERS: Final = chunked_statement(
    """
SELECT j.unique_live, j.id, j.run,
  EXISTS (SELECT 1 FROM {dependency} d WHERE d.parent_id = j.id)
  OR COALESCE(j.if_duplicate, '') <> 'replace'
    AND EXISTS (SELECT 1 FROM {dependency} d WHERE d.child_id = j.id AND d.kind = 'line')
  AS is_awaited, j.state, j.wire_name, j.owner, j.exemption
FROM {job} j{index:backwave_job_live_key} WHERE j.unique_live {any:keys}
""",
    _UnfinishedHolderRow,
)
# A success blocks each of ``keys``. The keys that are also in ``strict`` are blocked by any end.
_SELECT_ENDED_HOLDERS: Final = chunked_statement(
    """
SELECT j.unique_key, j.id, j.state, j.wire_name, j.owner
FROM {job} j{index:backwave_job_unique_last}
WHERE j.unique_key {any:keys} AND j.state IN {terminal}
  AND (j.state = 'succeeded' OR j.unique_key {any:strict})
""",
    _EndedHolderRow,
)
SELECT_LAST_ENDED_PER_KEY: Final = chunked_statement(
    """
SELECT j.unique_key, j.id, j.state, j.wire_name, j.owner FROM {texts:keys} JOIN {job} j ON j.id = (
  SELECT n.id FROM {job} n{index:backwave_job_unique_last}
  WHERE n.unique_key {is_key:s.value} AND n.state IN {terminal}
  ORDER BY n.unique_key DESC, n.id DESC LIMIT 1)
""",
    _EndedHolderRow,
)
_LOCK_REPLACEABLE_JOBS: Final = chunked_statement(
    """
SELECT j.id FROM {job} j{index:PRIMARY} WHERE j.id {any:jobs} AND j.run = 0
  AND j.state IN ('scheduled', 'awaiting')
  AND NOT EXISTS (SELECT 1 FROM {dependency} d WHERE d.parent_id = j.id)
ORDER BY j.id {lock:j}
""",
    IdRow,
)
_DELETE_JOBS: Final = chunked_statement("{delete:job jobs}")


class _CancelRequestRow(NamedTuple):
    job_id: UUID
    cancel_requested: bool


_SELECT_CANCEL_REQUESTS: Final = chunked_statement(
    "SELECT l.job_id, l.cancel_requested FROM {lease} l WHERE l.job_id {any:jobs}",
    _CancelRequestRow,
)
_LOCK_RUNNING_HOLDERS: Final = chunked_statement(
    """
SELECT j.id FROM {job} j{index:PRIMARY} WHERE j.id {any:jobs}
  AND (j.state = 'leased' AND j.unique_live IS NOT NULL) IS TRUE
ORDER BY j.id {lock:j}
""",
    IdRow,
)
RELEASE_UNIQUE_KEYS: Final = chunked_statement(
    "UPDATE {job}{index:PRIMARY} SET unique_live = NULL WHERE id {any:jobs}"
)


class UniqueKeyHoldersChanged(Exception):
    """Another transaction changed the holders of these keys: roll back, and try again."""

    def __init__(self, keys: Iterable[str]) -> None:
        super().__init__(", ".join(sorted(keys)))


class UniqueKeyResolution(Struct):
    """The result of checking a batch's unique keys: which jobs are duplicates or replaced.

    ``holders`` maps each duplicate to the job that has its key. ``replaced`` are new jobs that a
    later one of the same batch replaced. ``states`` are the holders' states when they were read,
    because an ended holder may be purged at any moment.
    """

    holders: dict[UUID, UUID] = field(default_factory=dict)
    replaced: set[UUID] = field(default_factory=set)
    states: dict[UUID, JobState] = field(default_factory=dict)
    #: For each new job that must wait until a cancelled job has stopped, that job.
    predecessors: dict[UUID, UUID] = field(default_factory=dict)


class Holder(NamedTuple):
    """A job that has a unique key. A job of the batch itself has no ``state`` yet."""

    id: UUID
    state: JobState | None
    wire_name: str
    owner: str | None
    exemption: Exemption | None = None
    is_replaceable: bool = False


class _Plan(NamedTuple):
    """What to do with a batch, unless another transaction changes the holders meanwhile."""

    to_insert: list[NewJob]
    #: The holder for each job that is a duplicate.
    duplicates: dict[UUID, Holder]
    #: The new job that gets each key.
    winners: dict[str, Holder]
    #: The stored and the new jobs that a later one replaces.
    replaced: set[UUID]


def resolve_unique_keys(
    session: Session, jobs: Sequence[NewJob], *, clock: datetime, last_try: bool
) -> UniqueKeyResolution:
    """Insert the jobs that are not duplicates. Return the holder of each duplicate's key.

    Raises ``UniqueKeyHoldersChanged``. On the last try, the enqueue returns a holder that has only
    just appeared, even under ``replace``. The result is as if our job had come first, and that
    holder had replaced it.
    """
    if plain := [job for job in jobs if job.unique_key is None]:
        insert_with_keys_and_parents(session, plain, replaced=(), clock=clock)
    if keyed := [job for job in jobs if job.unique_key is not None]:
        awaited = {parent for job in jobs for parent, _mode in job.parents}
        return _deduplicate_and_insert(session, keyed, awaited, clock=clock, last_try=last_try)
    return UniqueKeyResolution()


def _deduplicate_and_insert(
    session: Session, jobs: Sequence[NewJob], awaited: set[UUID], *, clock: datetime, last_try: bool
) -> UniqueKeyResolution:
    """Insert those of the keyed ``jobs`` that get their keys, and say what became of the others.

    ``awaited`` has the parents of the batch's jobs, which must not be replaced.
    """
    database = session.database
    executor = session.executor

    # 1. Read the holders, and lock those that are about to lose their keys.
    keys_to_replace = sorted_unique_keys(
        job for job in jobs if job.if_duplicate is IfDuplicate.REPLACE
    )
    # Only MySQL locks anything here. A holder that has started cannot be replaced, so it needs no
    # lock. Step 3 locks the remaining keys.
    locked_keys = database.lock_unique_key_holders(executor, keys_to_replace, started=False)
    # An earlier job may have found its key held by another type or owner, when it was too late to
    # raise. It then got a fallback key: see ``fallback_keys.py``. To find such jobs too, look up a
    # copy of each new job under each of its fallback keys.
    fallback_copies = [
        replace(job, unique_key=key) for job in jobs for key in list_fallback_keys(job)
    ]
    to_look_up = [*jobs, *fallback_copies]
    live, replaceable_ids = _read_holders_and_lock_replaceable(
        session, to_look_up, last_try=last_try
    )
    stopping = _lock_stopping_holders(session, live, last_try=last_try)
    ended = _read_ended_jobs_blocking_keys(session, to_look_up)
    # While a fallback key has a holder, new jobs must use that key too, or they would not be
    # deduplicated against the holder. So start again, with those copies in place of their jobs.
    if copies_with_holder := {
        job.id: job
        for job in fallback_copies
        if job.unique_key in live or (job.unique_key, job.if_duplicate) in ended
    }:
        jobs = [copies_with_holder.get(job.id, job) for job in jobs]
        return _deduplicate_and_insert(session, jobs, awaited, clock=clock, last_try=last_try)

    # 2. Decide, and free the keys that change hands.
    plan = _plan_batch(jobs, live=live, ended=ended, stopping=stopping, awaited=awaited)
    predecessors = _take_keys_of_stopping_jobs(session, plan, live=live, stopping=stopping)
    superseded = Ending.cancellation(Cause.SUPERSEDED)
    replaced_holders = sorted(replaceable_ids & plan.replaced)
    finish_jobs(session, dict.fromkeys(replaced_holders, superseded), now=clock)
    # The other replaced jobs belong to this batch, and are inserted as already cancelled.
    replaced = plan.replaced - replaceable_ids

    # 3. Insert. A job is a duplicate after all if another transaction has used its key since step
    # 1. ``late`` maps such a job to that holder. An unfinished holder makes the insert skip our
    # job. One that has already ended does not, so our job is deleted again.
    late: dict[UUID, Holder] = {}
    if plan.to_insert:
        database.lock_unique_keys(executor, plan.winners.keys() - live.keys() - locked_keys)
        ids = insert_with_keys_and_parents(session, plan.to_insert, replaced=replaced, clock=clock)
        if refused := [job for job in plan.to_insert if job.id not in ids]:
            late = _find_holders_of_refused_jobs(session, refused, last_try=last_try)
        winners = [job for job in plan.to_insert if job.id in ids and job.id not in replaced]
        late |= _delete_duplicates_of_ended_jobs(session, winners)
    record_endings(session, dict.fromkeys(sorted(replaced), superseded), now=clock)

    # If a job of this batch has turned out to be a duplicate, its own duplicates get its holder
    # too.
    holders = {job: late.get(holder.id, holder) for job, holder in plan.duplicates.items()} | late
    for job in jobs:
        if job.id in late:
            _check_holder(job, late[job.id])
    return UniqueKeyResolution(
        holders={job: holder.id for job, holder in holders.items()},
        replaced=replaced,
        states={holder.id: holder.state for holder in holders.values() if holder.state},
        predecessors=predecessors,
    )


def _check_holder(job: NewJob, holder: Holder) -> None:
    check_holders_job_type(job, holder.wire_name)
    check_holders_owner(job, owner=holder.owner, state=holder.state)


def _plan_batch(
    jobs: Sequence[NewJob],
    *,
    live: Mapping[str, Holder],
    ended: Mapping[tuple[str, IfDuplicate], Holder],
    stopping: Mapping[str, UUID],
    awaited: Collection[UUID],
) -> _Plan:
    """Decide for each job in turn whether it is inserted, replaces a holder, or is a duplicate.

    ``awaited`` has the parents of the batch's jobs, which must not be replaced.

    Raises ``KeyOfOtherJobType`` and ``KeyOfOtherOwner``, also for a stopping holder, whose success
    could still make the new job a duplicate.
    """
    plan = _Plan([], {}, {}, set())
    protected = set(awaited)
    for job in jobs:
        key = str(job.unique_key)
        policy = job.if_duplicate
        holder = plan.winners.get(key) or live.get(key)
        if met := holder or ended.get((key, policy)):
            _check_holder(job, met)
        new = job
        # If the key is free, or a stopping job gives it up, only an ended job can still block it.
        # Under ``reject``, any end blocks the key, so a stopping job does not give it up.
        if holder is None or (holder.id == stopping.get(key) and policy is not IfDuplicate.REJECT):
            holder = ended.get((key, policy))
        elif policy is IfDuplicate.REPLACE and holder.is_replaceable and holder.id not in protected:
            plan.replaced.add(holder.id)
            # A marked holder is exempt from the closing of its owner. The job that does its work
            # instead must keep that exemption.
            new = take_over_mark(job, exemption=holder.exemption)
            holder = None
        if holder is None:
            plan.winners[key] = Holder(
                new.id, None, new.wire_name, new.owner, new.exemption, is_replaceable=True
            )
            plan.to_insert.append(new)
        else:
            plan.duplicates[job.id] = holder
            # The duplicate's children will wait for the holder instead, so that must stay too.
            if job.id in protected:
                protected.add(holder.id)
    return plan


def _read_holders_and_lock_replaceable(
    session: Session, jobs: Sequence[NewJob], *, last_try: bool
) -> tuple[dict[str, Holder], set[UUID]]:
    """Return the unfinished holders by key, and the IDs of those that were locked to be replaced.

    Raises ``UniqueKeyHoldersChanged`` if another job to replace has appeared meanwhile. The last
    try leaves that job alone instead.
    """
    live = _read_unfinished_holders(session, jobs)
    if not (replaceable := _find_replaceable_jobs(jobs, live)):
        return live, set()
    # A holder cannot start under our lock. One that started just before is no longer replaced.
    rows = session.executor.fetch(_LOCK_REPLACEABLE_JOBS, {"jobs": sorted(replaceable.values())})
    locked = {row.id for row in rows}
    live = _read_unfinished_holders(session, jobs)
    unlocked = [key for key, job in _find_replaceable_jobs(jobs, live).items() if job not in locked]
    if unlocked and not last_try:
        raise UniqueKeyHoldersChanged(unlocked)
    return live | {key: live[key]._replace(is_replaceable=False) for key in unlocked}, locked


def _lock_stopping_holders(
    session: Session, live: Mapping[str, Holder], *, last_try: bool
) -> dict[str, UUID]:
    """Lock the running holders that were asked to stop, and return them by key."""
    fetch = session.executor.fetch
    running = {holder.id: key for key, holder in live.items() if holder.state is JobState.LEASED}
    if not running:
        return {}
    leases = fetch(_SELECT_CANCEL_REQUESTS, {"jobs": sorted(running)})
    stopping = {lease.job_id for lease in leases if lease.cancel_requested}
    to_lock = set(stopping)
    if not last_try:
        # A holder without a lease has stopped since it was read, perhaps because it was cancelled.
        # It cannot be locked as a running job, so the check below makes the enqueue try again.
        to_lock |= running.keys() - {lease.job_id for lease in leases}
    if to_lock and len(fetch(_LOCK_RUNNING_HOLDERS, {"jobs": sorted(to_lock)})) < len(to_lock):
        raise UniqueKeyHoldersChanged(running[job] for job in to_lock)
    return {running[job]: job for job in sorted(stopping)}


def _take_keys_of_stopping_jobs(
    session: Session, plan: _Plan, *, live: Mapping[str, Holder], stopping: Mapping[str, UUID]
) -> dict[UUID, UUID]:
    """Free the keys of stopping jobs. Return the job that each of their successors waits for."""
    ahead = {key: job for key, job in stopping.items() if key in plan.winners}
    if ahead:
        session.executor.execute(RELEASE_UNIQUE_KEYS, {"jobs": sorted(ahead.values())})
    # A replaced holder may itself be waiting in a line, typically because it once took the key of a
    # stopping job. The new job takes its place, and waits for the same predecessor.
    in_line = {holder.id for holder in live.values() if holder.state is JobState.AWAITING}
    if replaced := sorted(plan.replaced & in_line):
        positions = session.executor.fetch(SELECT_LINE_POSITIONS, {"jobs": replaced})
        ahead |= {row.unique_live: row.before for row in positions if row.unique_live}
    return {plan.winners[key].id: job for key, job in ahead.items()}


def _read_unfinished_holders(session: Session, jobs: Sequence[NewJob]) -> dict[str, Holder]:
    """Return, by unique key, the unfinished job that has it."""
    rows = session.executor.fetch(_SELECT_UNFINISHED_HOLDERS, {"keys": sorted_unique_keys(jobs)})
    return {
        row.unique_live: Holder(
            row.id,
            row.state,
            row.wire_name,
            row.owner,
            row.exemption,
            is_replaceable=row.run == 0 and not row.is_awaited,
        )
        for row in rows
    }


def _read_ended_jobs_blocking_keys(
    session: Session, jobs: Sequence[NewJob]
) -> dict[tuple[str, IfDuplicate], Holder]:
    """Find the ended jobs that block new jobs with their unique key.

    The result maps each unique key and ``if_duplicate`` to the newest such job.
    """
    blockers: dict[tuple[str, IfDuplicate], Holder] = {}
    reject_keys = sorted_unique_keys(job for job in jobs if job.if_duplicate is IfDuplicate.REJECT)
    allow_after_failure_keys = sorted_unique_keys(
        job for job in jobs if job.if_duplicate is IfDuplicate.ALLOW_AFTER_FAILURE
    )
    if reject_keys or allow_after_failure_keys:
        # MySQL gets both lists in chunks. With the strict keys first, each of them is in the same
        # chunk of both lists.
        parameters = {"keys": [*reject_keys, *allow_after_failure_keys], "strict": reject_keys}
        rows = session.executor.fetch(_SELECT_ENDED_HOLDERS, parameters)
        for key, job_id, state, wire_name, owner in rows:
            holder = Holder(job_id, state, wire_name, owner)
            policies = [IfDuplicate.REJECT]
            if state is JobState.SUCCEEDED:
                policies.append(IfDuplicate.ALLOW_AFTER_FAILURE)
            for policy in policies:
                # Holders compare by their IDs, of which the newest is the highest.
                blockers[key, policy] = max(blockers.get((key, policy), holder), holder)
    reject_after_failure_keys = sorted_unique_keys(
        job for job in jobs if job.if_duplicate is IfDuplicate.REJECT_AFTER_FAILURE
    )
    if reject_after_failure_keys:
        rows = session.executor.fetch(
            SELECT_LAST_ENDED_PER_KEY, {"keys": reject_after_failure_keys}
        )
        for key, job_id, state, wire_name, owner in rows:
            if state in FAILED_STATES:
                holder = Holder(job_id, state, wire_name, owner)
                blockers[key, IfDuplicate.REJECT_AFTER_FAILURE] = holder
    return blockers


def find_ended_holder_of_same_type(session: Session, job: NewJob) -> EnqueueResult | None:
    """Return an ended job of its own type that makes ``job`` a duplicate, if there is one.

    An enqueue meets only the newest holder of its key, which may be of another type or owner.
    """
    if job.if_duplicate not in {IfDuplicate.ALLOW_AFTER_FAILURE, IfDuplicate.REJECT}:
        return None
    keys = [job.unique_key]
    parameters = {"keys": keys, "strict": keys if job.if_duplicate is IfDuplicate.REJECT else []}
    for row in session.executor.fetch(_SELECT_ENDED_HOLDERS, parameters):
        if row.wire_name == job.wire_name and may_stand_for(job, owner=row.owner, state=row.state):
            return EnqueueResult(row.id, created=False, state=row.state, created_at=None)
    return None


def sorted_unique_keys(jobs: Iterable[NewJob]) -> list[str]:
    """Return the distinct keys of ``jobs``, in the order in which to lock them."""
    return sorted({job.unique_key for job in jobs if job.unique_key is not None})


def _find_replaceable_jobs(jobs: Sequence[NewJob], live: Mapping[str, Holder]) -> dict[str, UUID]:
    """Return, by unique key, the stored jobs that a new job asks to replace and may replace."""
    replacing = {job.unique_key for job in jobs if job.if_duplicate is IfDuplicate.REPLACE}
    return {
        key: holder.id for key, holder in live.items() if holder.is_replaceable and key in replacing
    }


def _find_holders_of_refused_jobs(
    session: Session, refused: Sequence[NewJob], *, last_try: bool
) -> dict[UUID, Holder]:
    """Return, for each job that was not inserted, the job that has just taken its key.

    Raises ``UniqueKeyHoldersChanged`` if the enqueue must try again instead.
    """
    live = _read_unfinished_holders(session, refused)
    # Try again if the new holder has already ended, or if our job should replace it.
    changed = {
        key
        for job in refused
        if (key := str(job.unique_key)) not in live
        or (job.if_duplicate is IfDuplicate.REPLACE and not last_try)
    }
    if changed:
        raise UniqueKeyHoldersChanged(changed)
    return {job.id: live[str(job.unique_key)] for job in refused}


def _delete_duplicates_of_ended_jobs(
    session: Session, jobs: Sequence[NewJob]
) -> dict[UUID, Holder]:
    """Delete the new jobs whose holders ended just before the insert. Return those holders."""
    blockers = _read_ended_jobs_blocking_keys(session, jobs)
    holders = {
        job.id: holder
        for job in jobs
        if (holder := blockers.get((str(job.unique_key), job.if_duplicate)))
    }
    if holders:
        session.executor.execute(_DELETE_JOBS, {"jobs": list(holders)})
    return holders
