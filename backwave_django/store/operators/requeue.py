"""Requeues ended jobs that did not succeed, with the dependents that their failure cancelled.

The *named* jobs are those that the operator has asked for, as opposed to their dependents. The jobs
of a sealed workflow are refused.

``requeue`` locks the jobs, and passes them to a ``Requeuer`` one by one, parents first.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Any, Final
from uuid import UUID

from msgspec import Struct, field

from backwave_django.core.actions import (
    DISMISSED,
    KEY_SUCCEEDED,
    OUTDATED,
    ActionAnswer,
    ActionResult,
    Actor,
)
from backwave_django.core.lifecycle.checkpoints import requeue_start_audit_fields
from backwave_django.core.lifecycle.dependencies import (
    due_at_after_parents_end,
    has_parent_ended,
    initial_state_from_parents,
    is_dependency_failed,
    sort_parents_first,
)
from backwave_django.core.lifecycle.job import EdgeMode, IfDuplicate
from backwave_django.core.lifecycle.states import REQUEUEABLE_STATES, JobState
from backwave_django.core.lifecycle.workflow_seals import WorkflowSeal
from backwave_django.core.lifecycle.workflows import (
    REQUEUE_REST_JOB_TYPE,
    Edge,
    failed_parents_message,
    find_requeued_parent,
)
from backwave_django.jobs.declare.registry import registry
from backwave_django.store.claim.freed_slots import free_slots_of_requeued_jobs
from backwave_django.store.dismissals import CLEAR_DISMISSAL_SQL, read_dismissals
from backwave_django.store.enqueue.dependencies import read_job_states, set_edges_settled
from backwave_django.store.enqueue.lines import move_to_end_of_line
from backwave_django.store.hints import announce_due_jobs
from backwave_django.store.item_records import revive_items
from backwave_django.store.job_locks import LockedJob, lock_jobs
from backwave_django.store.operators.audit import AuditLogBuffer, audited_transaction
from backwave_django.store.operators.descendants import (
    SELECT_CANCELLED_DESCENDANTS,
    SELECT_WAITING_DESCENDANTS,
)
from backwave_django.store.operators.jobs import (
    job_gone_result,
    order_results_by_job,
    refusal_for_state,
)
from backwave_django.store.operators.steps import (
    delete_checkpoints_from_step,
    delete_saved_progress,
    find_requeue_from_step_error,
)
from backwave_django.store.repeats import find_jobs_already_done
from backwave_django.store.sql.deadlocks import retry_after_deadlock
from backwave_django.store.sql.faults import is_unique_violation
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import IdRow, Statement
from backwave_django.store.workflow_seals import lift_seals, read_seals_by_job

_PARENT_EDGES_SQL: Final = """
SELECT parent_id AS parent, child_id AS child, mode FROM {dependency} WHERE child_id {any:jobs}
"""
_SELECT_PARENT_EDGES: Final = Statement(
    _PARENT_EDGES_SQL + "AND COALESCE(kind, '') <> 'gather' ORDER BY id", Edge
)
_SELECT_DECLARED_PARENT_EDGES: Final = Statement(
    _PARENT_EDGES_SQL + "AND COALESCE(kind, 'inherited') = 'inherited' ORDER BY id", Edge
)
_SELECT_KEY_HOLDER: Final = Statement("SELECT id FROM {job} WHERE unique_live = %(key)s", IdRow)
_REQUEUE_JOB: Final = Statement(
    f"""
UPDATE {{job}}{{index:PRIMARY}}
SET state = %(state)s, spent = 0, lost = 0, crashed = 0, interrupted = NULL, blamed = NULL,
  due_at = %(due)s, deadline = NULL, cause = NULL, terminal_at = NULL, unroutable_since = NULL,
  output = NULL, progress = NULL, pending_parents = %(pending)s, unique_live = unique_key,
  shelf = NULL, {CLEAR_DISMISSAL_SQL}
