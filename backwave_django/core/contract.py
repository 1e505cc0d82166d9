"""The storage contract: what every store does, clause by clause.

The conformance suite holds each store to these docstrings, and the memory store is the
reference. Common to all clauses:

- Every method is atomic: it applies whole, or raises and leaves no trace. A raised
  ``StoreUnavailable`` may also mean that only the answer was lost.
- ``now`` decides; a store never reads a clock to decide anything. The one exception is a job
  enqueued without a due time, which takes the database's clock, because nodes' clocks differ.
- Answers to a pump carry the database's clock as ``clock``.
- Everything is keyed by lease id, never by job id: a lease row is the fence.
- No method waits for a row that another transaction holds, operator actions excepted.
- Comparisons of instants are inclusive: due, expired, passed and over all mean "at or before
  ``now``".
- The end of a job, by whatever method, inserts in the same transaction the jobs that
  ``StoreSettings.observers`` gives for it.
- A pump is live while it was seen within its lease duration and has not retired.
- A job's ``pending_parents`` is the number of its unsettled incoming edges, in every state.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Protocol, Unpack
from uuid import UUID

from msgspec import Struct, field

from backwave_django.core.actions import (
    ActionAnswer,
    Actor,
    ScheduleAnswer,
    WorkflowAnswer,
)
from backwave_django.core.bounds import MAX_BATCH
from backwave_django.core.errors import StoreError
from backwave_django.core.lifecycle.checkpoints import Checkpoint, SavedValue, Setbacks
from backwave_django.core.lifecycle.job import Enqueued, LeasedJob, NewJob
from backwave_django.core.lifecycle.leases import Beat, BeatAnswer, PumpInfo
from backwave_django.core.lifecycle.outcomes import Outcome, Reported
from backwave_django.core.lifecycle.retries import RetryTable
from backwave_django.core.lifecycle.workflows import NewWorkflow, RetryScope
from backwave_django.core.limits.keys import CapChange, Declared
from backwave_django.core.schedules.schedule import (
    Decision,
    DeclareRow,
    RunsAnswer,
    SchedulesAnswer,
    ScheduleSpec,
)


class Store(Protocol):
    """The guarantees that every store must give."""

    def enqueue(self, jobs: Sequence[NewJob]) -> tuple[Enqueued, ...]:
        """Insert ``jobs`` in the caller's transaction, in a constant number of round trips.

        Parents must exist, in the store or anywhere in the batch, otherwise ``UnknownParent``; jobs
        that wait for each other are an ``InvalidOption``. Then nothing is inserted. A job with a
        live parent is ``awaiting``; with an ``on_success`` parent that already failed,
        ``cancelled`` (cause ``parent``, with an outcome row); otherwise ``scheduled``. Of a parent
        that is named twice the first mention counts.

        A unique key with a holder answers that job with ``created`` false: never an integrity
        error, never a poisoned transaction. A live holder answers, an earlier job of the batch
        included; ``replace`` cancels it (cause ``superseded``) if it never ran and no edge leads
        from it, in the store or in the batch. Of terminal holders the newest by id answers that the
        policy honours: a success under ``allow_after_failure``, any under ``reject``. If B depends
        on A, and A was skipped as a duplicate, B waits for the holder of A's key and for the
        parents of A.

        Under ``wait``, a job takes the key from its live holder, and awaits that job's end by an
        edge of the kind ``line``. So a line has the order of the commits, and ``replace`` cancels
        no job of it. A debounced job instead overwrites a holder of its type that never ran, which
        then answers. ``Debounce.due_at`` gives the due time of both. A holder past its ``max_wait``
        that another transaction holds is not overwritten. In a batch with ``wait``, all keys have
        that policy and no job has parents.
        """

    def start_workflow(self, workflow: NewWorkflow, jobs: Sequence[NewJob]) -> tuple[Enqueued, ...]:
        """Enqueue ``jobs`` and, if any of them was created, the workflow that they belong to.

        All or nothing, in the caller's transaction. A step whose unique key has a holder stands
        for that job, which does not become a member.
        """

    def claim(self, request: ClaimRequest, *, now: datetime) -> ClaimAnswer:
        """Lease due jobs, each to one caller ever: ``run`` grows by one, a lease row appears.

        Order: queues as listed, priority (high first), jobs without a limit key, then key by key
        (those after ``key_cursor`` by code points, then the rest), due time, id. Where due jobs of
        one queue and priority have shares, each share starts one job in turn, from the one after
        ``share_cursor`` on; jobs without a share are one more. In a share, the limit key whose
        first job is due longest goes first. Paused queues yield nothing until their
        ``paused_until``, closed ones until they open. A limited queue or key has at most as many
        leases as its limit says, expired ones included, and hides nothing else. Under a rate each
        lease takes a token of the key's bucket; ``now`` decides how full it is, and a ``now`` that
        goes back adds nothing. ``core.limits.keys`` resolves the limit of a key: operators' limits
        go before those that ``request.declared`` has, and so do their windows. A limit that cannot
        be read stops its own queue or key. Rows past their deadline are passed over. Rows that
        another transaction holds are passed over and count as withheld, as do a key that another
        claim works with, and job types that a pump leaves to others.
        """

    def report(self, outcomes: Sequence[Outcome], *, now: datetime) -> ReportAnswer:
        """Apply each outcome whose lease still exists; one transaction, constant round trips.

        ``applied``: the job takes the outcome's state (``cancelled`` with cause ``operator``
        instead of anything but success when cancellation was requested; ``quarantined`` instead of
        ``scheduled`` when the grace of an unroutable job is over: for ``arguments`` at once,
        otherwise when no live pump that serves the queue lists the wire name and version), one
        outcome row is appended, the lease is deleted and dependents are settled. The grace begins
        with the first unroutable outcome, and starts again once a job function ran. Unless it is
        for ``arguments``, an unroutable job keeps its due time if another live pump lists the type
        and its own pump does not; that one leaves the type to others for ``MAX_UNROUTABLE_DELAY``.
        ``stale``: the lease or its job is gone, or the lease was named before in this batch, and
        nothing of the row is applied. ``busy``: another transaction holds the lease or the job;
        nothing is applied and the outcome may be offered again.

        A job that is snoozed by a run that saved ``WAITING`` is due now if one of its events has
        come. If its only wait is a gather, it is due now too, and ``awaiting`` while it has pending
        parents. Beside other waits, a gather makes it due when the edge of its ``part`` settles.

        The output of an outcome becomes the job's, however the attempt ended; a success without
        one removes an earlier one. Its progress always replaces the job's.

        A row that the database refuses as data is isolated: a success becomes ``dead_lettered``
        (cause ``output_refused``), anything else keeps its kind with cleaned detail.
        """

    def report_inside(
        self, outcome: Outcome, *, max_wait: timedelta | None, now: datetime
    ) -> Reported:
        """Apply an atomic job's success in the open transaction that holds its writes.

        This works like a report of one outcome, except that rows that another transaction holds are
        waited for, no longer than ``max_wait``: ``StoreUnavailable`` then. Unless the answer is
        ``applied``, and whenever this raises, the caller has to roll that transaction back.
        """

    def is_recorded(self, *, job_id: UUID, run: int) -> bool:
        """Return whether a run succeeded, for a caller that lost the answer to its commit."""

    def read_checkpoints(
        self, *, job_id: UUID, names: Sequence[str] | None = None
    ) -> list[SavedValue]:
        """Return the values that a job has saved under ``names``, in the order of their first save.

        Without ``names``, this returns all of them with empty values.
        """

    def save_checkpoint(
        self,
        checkpoint: Checkpoint,
        *,
        lease_id: UUID,
        setbacks: Setbacks | None,
        max_wait: timedelta | None,
        now: datetime,
    ) -> bool:
        """Save a value in the open transaction that holds the writes it describes.

        False when the lease is gone, or the value was written since ``checkpoint.saves``, which is
        how often the caller knows it to be written: the caller has to roll that transaction back
        then. Unless they are ``None``, ``setbacks`` replace the job's used attempts, losses and
        crashes, and its deadline is removed. A lease that another transaction holds is waited for,
        no longer than ``max_wait``: ``StoreUnavailable`` then.
        """

    def await_jobs(self, job_id: UUID, gathered: Sequence[UUID]) -> None:
        """Make ``gathered`` jobs the parents of a running job, in the transaction that is open.

        Each gets an ``on_any`` edge of the kind ``gather``, unless it has one. The edges of those
        that have not ended are unsettled, and its other edges of that kind are settled. Raises
        ``InvalidOption`` if one of them is that job, or waits for it. Of two calls that would close
        a circle together, the second one raises.
        """

    def send_event(
        self, job_id: UUID, name: str, value: str, *, actor: Actor | None, now: datetime
    ) -> ActionAnswer:
        """Save the value of an event for a job, in the caller's transaction. Waits for row locks.

        A scheduled job whose last run waits for this event is due now. ``conflict`` if the event
        or its timeout is saved already, or if the wait has ended by ``now``. ``refused`` after a
        success. Audited if it has an actor.
        """

    def end_wait(
        self, job_id: UUID, name: str | None, *, actor: Actor, now: datetime
    ) -> ActionAnswer:
        """Let a sleep, or a wait for an event, end at ``now``, and make the job due. Audited.

        ``refused`` unless the job is scheduled, and its last run has that wait. Without a ``name``,
        it must have exactly one such wait. ``conflict`` if the wait is over already.
        """

    def turn(
        self, outcomes: Sequence[Outcome], request: ClaimRequest, *, now: datetime
    ) -> tuple[ReportAnswer, ClaimAnswer]:
        """Report, then claim, in as few round trips as the store can.

        The same as the two calls in that order; if the claim fails after the report was
        applied, raises ``TurnFailed`` which carries the report's answer.
        """

    def register(self, pump: PumpInfo, *, now: datetime) -> datetime:
        """Write the pump's registry row again; return the database's clock.

        A drain that was requested of a pump that is already there stays requested.
        """

    def retire(self, *, pump_id: UUID, problem: str, now: datetime) -> None:
        """Note that the pump stopped (``problem`` empty) or halted. Its leases stay."""

    def heartbeat(self, beat: Beat, *, now: datetime) -> BeatAnswer:
        """Renew the listed leases to ``now + lease_duration`` and exchange status.

        A lease that is gone, or owned by another pump, is ``lost``; one whose row is held by
        another transaction is ``busy``. Updates the registry row, and stores the progress and the
        last log lines of attempts whose leases it renewed.

        Unless the beat ``renews``, it writes nothing but the progress and the lines of the listed
        leases that the pump owns, and does not wait to do so. Every lease is ``busy`` then, and
        none is ``unlisted``.
        """

    def recover(self, *, pump_id: UUID, held: Sequence[UUID], now: datetime) -> SweepAnswer:
        """Release this pump's leases that are not among ``held``: due now, no attempt used.

        A requested cancellation wins (``cancelled``, cause ``operator``). Leases acquired after
        ``now`` stay: a recovery that reaches the store late, when its pump gave it up and claimed
        again, does not list them.
        """

    def dispose(self, *, pumps: Sequence[UUID], now: datetime) -> SweepAnswer:
        """End the leases of dead pumps immediately, as if the leases had expired."""

    def expire_leases(self, *, limit: int, now: datetime) -> SweepAnswer:
        """End each expired lease exactly once, using no attempt; reschedule jobs without a lease.

        ``core.lifecycle.crashes`` decides what follows from an expired lease: the job keeps its due
        time, waits after several losses in a row, and ends after many (cause ``lapsed``), or with
        the first if it must not start twice (cause ``interrupted``). A requested cancellation wins
        (``cancelled``, cause ``operator``). The leases that expired earliest go first. A lease
        whose pump is live is spared for up to one further duration of the pump. A ``leased`` job
        without a lease row is re-scheduled, without using an attempt, with an outcome row of no
        run; one that must not start twice ends. A lease whose job somebody has deleted is deleted,
        expired or not.
        """

    def settle(self, *, limit: int, now: datetime) -> SweepAnswer:
        """Drain the settle queue, and end scheduled jobs whose deadline has passed.

        An entry stays until its parent has ended. An unsettled edge of a parent that is over is
        marked and counted once; a parent that is gone has not succeeded, and needs no entry. At
        most a thousand edges settle in one transaction, here and in every other method that ends
        jobs; what remains, or is held by another transaction, waits in the settle queue. The
        earliest deadlines go first, at most ``limit`` entries and ``limit`` jobs.

        A job with a passed deadline becomes ``expired`` if it never ran, otherwise
        ``dead_lettered``; cause ``expired`` for both; an outcome row with no run is appended and
        dependents settle.
        """

    def purge(self, *, limit: int, now: datetime) -> SweepAnswer:
        """Delete terminal jobs past their retention, with all their related rows.

        Never a job with a non-terminal dependent, nor one of a workflow that has not ended. The
        oldest go first. Also old operator actions, pumps that were not seen for long and own no
        lease, and buckets that have been full for ``PURGE_INTERVAL``; these are not counted.
        """

    def cancel(
        self, job_ids: Sequence[UUID], *, actor: Actor, now: datetime
    ) -> tuple[ActionAnswer, ...]:
        """Cancel waiting jobs; ask running ones to stop. Audited. Waits for row locks.

        All of the named jobs first, then those that depend on them. Like the next two, it does each
        job once, answers in the order of the request, and audits actions that changed nothing too.
        A cancelled job leaves its line: the job before it gets its successor, or its key.
        """

    def requeue(
        self,
        job_ids: Sequence[UUID],
        *,
        from_beginning: bool = False,
        from_step: str | None = None,
        actor: Actor,
        now: datetime,
    ) -> tuple[ActionAnswer, ...]:
        """Requeue terminal jobs other than successes: ``spent`` 0, due now. Audited.

        They continue from their checkpoints, unless ``from_beginning``: only events stay then.
        ``from_step`` deletes that step and all later checkpoints but events, and is ``refused`` for
        a job without that step, or whose position has moved on since. The edges of ``ctx.gather()``
        are settled.

        Without a deadline, and waiting again for unfinished parents; parents that are named are
        requeued before their children. ``refused`` with an ``on_success`` parent that has failed or
        is gone, which ``detail`` names; ``conflict`` when a live job holds the unique key.

        Jobs that were cancelled because of a requeued job (cause ``parent``) wait again, to any
        depth, unless another parent that they need has failed, or they continue a trial. Each is
        audited, and is among the ``dependents`` of one answer. A due time that is still to come
        stays, here and in a workflow's retry.
        """

    def run_now(
        self, job_ids: Sequence[UUID], *, actor: Actor, now: datetime
    ) -> tuple[ActionAnswer, ...]:
        """Make scheduled jobs due now; one that is due already keeps its place. Audited."""

    def move(
        self,
        job_ids: Sequence[UUID],
        *,
        queue: str | None,
        priority: int | None,
        actor: Actor,
        now: datetime,
    ) -> tuple[ActionAnswer, ...]:
        """Give scheduled and awaiting jobs another queue or priority. Audited.

        ``None`` leaves one of them as it is. ``priority`` is as for an enqueue, high first.
        """

    def delete(
        self, job_ids: Sequence[UUID], *, actor: Actor, now: datetime
    ) -> tuple[ActionAnswer, ...]:
        """Delete terminal jobs with everything that belongs to them.

        Audited, without the ids of the jobs that were deleted.
        ``refused`` while a dependent, or another job of the workflow, has not ended.
        """

    def cancel_workflow(self, workflow_id: UUID, *, actor: Actor, now: datetime) -> WorkflowAnswer:
        """Cancel every member that waits, and ask those that run to stop. Audited."""

    def retry_workflow(
        self, workflow_id: UUID, *, scope: RetryScope, actor: Actor, now: datetime
    ) -> WorkflowAnswer:
        """Retry the failed members in place, all together or none; see ``RetryScope``.

        Edges between them wait again; those to members that stay as they are stay settled.
        ``refused`` when there is nothing to retry, ``conflict`` when a live job holds the unique
        key of one. The members of ``to_start_over`` lose their checkpoints but events. Audited.
        """

    def restart_workflow(
        self, workflow_id: UUID, *, new_id: Callable[[], UUID], actor: Actor, now: datetime
    ) -> WorkflowAnswer:
        """Insert a workflow that is over once more, whole and due now, under new ids. Audited.

        ``refused`` while a member is unfinished, and when members were purged; ``conflict`` when a
        live job holds the unique key of one.
        """

    def pause(self, queue: str, *, until: datetime | None, actor: Actor, now: datetime) -> None:
        """Stop claims from ``queue`` that begin after this commits. Audited.

        A pause with an end is refused if the queue is already paused for longer.
        """

    def resume(self, queue: str, *, actor: Actor, now: datetime) -> None:
        """Let ``queue`` be claimed again. Audited."""

    def set_limit(
        self, key: str, *, actor: Actor, now: datetime, **change: Unpack[CapChange]
    ) -> None:
        """Limit a queue (``queue:NAME``), a limit key or a pattern. Audited.

        ``number`` is how many jobs run at the same time, ``rate`` how many start in a period,
        retries included. A value that is not passed stays as it is. ``None`` removes the operators'
        value: a pattern's or a declared limit applies again. The change applies to claims that
        begin after this commits; a lowered number evicts nothing. Raises ``InvalidOption`` below
        zero.
        """

    def set_window(self, queue: str, window: str | None, *, actor: Actor, now: datetime) -> None:
        """Serve ``queue`` at the local times of ``window`` only. Audited.

        ``None`` removes the operators' window: the declared window applies again. Running jobs
        continue. Raises ``InvalidOption`` for an invalid window.
        """

    def request_drain(self, pump_id: UUID, *, actor: Actor, now: datetime) -> bool:
        """Ask a pump to drain; false when no such live pump is registered. Audited."""

    def load_schedules(self, *, after: str, limit: int) -> SchedulesAnswer:
        """Return the next ``limit`` active schedules after the name ``after``.

        Paused and retired ones are left out. Order: by code points of the name.
        """

    def enqueue_runs(self, decisions: Sequence[Decision], *, now: datetime) -> RunsAnswer:
        """Apply each decision whose schedule still is as it was seen; otherwise skip it whole.

        The store compares the cursor, the next scheduled time and the rule. A schedule that is
        paused, retired, gone or held by another transaction is ``stale``. A run's job is due now
        and records its scheduled time; no scheduled time gets a second job. With ``no_overlap``, a
        run is skipped and counted instead while any job of the schedule is not terminal. Skipped
        runs are counted on the schedule with the last such scheduled time and the reason.
        """

    def declare_schedules(
        self,
        specs: Sequence[ScheduleSpec],
        *,
        owner: str,
        only_missing: bool,
        now: datetime,
        aliases: Mapping[str, Sequence[str]] | None = None,
    ) -> tuple[DeclareRow, ...]:
        """Create the schedules that an owner's code declares, and bring the rest in line with it.

        A schedule that the owner no longer declares is retired. With ``only_missing``, existing
        schedules stay as they are. A schedule whose rule has changed, or that was retired, starts
        again from now. Whether a schedule is paused never changes. A schedule of another owner,
        or one that a person created, is ``refused``.

        ``aliases`` has the earlier names of schedules. A missing one continues where the owner's
        schedule of such a name stands. With ``only_missing``, it is not created beside that one.
        """

    def save_schedule(self, spec: ScheduleSpec, *, actor: Actor, now: datetime) -> ScheduleAnswer:
        """Make or change a schedule that belongs to the database, not to code. Audited.

        ``refused`` for one that is declared in code.
        """

    def delete_schedule(self, name: str, *, actor: Actor, now: datetime) -> ScheduleAnswer:
        """Delete a schedule that belongs to the database, or is retired; its jobs stay. Audited."""

    def trigger_schedule(self, name: str, *, actor: Actor, now: datetime) -> ScheduleAnswer:
        """Make one job of the schedule, due now, without a scheduled time. Audited.

        The cursor stays. ``conflict`` with ``no_overlap`` while a job of the schedule is not
        terminal; ``refused`` for a retired schedule. Paused ones can be triggered.
        """

    def pause_schedule(self, name: str, *, actor: Actor, now: datetime) -> ScheduleAnswer:
        """Stop the schedule from enqueueing jobs. Audited."""

    def resume_schedule(self, name: str, *, actor: Actor, now: datetime) -> ScheduleAnswer:
        """Restart a paused schedule from now. Runs during the pause do not count as missed.

        Audited. ``refused`` for a retired one, and for one that is not paused.
        """


class ClaimRequest(Struct, frozen=True, kw_only=True):
    """Lease at most ``limit`` due jobs of ``queues``, in that order, for ``pump_id``.

    ``hinted`` names (queue, priority) lanes that a wake-up hint named; ``key_cursor`` and
    ``share_cursor`` are where the rotations over limit keys and over shares continue. They only
    steer where a store looks first. ``declared`` has the limits and windows from the pump's code
    and settings.
    """

    pump_id: UUID
    queues: tuple[str, ...]
    limit: int
    lease_duration: timedelta
    retries: RetryTable = field(default_factory=RetryTable)
    declared: Declared = field(default_factory=Declared)
    hinted: tuple[tuple[str, int], ...] = ()
    key_cursor: str = ""
    share_cursor: str = ""

    @property
    def size(self) -> int:
        """How many jobs one claim takes at most."""
        return min(self.limit, MAX_BATCH)


class ClaimAnswer(Struct, frozen=True, kw_only=True):
    """The leased jobs in claim order.

    ``short`` means that the store looked everywhere and found less than it was asked for.
    ``next_due`` is advice: the earliest of ``now`` when due work was withheld (a cap, a lock, the
    batch size, an unsettled deadline); the instant of the next token where a rate withholds it; the
    opening of a closed queue in which jobs are scheduled; future due times in served, unpaused
    queues; ``None`` when there is nothing to wait for.
    """

    jobs: tuple[LeasedJob, ...]
    short: bool
    next_due: datetime | None
    clock: datetime
    key_cursor: str = ""
    share_cursor: str = ""


class ReportAnswer(Struct, frozen=True, kw_only=True):
    """One row per reported outcome, in order."""

    rows: tuple[Reported, ...]
    clock: datetime


class SweepAnswer(Struct, frozen=True, kw_only=True):
    """How many rows a maintenance command handled; ``full`` means that more may be left."""

    count: int
    full: bool
    clock: datetime


class TurnFailed(StoreError):
    """A pump reported outcomes but could not claim jobs. ``fault`` says why."""

    def __init__(self, answer: ReportAnswer, fault: StoreError) -> None:
        super().__init__(str(fault))
        self.answer = answer
        self.fault = fault
