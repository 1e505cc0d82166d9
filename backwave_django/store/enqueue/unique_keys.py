"""Unique keys at enqueue: which job holds a key, which gets it, and which is replaced.

An enqueue first reads the holders of its keys. It then takes a key by inserting a job with that key
in ``unique_live``, a unique column. If an unfinished job has the key, the insert does nothing. If
an uncommitted job has it, the insert waits. When the holders turn out to have changed, the enqueue
uses the new holder, or rolls back and reads again.

To avoid deadlocks, all code first locks the rows of holders by ID, and then takes keys in sorted
order. A second try must therefore release all locks of the first. Two deadlocks remain:

- Replaced holders give up all their keys before the new jobs are inserted. A transaction that read
  before those holders existed may wait for one key while it holds another. The server ends one
  transaction, and its enqueue tries again.
- On MySQL, keys under ``replace`` are locked before the others. So batches that mix policies can
  deadlock.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import datetime
from functools import lru_cache
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct, field

from backwave_django.core.lifecycle.job import IfDuplicate, NewJob
from backwave_django.core.lifecycle.states import Cause, JobState
from backwave_django.core.lifecycle.workflows import FAILURES
from backwave_django.logs import SafeLogger
from backwave_django.store.insert import insert_related
from backwave_django.store.report.dependents import append_cancelled, cancel_rows
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Id
from backwave_django.store.sql.steps import in_parts

logger = SafeLogger("backwave.store")


class _Live(NamedTuple):
    """An unfinished job with a unique key. ``is_awaited`` means it has children or is in a line."""

    unique_live: str
    id: UUID
    run: int
    is_awaited: bool
    state: JobState
    wire_name: str


class _Terminal(NamedTuple):
    unique_key: str
    id: UUID
    state: JobState
    wire_name: str


_LIVE: Final = in_parts(
    """
SELECT j.unique_live, j.id, j.run,
  EXISTS (SELECT 1 FROM {dependency} d WHERE d.parent_id = j.id)
  OR EXISTS (SELECT 1 FROM {dependency} d WHERE d.child_id = j.id AND d.kind = 'line')
  AS is_awaited, j.state, j.wire_name
FROM {job} j WHERE j.unique_live {any:keys}
""",
    _Live,
)
_TERMINAL: Final = in_parts(
    """
SELECT j.unique_key, j.id, j.state, j.wire_name FROM {job} j{index:backwave_job_unique_last}
WHERE j.unique_key {any:keys} AND j.state IN {terminal}
  AND (j.state = 'succeeded' OR j.unique_key {any:strict})
""",
    _Terminal,
)
_LAST: Final = """
SELECT j.unique_key, j.id, j.state, j.wire_name FROM {texts:keys} JOIN {job} j ON j.id = (
  SELECT n.id FROM {job} n{index:backwave_job_unique_last}
  WHERE n.unique_key = s.value AND n.state IN {terminal}
  ORDER BY n.unique_key DESC, n.id DESC LIMIT 1)
"""
#: The last job of each key that has ended. On PostgreSQL, two comparisons stand for the "=": with
#: that, walking back through all jobs looks as good where many have a key.
LAST: Final = in_parts(
    _LAST.replace("= s.value", ">= s.value AND n.unique_key <= s.value"),
    _Terminal,
    without_lateral=_LAST,
)
_MAKE_ROOM: Final = in_parts(
    """
SELECT j.id FROM {job} j{index:PRIMARY} WHERE j.id {any:jobs} AND j.run = 0
  AND j.state IN ('scheduled', 'awaiting')
  AND NOT EXISTS (SELECT 1 FROM {dependency} d WHERE d.parent_id = j.id)