WHERE id = %(job)s
"""  # noqa: S608 - constants
)
# A requeued job gathers again by itself, and may have other waits that end first.
_SETTLE_GATHER_DEPENDENCIES: Final = Statement(
    "UPDATE {dependency}{index:backwave_dependency_child} SET settled = {true}"
    " WHERE child_id {any:jobs} AND kind = 'gather'"
    " AND settled IS NOT TRUE"
)


class Requeuer(Struct):
    """Requeues locked jobs, and keeps ``states`` up to date for them and their parents.

    The caller must call ``write`` at the end, because most changes are sent only then.
    """

    session: Session
    now: datetime
    jobs: dict[UUID, LockedJob]
    edges: dict[UUID, list[Edge]]
    states: dict[UUID, JobState]
    #: The jobs that may run although their unique key has succeeded since. ``None``: all.
    may_repeat: Collection[UUID] | None = None
    #: The jobs that must leave their key to a job with newer arguments.
    outdated: Collection[UUID] = ()
    #: The jobs that stay as they are, because an operator has dismissed them.
    dismissed: Collection[UUID] = ()
    #: The jobs whose workflows were cancelled or restarted.
    seals: Mapping[UUID, WorkflowSeal] = field(default_factory=dict)
    #: Writes that cannot conflict. They are sent in one batch.
    _pending_job_rows: list[dict[str, Any]] = field(default_factory=list)
    #: By child, the parents whose edges ``write`` stores as settled, and as still awaited.
    _ended_parents: dict[UUID, list[UUID]] = field(default_factory=dict)
    _awaited_parents: dict[UUID, list[UUID]] = field(default_factory=dict)
    _requeued: list[UUID] = field(default_factory=list)
    _locked_keys: set[str] = field(default_factory=set)

    def requeue(self, job_id: UUID, *, is_named: bool) -> tuple[ActionResult, str]:
        """Requeue one job if that is allowed. Return the result, and a message for the operator."""
        state = self.states[job_id]
        if state not in REQUEUEABLE_STATES:
            return refusal_for_state(state, "requeued")
        if job_id in self.dismissed:
            return ActionResult.REFUSED, DISMISSED
        if seal := self.seals.get(job_id):
            return ActionResult.REFUSED, seal.requeue_refusal
        failed = {
            edge.parent: self.states.get(edge.parent)
            for edge in self.edges.get(job_id, [])
            if is_dependency_failed(edge.mode, self.states.get(edge.parent))
        }
        if failed:
            return ActionResult.REFUSED, failed_parents_message(failed)
        job = self.jobs[job_id]
        # A dependent keeps a due time in the future, and so does a job that was cancelled before it
        # ever ran. Any other job becomes due now.
        has_never_run = state is JobState.CANCELLED and job.run == 0
        return self._requeue_if_key_allows(job, keeps_due=has_never_run or not is_named)

    def _requeue_if_key_allows(
        self, job: LockedJob, *, keeps_due: bool
    ) -> tuple[ActionResult, str]:
        """Requeue ``job`` unless its unique key forbids that.

        It becomes due now, unless it ``keeps_due``, in which case a later due time stays. The first
        of these cases decides:

        1. The job belongs to a line, and the key has a holder: it goes to the end of the line.
        2. The key is free but has succeeded since, and ``may_repeat`` lacks the job: a conflict.
        3. The job is ``outdated``, or the key has a holder: a conflict.
        4. Otherwise it is requeued, with a warning if it was found to repeat a success.
        """
        # Look for a holder before looking for a success, or a holder that succeeds in between would
        # be missed by both reads.
        holder: UUID | str | None = self.find_unique_key_holder(job)
        # A job from a line goes to the end of that line. The holder may change while we wait for
        # its lock, so repeat until the job that we have locked is still the holder.
        while isinstance(holder, UUID) and job.if_duplicate == IfDuplicate.WAIT:
            last = lock_jobs(self.session, [holder]).get(holder)
            holder = self.find_unique_key_holder(job)
            if last is not None and holder == last.id:
                return self._requeue_behind(job, last, keeps_due=keeps_due)
        # A job *repeats* finished work if another job has since succeeded with its unique key.
        should_check_repeats = job.unique_key and not holder and self.may_repeat is not None
        repeats = should_check_repeats and find_jobs_already_done(self.session, [job.id])
        if repeats and job.id not in (self.may_repeat or ()):
            return ActionResult.CONFLICT, KEY_SUCCEEDED
        if job.id in self.outdated:
            return ActionResult.CONFLICT, OUTDATED
        if holder is None:
            # This requeues the job, unless another job has taken the key in the meantime.
            holder = self.reschedule(job, keeps_due=keeps_due)
        if holder is not None:
            return ActionResult.CONFLICT, f"job {holder} holds its unique key"
        return ActionResult.DONE, KEY_SUCCEEDED if repeats else ""

    def _requeue_behind(
        self, job: LockedJob, last: LockedJob, *, keeps_due: bool
    ) -> tuple[ActionResult, str]:
        """Requeue ``job`` at the end of the line whose last job is ``last``."""
        is_line = last.if_duplicate == IfDuplicate.WAIT
        if not (is_line and move_to_end_of_line(self.session, job.id, last=last.id)):
            return ActionResult.CONFLICT, f"job {last.id} holds its unique key"
        due = due_at_after_parents_end(job.due_at, now=self.now) if keeps_due else self.now
        row = {"job": job.id, "state": JobState.AWAITING.value, "pending": 1, "due": due}
        self.session.executor.execute(_REQUEUE_JOB, row)
        self.states[job.id] = JobState.AWAITING
        self._requeued.append(job.id)
        return ActionResult.DONE, ""

    def find_unique_key_holder(self, job: LockedJob) -> UUID | None:
        """Lock the job's unique key, and return the unfinished job that holds it, if any."""
        if job.unique_key is None:
            return None
        self.session.database.lock_unique_keys(
            self.session.executor, {job.unique_key} - self._locked_keys
        )
        self._locked_keys.add(job.unique_key)
        rows = self.session.executor.fetch(_SELECT_KEY_HOLDER, {"key": job.unique_key})
        return rows[0].id if rows else None

    def reschedule(self, job: LockedJob, *, keeps_due: bool) -> UUID | str | None:
        """Requeue a job in any state, and return ``None``.

        If another job holds its unique key, change nothing, and return that job's ID. If that ID
        can't be read any more, return words that take its place in a message.
        """
        if holder := self.find_unique_key_holder(job):
            return holder
        edges = self.edges.get(job.id, [])
        initial = initial_state_from_parents(
            (edge.mode, self.states.get(edge.parent)) for edge in edges
        )
        executor = self.session.executor
        due = due_at_after_parents_end(job.due_at, now=self.now) if keeps_due else self.now
        row = {"job": job.id, "state": initial.state.value, "pending": initial.pending, "due": due}
        if job.unique_key is None:
            self._pending_job_rows.append(row)
        else:
            # Taking the key may violate its unique index, so write now, and in a savepoint.
            try:
                with executor.transaction():
                    executor.execute(_REQUEUE_JOB, row)
            except Exception as error:
                if not is_unique_violation(error):
                    raise
                # If the holder is gone again, these words replace its ID in "job ... holds".
                return self.find_unique_key_holder(job) or "that has just ended"
        for edge in edges:
            has_ended = has_parent_ended(self.states.get(edge.parent))
            parents_by_child = self._ended_parents if has_ended else self._awaited_parents
            parents_by_child.setdefault(job.id, []).append(edge.parent)
        self.states[job.id] = initial.state
        self._requeued.append(job.id)
        return None

    def write(self) -> None:
        """Write the requeued jobs and their dependencies that were collected for one batch."""
        self.session.executor.execute_many(_REQUEUE_JOB, self._pending_job_rows)
        set_edges_settled(self.session, self._ended_parents, is_settled=True)
        set_edges_settled(self.session, self._awaited_parents, is_settled=False)
        if self._requeued:
            self.session.executor.execute(_SETTLE_GATHER_DEPENDENCIES, {"jobs": self._requeued})
            free_slots_of_requeued_jobs(self.session, self._requeued)
            revive_items(self.session, self._requeued)
            if registry.source is not None:  # Celery's tasks lose their stored failures.
                registry.source.forget_failures(self._requeued)
        self._pending_job_rows = []
        self._ended_parents = {}
        self._awaited_parents = {}
        self._requeued = []


