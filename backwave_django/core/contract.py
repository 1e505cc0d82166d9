"""The storage contract: what every store does, clause by clause.

The conformance suite holds each store to these docstrings, and the memory store is the
reference. Common to all clauses:

- Every method is atomic: it applies whole, or raises and leaves no trace. A raised
  ``StoreUnavailable`` may also mean that only the answer was lost.
- ``now`` decides; a store never reads a clock to decide anything. The one exception is a job
  enqueued without a due time, which takes the database's clock, because nodes' clocks differ.
- Answers to a pump carry the database's clock as ``clock``.
- All is keyed by lease id, never by job id: a lease row is the fence.
- No method waits for a row that another transaction holds, operator actions excepted.
- An instant counts from itself on: due, lapsed, passed and over are all "at or before ``now``".
- The end of a job, by whatever verb, inserts in the same transaction the jobs that
  ``StoreSettings.observers`` gives for it.
- A pump is live while it was seen within its lease duration and has not retired.
- A job's ``pending_parents`` is the number of its unsettled incoming edges, in every state.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol, Unpack

from backwave_django.core.terms import (
    ActionAnswer,
    ActionResult,
    Actor,
    ClaimAnswer,
    ClaimRequest,
    ReportAnswer,
    ScheduleAnswer,
    StoreSettings,
    SweepAnswer,
    WorkflowAnswer,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from datetime import datetime, timedelta
    from uuid import UUID

    from backwave_django.core.checkpoints import Checkpoint, Setbacks
    from backwave_django.core.jobs import Enqueued, NewJob
    from backwave_django.core.leases import Beat, BeatAnswer, PumpInfo
    from backwave_django.core.limits import CapChange
    from backwave_django.core.outcomes import Outcome, Reported
    from backwave_django.core.schedule_answers import (
        DeclareRow,
        MintAnswer,
        SchedulesAnswer,
    )
    from backwave_django.core.schedules import Decision, ScheduleSpec
    from backwave_django.core.workflows import NewWorkflow, RetryScope

__all__ = [
    "ActionAnswer",
    "ActionResult",
    "Actor",
    "ClaimAnswer",
    "ClaimRequest",
    "ReportAnswer",
    "ScheduleAnswer",
    "Store",
    "StoreSettings",
    "SweepAnswer",
    "WorkflowAnswer",
]


class Store(Protocol):
    """Every promise of the system that a database has to keep."""

    def enqueue(self, jobs: Sequence[NewJob]) -> tuple[Enqueued, ...]:
        """Insert ``jobs`` in the caller's transaction, in a constant number of round trips.

        Parents must exist, in the store or anywhere in the batch, else ``UnknownParent``; jobs
        that wait for each other are an ``InvalidOption``. Then nothing is inserted. A job with a
        live parent is ``awaiting``; with an ``on_success`` parent that already failed,
        ``cancelled`` (cause ``parent``, with an outcome row); else ``scheduled``. Of a parent
        that is named twice the first mention counts.

        A unique key with a holder answers that job with ``created`` false: never an integrity
        error, never a poisoned transaction. A live holder answers, an earlier job of the batch
        included; ``replace`` cancels it (cause ``superseded``) if it never ran and no edge leads
        from it. Of terminal holders the newest by id answers that the policy honours: a success
        under ``allow_after_failure``, any under ``reject``. As a parent, a job that was not
        created stands for its holder.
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
        first job is due longest goes first. Paused queues
        yield nothing until their ``paused_until``, closed ones until they open. A limited queue
        or key has at most as many leases as its limit says, lapsed ones included, and hides
        nothing else. Under a rate each lease takes a token of the key's bucket; ``now`` says how
        full it is, and one that goes back adds nothing. What holds for a key is in
        ``core.limits``: operators' limits go before those that ``request.declared`` has, and so
        do their windows. A limit that cannot be read stops its own queue or key. Rows past their
        deadline are passed over. Rows that another transaction holds are passed over and count
        as withheld, as do a key that another claim works with, and what a pump leaves to others.
        """

    def report(self, outcomes: Sequence[Outcome], *, now: datetime) -> ReportAnswer:
        """Apply each outcome whose lease still exists; one transaction, constant round trips.

        ``applied``: the job takes the outcome's state (``cancelled`` with cause ``operator``
        instead of anything but success when cancellation was requested; ``quarantined`` instead of
        ``scheduled`` when a hand-back's grace is over: for ``arguments`` at once, else when no live
        pump that serves the queue lists the wire name and version), one outcome row is appended,
        the lease is deleted and dependents are settled. The grace begins with the first hand-back,
        and anew once a body ran. Unless it is for ``arguments``, a hand-back keeps its due time if
        another live pump lists the type and its own pump does not; that one leaves the type to
        others for ``MAX_HAND_BACK``. ``stale``: the lease or its job is gone, or the lease was
        named before in this batch, and nothing of the row is applied. ``busy``: another transaction
        holds the lease or the job; nothing is applied and the outcome may be offered again.

        The output of an outcome becomes the job's, however the attempt ended; a success without
        one removes an earlier one. Its progress always replaces the job's.

        A row that the database refuses as data is isolated: a success becomes
        ``dead_lettered`` (cause ``output``), anything else keeps its kind with cleaned detail.
        """

    def report_inside(
        self, outcome: Outcome, *, patience: timedelta | None, now: datetime
    ) -> Reported:
        """Apply the success of an atomic body in the open transaction that holds its writes.

        Like a report of one. Only, rows that another transaction holds are waited for, no longer
        than ``patience``: ``StoreUnavailable`` then. Unless the answer is ``applied``, and
        whenever this raises, the caller has to roll that transaction back.
        """

    def is_recorded(self, *, job_id: UUID, run: int) -> bool:
        """Tell whether a run of a job has succeeded: for who lost the answer to its commit."""

    def load_checkpoint(self, *, job_id: UUID, name: str) -> Checkpoint | None:
        """Return what a job saved under ``name``, or ``None``."""

    def save_checkpoint(
        self,
        checkpoint: Checkpoint,
        *,
        lease_id: UUID,
        setbacks: Setbacks | None,
        patience: timedelta | None,
        now: datetime,
    ) -> bool:
        """Save a value in the open transaction that holds the writes it describes.

        False when the lease is gone, or the value was written since ``checkpoint.saves``, which is
        how often the caller knows it to be written: the caller has to roll that transaction back
        then. Unless they are ``None``, ``setbacks`` replace the job's used attempts, losses and
        crashes, and its deadline is removed. A lease that another transaction holds is waited for,
        no longer than ``patience``: ``StoreUnavailable`` then.
        """

    def turn(
        self, outcomes: Sequence[Outcome], request: ClaimRequest, *, now: datetime
    ) -> tuple[ReportAnswer, ClaimAnswer]:
        """Report, then claim, in as few round trips as the store can.

        The same as the two calls in that order; if the claim fails after the report was
        applied, raises ``TurnFailed`` which carries the report's answer.
        """

    def register(self, pump: PumpInfo, *, now: datetime) -> datetime:
        """Write the pump's registry row anew; return the database's clock.

        A drain that was requested of a pump that is already there stays requested.
        """

    def retire(self, *, pump_id: UUID, problem: str, now: datetime) -> None:
        """Note that the pump stopped (``problem`` empty) or halted. Its leases stay."""

    def heartbeat(self, beat: Beat, *, now: datetime) -> BeatAnswer:
        """Renew the listed leases to ``now + lease_duration`` and exchange news.

        A lease that is gone, or owned by another pump, is ``lost``; one whose row is held by
        another transaction is ``busy``. Updates the registry row, and stores the progress and the
        last log lines of attempts whose leases it renewed.

        Unless the beat ``renews``, it writes nothing but the progress and the lines of the listed
        leases that the pump owns, and does not wait to do so. Every lease is ``busy`` then, and
        none is ``unlisted``.
        """

    def recover(self, *, pump_id: UUID, held: Sequence[UUID], now: datetime) -> SweepAnswer:
        """Release, unspent and due now, this pump's leases that are not among ``held``.

        A requested cancellation wins (``cancelled``, cause ``operator``). Leases
        acquired after ``now`` stay: a recovery that reaches the store late, when its pump gave
        it up and claimed anew, knows nothing of them.
        """

    def dispose(self, *, pumps: Sequence[UUID], now: datetime) -> SweepAnswer:
        """End the leases of pumps that are known dead, at once, with what follows from a lapse."""

    def expire_leases(self, *, limit: int, now: datetime) -> SweepAnswer:
        """End each lapsed lease exactly once, unspent; also put back leaseless leased jobs.

        What follows from a lapse is in ``core.suspicion``: the job keeps its due time, waits after
        several losses in a row, and ends after many (cause ``lost``), or with the first if it must
        not start twice (cause ``interrupted``). A requested cancellation wins (``cancelled``, cause
        ``operator``).
        The longest lapsed go first. A lease whose pump is live is spared for up to one further
        duration of the pump. A ``leased`` job without a lease row is re-scheduled, unspent, with
        an outcome row of no run; one that must not start twice ends.
        A lease whose job somebody has deleted is deleted, lapsed or not.
        """

    def settle(self, *, limit: int, now: datetime) -> SweepAnswer:
        """Drain the settle queue, and end scheduled jobs whose deadline has passed.

        An entry stays while its parent lives. An unsettled edge of a parent that is over is marked
        and counted once; a parent that is gone has not succeeded, and needs no entry. At most a
        thousand edges settle in one transaction, here and in every other verb that ends jobs; what
        remains, or is held by another transaction, waits in the settle queue. The earliest
        deadlines go first, at most ``limit`` entries and ``limit`` jobs.

        A job with a passed deadline becomes ``expired`` if it never ran, else
        ``dead_lettered``; cause ``deadline`` for both; an outcome row with no run is appended and
        dependents settle.
        """

    def purge(self, *, limit: int, now: datetime) -> SweepAnswer:
        """Delete terminal jobs past their retention with all that hangs on them.

        Never a job with a non-terminal dependent, nor one of a workflow that still lives. The
        oldest go first. Also old operator actions, pumps that were not seen for long and own no
        lease, and buckets that have been full for ``PURGE_INTERVAL``; these are not counted.
        """

    def cancel(
        self, job_ids: Sequence[UUID], *, actor: Actor, now: datetime
    ) -> tuple[ActionAnswer, ...]:
        """Cancel waiting jobs; ask running ones to stop. Audited. Waits for row locks.

        All of the named jobs first, then those that depend on them. Like the next two, it does
        each job once, answers in the order of the request, and audits also what came to nothing.
        """

    def requeue(
        self,
        job_ids: Sequence[UUID],
        *,
        from_beginning: bool = False,
        actor: Actor,
        now: datetime,
    ) -> tuple[ActionAnswer, ...]:
        """Bring terminal jobs other than successes back: ``spent`` 0, due now. Audited.

        They continue from what they saved, unless ``from_beginning``: that is deleted then.

        Without a deadline, and waiting again for parents that live; parents that are named come
        back before their children. ``refused`` with an ``on_success`` parent that has failed or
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
        """Bring the failed members back in place, all together or none; see ``RetryScope``.

        Edges between them wait again; those to members that stay as they are stay settled.
        ``refused`` when there is nothing to bring back, ``conflict`` when a live job holds the
        unique key of one. Audited.
        """

    def restart_workflow(
        self, workflow_id: UUID, *, new_id: Callable[[], UUID], actor: Actor, now: datetime
    ) -> WorkflowAnswer:
        """Insert a workflow that is over once more, whole and due now, under new ids. Audited.

        ``refused`` while a member lives, and when members were purged; ``conflict`` when a live
        job holds the unique key of one.
        """

    def pause(self, queue: str, *, until: datetime | None, actor: Actor, now: datetime) -> None:
        """Stop claims from ``queue`` that begin after this commits. Audited."""

    def resume(self, queue: str, *, actor: Actor, now: datetime) -> None:
        """Let ``queue`` be claimed again. Audited."""

    def set_limit(
        self, key: str, *, actor: Actor, now: datetime, **change: Unpack[CapChange]
    ) -> None:
        """Limit a queue (``queue:NAME``), a limit key or a pattern. Audited.

        ``number`` is how many jobs run at once, ``rate`` how many start in a period, retries
        included. What is not given stays as it is. ``None`` forgets what operators chose: a
        pattern's or a declared limit holds again. Holds for claims that begin after this commits;
        a lowered number evicts nothing. Raises ``InvalidOption`` below zero.
        """

    def set_window(self, queue: str, window: str | None, *, actor: Actor, now: datetime) -> None:
        """Serve ``queue`` at the local times of ``window`` only. Audited.

        ``None`` forgets what operators chose: the declared window holds again. Running jobs
        continue. Raises ``InvalidOption`` for what is no window.
        """

    def request_drain(self, pump_id: UUID, *, actor: Actor, now: datetime) -> bool:
        """Ask a pump to drain; false when no such live pump is registered. Audited."""

    def load_schedules(self, *, after: str, limit: int) -> SchedulesAnswer:
        """Return the next ``limit`` schedules after the name ``after`` that may mint.

        Paused and retired ones are left out. Order: by code points of the name.
        """

    def mint(self, decisions: Sequence[Decision], *, now: datetime) -> MintAnswer:
        """Apply each decision whose schedule still is as it was seen; else skip it whole.

        Seen is the cursor, the next tick and the rule; a schedule that is paused, retired, gone
        or held by another transaction is ``stale``. The job of a tick is due now and knows its
        nominal time; no tick gets a second one. With ``no_overlap``, a tick is skipped and
        counted instead while any job of the schedule is not terminal. What is skipped is counted
        on the schedule with the last such tick and the reason.
        """

    def declare_schedules(
        self,
        specs: Sequence[ScheduleSpec],
        *,
        owner: str,
        only_missing: bool,
        now: datetime,
    ) -> tuple[DeclareRow, ...]:
        """Create the schedules that an owner's code declares, and bring the rest in line with it.

        A schedule that the owner no longer declares is retired. With ``only_missing``, existing
        schedules stay as they are. A schedule whose rule has changed, or that was retired, starts
        again from now. Whether a schedule is paused never changes. A schedule of another owner,
        or one that a person created, is ``refused``.
        """

    def save_schedule(self, spec: ScheduleSpec, *, actor: Actor, now: datetime) -> ScheduleAnswer:
        """Make or change a schedule that belongs to the database, not to code. Audited.

        ``refused`` for one that is declared in code.
        """

    def delete_schedule(self, name: str, *, actor: Actor, now: datetime) -> ScheduleAnswer:
        """Delete a schedule that belongs to the database, or is retired; its jobs stay. Audited."""

    def trigger_schedule(self, name: str, *, actor: Actor, now: datetime) -> ScheduleAnswer:
        """Make one job of the schedule, due now, without a nominal time. Audited.

        The cursor stays. ``conflict`` with ``no_overlap`` while a job of the schedule is not
        terminal; ``refused`` for a retired schedule. Paused ones can be triggered.
        """

    def pause_schedule(self, name: str, *, actor: Actor, now: datetime) -> ScheduleAnswer:
        """Let the schedule mint nothing from now on. Audited."""

    def resume_schedule(self, name: str, *, actor: Actor, now: datetime) -> ScheduleAnswer:
        """Let a paused schedule begin anew from now: the ticks of the pause are no missed ones.

        Audited. ``refused`` for a retired one, and for one that is not paused.
        """