ORDER BY j.id {lock:j}
""",
    Id,
)
_REMOVE: Final = in_parts("{delete:job jobs}")


class HoldersChanged(Exception):
    """Another transaction changed the holders of these keys: roll back, and try again."""

    def __init__(self, keys: Iterable[str]) -> None:
        super().__init__(", ".join(sorted(keys)))


class Keys(Struct):
    """The result of checking a batch's unique keys: which jobs are duplicates or replaced.

    ``holders`` maps each duplicate to the job that has its key. ``superseded`` are new jobs that a
    later one of the same batch replaced. ``states`` are the holders' states when they were read,
    because an ended holder may be purged at any moment.
    """

    holders: dict[UUID, UUID] = field(default_factory=dict)
    superseded: set[UUID] = field(default_factory=set)
    states: dict[UUID, JobState] = field(default_factory=dict)
    #: The wire names of the holders.
    types: dict[UUID, str] = field(default_factory=dict)


class _Plan(Struct):
    """Decides which jobs of a batch are inserted, and which are duplicates or replace a job."""

    live: dict[str, tuple[UUID, bool]]
    terminal: dict[tuple[str, IfDuplicate], UUID]
    #: The jobs that a job of the batch waits for. None of them is replaced.
    awaited: set[UUID]
    holders: dict[UUID, UUID] = field(default_factory=dict)
    winners: dict[str, UUID] = field(default_factory=dict)
    superseded: set[UUID] = field(default_factory=set)
    inserted: list[NewJob] = field(default_factory=list)

    def decide(self, job: NewJob) -> None:
        """Record ``job`` as a duplicate of its key's holder, or plan to insert it."""
        key = job.unique_key
        assert key is not None
        holder = self._holder(job, key)
        if holder is not None:
            self.holders[job.id] = holder
            if job.id in self.awaited:
                self.awaited.add(holder)
        else:
            self.winners[key] = job.id
            self.inserted.append(job)

    def answer_with(self, holder: UUID, *, instead_of: UUID) -> None:
        """Make a new job, and the jobs that duplicate it, duplicates of ``holder``."""
        self.holders[instead_of] = holder
        for other, answer in self.holders.items():
            if answer == instead_of:
                self.holders[other] = holder

    def _holder(self, job: NewJob, key: str) -> UUID | None:
        replaces = job.if_duplicate is IfDuplicate.REPLACE
        mine = self.winners.get(key)
        live, may_go = (mine, True) if mine else self.live.get(key, (None, False))
        if live is None:
            return self.terminal.get((key, job.if_duplicate))
        if replaces and may_go and live not in self.awaited:
            self.superseded.add(live)
            return None
        return live


def resolve_keys(
    session: Session, jobs: Sequence[NewJob], *, clock: datetime, last_try: bool
) -> Keys:
    """Insert the jobs that are not duplicates. Return the holder of each duplicate's key.

    Raises ``HoldersChanged``. On the last try, the enqueue returns a holder that has only just
    appeared, even under ``replace``. The result is as if our job had come first, and that holder
    had replaced it.
    """
    keys = Keys()
    plain = [job for job in jobs if job.unique_key is None]
    if plain:
        insert_related(session, plain, superseded=(), clock=clock)
    keyed = [job for job in jobs if job.unique_key is not None]
    if keyed:
        awaited = {parent for job in jobs for parent, _mode in job.parents}
        _resolve(session, keyed, keys, awaited, clock=clock, last_try=last_try)
        _warn_of_other_types(keyed, keys)
    return keys


def _warn_of_other_types(jobs: Sequence[NewJob], keys: Keys) -> None:
    types = keys.types | {job.id: job.wire_name for job in jobs}
    for duplicate, holder in keys.holders.items():
        if types[duplicate] != types[holder]:
            _warn_of_pair(types[duplicate], types[holder])


@lru_cache(maxsize=1_000)  # so that each is logged once
def _warn_of_pair(dropped: str, holder: str) -> None:
    logger.warning(
        "%s was not enqueued, because a job of %s has its unique key; all job types share their "
        "keys, so begin each key with the name of its job type unless you want this",
        dropped,
        holder,
    )


def _resolve(
    session: Session,
    jobs: Sequence[NewJob],
    keys: Keys,
    awaited: set[UUID],
    *,
    clock: datetime,
    last_try: bool,
) -> None:
    replacing = _names(job for job in jobs if job.if_duplicate is IfDuplicate.REPLACE)
    held = session.database.hold_keys(session.executor, replacing, started=False)
    live = _live(session, jobs, keys)
    locked: set[UUID] = set()
    replaceable = _replaceable(jobs, live)
    if replaceable:
        # A holder cannot start under our lock. One that started just before is no longer replaced.
        rows = session.executor.fetch(_MAKE_ROOM, {"jobs": sorted(replaceable.values())})
        locked = {row.id for row in rows}
        live = _live(session, jobs, keys)
        _check_came_later(jobs, live, locked, last_try=last_try)
    plan = _Plan(live, _terminal(session, jobs, keys), awaited)
    for job in jobs:
        plan.decide(job)
    cancel_rows(session, sorted(locked & plan.superseded), cause=Cause.SUPERSEDED, now=clock)
    keys.superseded = plan.superseded - locked
    if plan.inserted:
        session.database.lock_keys(session.executor, plan.winners.keys() - live.keys() - held)
        won = insert_related(session, plan.inserted, superseded=keys.superseded, clock=clock)
        if lost := [job for job in plan.inserted if job.id not in won]:
            _yield_to_live(session, plan, lost, keys, last_try=last_try)
        _yield_to_terminal(session, plan, won, keys)
    keys.holders = plan.holders
    append_cancelled(session, sorted(keys.superseded), cause=Cause.SUPERSEDED, now=clock)