@retry_after_deadlock
def requeue(
    session: Session,
    job_ids: Sequence[UUID],
    *,
    from_beginning: bool = False,
    from_step: str | None = None,
    may_repeat: Collection[UUID] | None = None,
    outdated: Collection[UUID] = (),
    include_dismissed: bool = False,
    lifts_seals: bool = False,
    actor: Actor,
    now: datetime,
) -> tuple[ActionAnswer, ...]:
    """Requeue ended jobs that did not succeed; see ``Store.requeue``."""
    with audited_transaction(session, actor, now) as audit:
        ids, edges, jobs = _lock_with_dependents(session, job_ids)
        requeuer = Requeuer(session, now, jobs, edges, {job.id: job.state for job in jobs.values()})
        requeuer.may_repeat = may_repeat
        requeuer.outdated = outdated
        if not include_dismissed:
            requeuer.dismissed = read_dismissals(session, jobs.keys() & job_ids)
        if lifts_seals:
            seals = read_seals_by_job(session, job_ids).values()
            lift_seals(session, {seal.workflow_id for seal in seals})
        requeuer.seals = read_seals_by_job(session, ids)
        audit_fields = requeue_start_audit_fields(
            from_beginning=from_beginning, from_step=from_step
        )
        order = _order_parents_first(sort_by_unique_key(ids, jobs), edges)
        results = _requeue_in_order(
            requeuer, order, named=set(job_ids), audit=audit, audit_fields=audit_fields
        )
        requeuer.write()
        requeued = [
            job_id for job_id, result in results.items() if result.result is ActionResult.DONE
        ]
        if from_beginning:
            delete_saved_progress(session, requeued)
        elif from_step is not None:
            for job_id in requeued:
                delete_checkpoints_from_step(session, job_id, from_step)
        due = (
            jobs[job_id] for job_id, result in results.items() if result.state is JobState.SCHEDULED
        )
        announce_due_jobs(session, [(job.queue, -job.priority) for job in due])
    return order_results_by_job(job_ids, results)


def count_dependents(session: Session, job_ids: Sequence[UUID]) -> int:
    """Count the cancelled dependents that a requeue of ``job_ids`` would include.

    This plays the requeue through in memory, parents first. It takes no locks and ignores unique
    keys, so the real number may differ.
    """
    requested = set(job_ids)
    ids = _add_cancelled_descendants(session, job_ids)
    if len(ids) == len(requested):
        return 0
    edges = read_parent_edges(session, ids)
    states = read_job_states(session, _add_parent_ids(ids, edges))
    seals = read_seals_by_job(session, ids)
    requeued: set[UUID] = set()
    for job_id in _order_parents_first(ids, edges):
        parent_edges = edges.get(job_id, [])
        if job_id in requested:
            has_failed_parent = any(
                is_dependency_failed(edge.mode, states.get(edge.parent)) for edge in parent_edges
            )
            is_requeued = states.get(job_id) in REQUEUEABLE_STATES and not has_failed_parent
        else:
            is_requeued = find_requeued_parent(parent_edges, states, requeued=requeued) is not None
        if is_requeued and job_id not in seals:
            requeued.add(job_id)
            states[job_id] = JobState.AWAITING
    return len(requeued - requested)


def find_waiting_dependents(session: Session, job_ids: Sequence[UUID]) -> dict[UUID, list[UUID]]:
    """Return the other jobs that cancelling ``job_ids`` would cancel, at any depth. No locks.

    Each is listed under one of the ``job_ids`` whose success it waits for.
    """
    rows = session.executor.fetch(SELECT_WAITING_DESCENDANTS, {"jobs": list(job_ids)})
    # Maps each job that would be cancelled to the one of ``job_ids`` that causes it.
    roots = {job_id: job_id for job_id in job_ids}
    ids = [row.id for row in rows if row.id not in roots]
    edges = read_parent_edges(session, ids) if ids else {}
    dependents: dict[UUID, list[UUID]] = {}
    for job_id in _order_parents_first(ids, edges):
        needed = (edge.parent for edge in edges.get(job_id, ()) if edge.mode is EdgeMode.ON_SUCCESS)
        if root := next((roots[parent] for parent in needed if parent in roots), None):
            roots[job_id] = root
            dependents.setdefault(root, []).append(job_id)
    return dependents


def _add_cancelled_descendants(session: Session, job_ids: Sequence[UUID]) -> list[UUID]:
    """Return the jobs, then all their descendants that were cancelled because of a parent."""
    rows = session.executor.fetch(
        SELECT_CANCELLED_DESCENDANTS, {"jobs": list(job_ids), "trial": REQUEUE_REST_JOB_TYPE}
    )
    return list(dict.fromkeys([*job_ids, *(row.id for row in rows)]))


def _add_parent_ids(ids: Iterable[UUID], edges: Mapping[UUID, list[Edge]]) -> set[UUID]:
    return {*ids, *(edge.parent for parent_edges in edges.values() for edge in parent_edges)}


def _order_parents_first(ids: Sequence[UUID], edges: Mapping[UUID, list[Edge]]) -> tuple[UUID, ...]:
    parents = {
        child: [edge.parent for edge in parent_edges] for child, parent_edges in edges.items()
    }
    return sort_parents_first(ids, parents=parents)