def _live(session: Session, jobs: Sequence[NewJob], keys: Keys) -> dict[str, tuple[UUID, bool]]:
    """Return, by unique key, the unfinished job that has it, and whether it may be replaced."""
    found: dict[str, tuple[UUID, bool]] = {}
    for holder in session.executor.fetch(_LIVE, {"keys": _names(jobs)}):
        keys.states[holder.id], keys.types[holder.id] = holder.state, holder.wire_name
        found[holder.unique_live] = holder.id, holder.run == 0 and not holder.is_awaited
    return found


def _terminal(
    session: Session, jobs: Sequence[NewJob], keys: Keys
) -> dict[tuple[str, IfDuplicate], UUID]:
    """Map each unique key and ``if_duplicate`` to the ID of the newest ended job that blocks it."""
    found: dict[tuple[str, IfDuplicate], UUID] = {}
    strict = _names(job for job in jobs if job.if_duplicate is IfDuplicate.REJECT)
    mild = _names(job for job in jobs if job.if_duplicate is IfDuplicate.ALLOW_AFTER_FAILURE)
    if strict or mild:
        # The strict keys come first, so that each part of the two lists has the same ones.
        parameters = {"keys": [*strict, *mild], "strict": strict}
        for key, job_id, state, wire_name in session.executor.fetch(_TERMINAL, parameters):
            keys.states[job_id], keys.types[job_id] = state, wire_name
            policies = [IfDuplicate.REJECT]
            if state is JobState.SUCCEEDED:
                policies.append(IfDuplicate.ALLOW_AFTER_FAILURE)
            for policy in policies:
                found[key, policy] = max(found.get((key, policy), job_id), job_id)
    last = _names(job for job in jobs if job.if_duplicate is IfDuplicate.REJECT_AFTER_FAILURE)
    for key, job_id, state, wire_name in (
        session.executor.fetch(LAST, {"keys": last}) if last else ()
    ):
        keys.states[job_id], keys.types[job_id] = state, wire_name
        if state in FAILURES:
            found[key, IfDuplicate.REJECT_AFTER_FAILURE] = job_id
    return found


def _names(jobs: Iterable[NewJob]) -> list[str]:
    return sorted({job.unique_key for job in jobs if job.unique_key is not None})


def _replaceable(jobs: Sequence[NewJob], live: Mapping[str, tuple[UUID, bool]]) -> dict[str, UUID]:
    """Return, by unique key, the stored jobs that a new job asks to replace and may replace."""
    replacing = {job.unique_key for job in jobs if job.if_duplicate is IfDuplicate.REPLACE}
    return {key: job_id for key, (job_id, may_go) in live.items() if may_go and key in replacing}


def _check_came_later(
    jobs: Sequence[NewJob],
    live: dict[str, tuple[UUID, bool]],
    locked: Collection[UUID],
    *,
    last_try: bool,
) -> None:
    """Raise if a job to replace appeared after the locking. On the last try, leave it alone."""
    late = {k: job_id for k, job_id in _replaceable(jobs, live).items() if job_id not in locked}
    if late and not last_try:
        raise HoldersChanged(late)
    live.update({key: (job_id, False) for key, job_id in late.items()})


def _yield_to_live(
    session: Session, plan: _Plan, lost: Sequence[NewJob], keys: Keys, *, last_try: bool
) -> None:
    """Make ``lost`` jobs duplicates of the jobs that just took their keys, or raise to retry."""
    live = _live(session, lost, keys)
    changed = {
        key
        for job in lost
        if (key := str(job.unique_key)) not in live
        or (job.if_duplicate is IfDuplicate.REPLACE and not last_try)
    }
    if changed:
        raise HoldersChanged(changed)
    for job in lost:
        plan.answer_with(live[str(job.unique_key)][0], instead_of=job.id)


def _yield_to_terminal(session: Session, plan: _Plan, won: set[UUID], keys: Keys) -> None:
    """Delete new jobs that duplicate a holder which ended between our read and our insert."""
    mine = [
        job
        for job in plan.inserted
        if job.id in won and plan.winners[str(job.unique_key)] == job.id
    ]
    found = _terminal(session, mine, keys)
    late = []
    for job in mine:
        holder = found.get((str(job.unique_key), job.if_duplicate))
        if holder is not None:
            plan.answer_with(holder, instead_of=job.id)
            late.append(job.id)
    if late:
        session.executor.execute(_REMOVE, {"jobs": late})