def _lock_with_dependents(
    session: Session, job_ids: Sequence[UUID]
) -> tuple[list[UUID], dict[UUID, list[Edge]], dict[UUID, LockedJob]]:
    """Lock jobs and their cancelled dependents.

    Return their IDs, dependencies and rows.
    """
    ids = _add_cancelled_descendants(session, job_ids)
    while True:
        edges = read_parent_edges(session, ids)
        # Parents too: one that ends during this read would leave the job waiting forever.
        jobs = lock_jobs(session, _add_parent_ids(ids, edges))
        # A job that failed while we waited for its lock has cancelled more dependents.
        before, ids = ids, _add_cancelled_descendants(session, job_ids)
        if set(ids) <= set(before):
            return ids, edges, jobs


def _requeue_in_order(
    requeuer: Requeuer,
    order: Sequence[UUID],
    *,
    named: set[UUID],
    audit: AuditLogBuffer,
    audit_fields: Mapping[str, object],
) -> dict[UUID, ActionAnswer]:
    """Requeue jobs in ``order``.

    Return each ``named`` job's result, which lists its dependents.
    """
    results: dict[UUID, ActionAnswer] = {}
    dependents: dict[UUID, list[ActionAnswer]] = {job_id: [] for job_id in named}
    # Maps each requeued job to the named job that caused its requeue.
    roots: dict[UUID, UUID] = {}
    for job_id in order:
        edges = requeuer.edges.get(job_id, [])
        if job_id in named:
            root = job_id
            result = results[job_id] = _requeue_and_audit(requeuer, job_id, audit, audit_fields)
        elif parent := find_requeued_parent(edges, requeuer.states, requeued=roots):
            root = roots[parent]
            result = _requeue_and_audit(requeuer, job_id, audit, {}, root=root)
            dependents[root].append(result)
        else:
            continue
        if result.result is ActionResult.DONE:
            roots[job_id] = root
    return {
        named_id: replace(results[named_id], dependents=tuple(dependents[named_id]))
        for named_id in results
    }


def sort_by_unique_key(job_ids: Sequence[UUID], jobs: Mapping[UUID, LockedJob]) -> list[UUID]:
    """Sort jobs by unique key, because taking keys in any other order could deadlock.

    The jobs of a line are sorted oldest first.
    """

    def position(job_id: UUID) -> tuple[str, int]:
        if (job := jobs.get(job_id)) is None:
            return "", 0
        return job.unique_key or "", job_id.int if job.if_duplicate == IfDuplicate.WAIT else 0

    return sorted(job_ids, key=position)


def read_parent_edges(
    session: Session, job_ids: Sequence[UUID], *, declared: bool = False
) -> dict[UUID, list[Edge]]:
    """Return each job's dependencies on its parents, oldest first. Omit jobs without parents.

    Those from ``ctx.gather()`` are left out. With ``declared``, so are those from waiting in line.
    """
    by_child: dict[UUID, list[Edge]] = {}
    statement = _SELECT_DECLARED_PARENT_EDGES if declared else _SELECT_PARENT_EDGES
    for edge in session.executor.fetch(statement, {"jobs": list(job_ids)}):
        by_child.setdefault(edge.child, []).append(edge)
    return by_child


def _requeue_and_audit(
    requeuer: Requeuer,
    job_id: UUID,
    audit: AuditLogBuffer,
    audit_fields: Mapping[str, object],
    *,
    root: UUID | None = None,
) -> ActionAnswer:
    """Requeue one job, and add its entry to the audit log.

    For a dependent, ``root`` is the named job that brings it back. ``audit_fields`` says where a
    named job restarts. A job that cannot start from its ``from_step`` is refused.
    """
    target = ("job", str(job_id))
    if job_id not in requeuer.jobs:
        audit.add_entry("requeue", target, {}, {}, ActionResult.GONE)
        return job_gone_result(job_id)
    before = {"state": str(requeuer.states[job_id])}
    step = audit_fields.get("from_step")
    if isinstance(step, str) and (
        refusal := find_requeue_from_step_error(requeuer.session, job_id, step)
    ):
        result = ActionResult.REFUSED
        detail = refusal
    else:
        result, detail = requeuer.requeue(job_id, is_named=root is None)
    state = requeuer.states[job_id]
    after = {"state": str(state), **(audit_fields if result is ActionResult.DONE else {})}
    if root is not None:
        after["with"] = str(root)
    audit.add_entry("requeue", target, before, after, result)
    return ActionAnswer(job_id=job_id, result=result, state=state, detail=detail)
