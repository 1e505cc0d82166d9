"""The storage contract: what every store does, clause by clause.

``tests/conformance`` checks each store against these docstrings, and the memory store is the
reference. The package ``store`` explains the words. These rules apply to all methods:

- Every method is atomic: it applies whole, or raises and leaves no trace. A raised
  ``StoreUnavailable`` may also mean that only the response was lost.
- The caller passes the time as ``now``. A store never decides by a clock of its own. The one
  exception is a job enqueued without a due time, which takes the database's clock, because nodes'
  clocks differ.
- Results that go to a pump carry the database's clock as ``clock``.
- A pump names its attempts by lease ID, never by job ID. Once the lease row is deleted, the store
  refuses the attempt's outcome. This is the *fence*.
- Claims, reports, heartbeats and sweeps skip jobs and leases that another transaction has locked.
  Operator actions, and writes in the caller's transaction, may wait for them.
- Comparisons of instants are inclusive: due, expired, passed and over all mean "at or before
  ``now``".
- Each method that ends a job also inserts the job's observers, in the same transaction.
  ``StoreSettings.observers`` names them. Each gets a ``handle_key`` checkpoint for the ended job.
- A pump is live while it was seen within its lease duration and has not retired.
- A job's ``pending_parents`` is the number of its unsettled incoming edges, in every state.
- "Audited" means that the method writes an entry in the audit log.

A schedule has a ``shape`` only if code saved it at run time.
"""

from collections.abc import Callable, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Protocol, Unpack
from uuid import UUID

from msgspec import Struct, field

from backwave_django.core.actions import ActionAnswer, Actor, ScheduleActionResult, WorkflowAnswer
from backwave_django.core.bounds import MAX_BATCH
from backwave_django.core.errors import StoreError
from backwave_django.core.housekeeping import Housekeeping
from backwave_django.core.lifecycle.checkpoints import Checkpoint, FailureCounts, StoredCheckpoint
from backwave_django.core.lifecycle.job import EnqueueResult, LeasedJob, NewJob
from backwave_django.core.lifecycle.leases import (
    HeartbeatRequest,
    HeartbeatResult,
    PumpInfo,
    PumpStatus,
)
from backwave_django.core.lifecycle.outcomes import Outcome, ReportedOutcome
from backwave_django.core.lifecycle.retention import DeclaredPeriods
from backwave_django.core.lifecycle.retries import RetryPolicies
from backwave_django.core.lifecycle.trials import TrialRequest, TrialResult
from backwave_django.core.lifecycle.type_retention import RuleChange
from backwave_django.core.lifecycle.workflows import NewWorkflow, RetryScope
from backwave_django.core.limits.keys import DeclaredLimits, LimitChange
from backwave_django.core.limits.permits import PermitRequest, PermitResult, StrictRate
from backwave_django.core.limits.refunds import Charge
from backwave_django.core.limits.throttling import RateAnswer, RateRequest
from backwave_django.core.schedules.schedule import (
    DueSchedulesQuery,
    EnqueueRunsResult,
    ScheduleDecision,
    SchedulePage,
    ScheduleSpec,
    ScheduleSyncResult,
)


class Store(Protocol):
    """The database operations on jobs and schedules, with what each one guarantees."""

    def enqueue(self, jobs: Sequence[NewJob]) -> tuple[EnqueueResult, ...]:
        """Insert ``jobs`` in the caller's transaction, all or none.

        Parents:

        - Each parent must be in the store, or anywhere in the batch. Otherwise the store raises
          ``UnknownParent``, and inserts nothing.
        - If jobs wait for each other, the store raises ``InvalidOption``, and inserts nothing.
        - A job begins as ``cancelled`` if an ``on_success`` parent has ended without success. Its
          cause is ``parent``, and it gets an outcome row.
        - Any other job begins as ``awaiting`` if a parent is unfinished, otherwise ``scheduled``.
        - If a job names a parent twice, the first mention counts.

        Unique keys (a *holder* is an earlier job with the same key, in the store or the batch):

        - For a duplicate, the store returns the holder with ``created`` false. It raises no
          integrity error, and the caller's transaction stays usable.
        - An unfinished holder makes the new job a duplicate, except as described below.
        - ``replace`` cancels that holder (cause ``superseded``) if it never ran, and no job in the
          store or the batch depends on it.
        - A running holder that was asked to stop makes no duplicate, except under ``reject``. The
          new job waits in line behind it. Under ``allow_after_failure``, if that holder succeeds,
          the new job takes its output and succeeds without running or being observed.
        - Ended holders count by policy: any under ``reject``, and a success under
          ``allow_after_failure``. The store returns the one with the highest ID.
        - Under ``reject_after_failure``, only the newest ended holder counts, if it has failed.
        - If B depends on A, and A was skipped as a duplicate, B waits for the existing job that has
          A's unique key. B also waits for the parents of A.

        Owners:

        - The store raises ``KeyOfOtherOwner``, and inserts nothing, if an unfinished holder has an
          owner that the new job does not have. So it does for a blocking holder that has ended
          without success. A job that only waits in line may have any owner.
        - An unfinished holder gets the mark of a duplicate with the same owner. A job that replaces
          or supersedes a marked holder gets that one's mark.

        Lines (the policy ``wait``):

        - The new job takes the key from its unfinished holder, and waits for it by a dependency of
          the kind ``line``. So the jobs of a line run in the order of their commits.
        - ``supersede`` joins the line too, and cancels all jobs ahead of it with their parts. That
          takes further round trips for each of these jobs.
        - ``replace`` cancels a job in a line only if that has ``replace`` too, and takes its place.
        - A waiting job that is cancelled, for whatever cause, leaves no gap. The job behind it goes
          on waiting. If there is none, the job ahead of it gets the key back.
        - A debounced job instead overwrites a holder of its own type that never ran, and the store
          returns that holder. Overwritten or new, the job is due at ``Debounce.due_at``.
        - A holder past its ``max_wait`` is not overwritten while another transaction locks it.
        - A batch may mix policies, and the jobs of one key keep their order. A job with ``wait`` or
          ``supersede`` has no parents, and is not a parent of another job in its batch.
        """

    def start_workflow(
        self, workflow: NewWorkflow, jobs: Sequence[NewJob]
    ) -> tuple[EnqueueResult, ...]:
        """Enqueue ``jobs`` and, if any of them was created, the workflow that they belong to.

        The store writes all or nothing, in the caller's transaction. If a step is skipped as a
        duplicate, its name refers to the existing job. That job does not join the workflow.
        """

    def claim(self, request: ClaimRequest, *, now: datetime) -> ClaimResult:
        """Lease due jobs to one pump. Each job gets a lease row, and its ``run`` grows by one.

        Order:

        - Queues go in the order of the request.
        - Among the jobs of a queue that can start, higher priorities go first.
        - Within a priority, shares take turns, one job each. Jobs without a share count as one
          more share.
        - Within a share, the due time decides, and then the ID, with or without a limit key.
        - But a limit key with more due jobs gives every second start to the share's other keys,
          which take turns for it. Jobs without a limit count as one more key.
        - Each pump keeps its own turns. A busy pump may overtake a job that appears with a due time
          in the past, and one that is still reading a large blocked backlog may overtake any job.
        - An exhausted claim leaves no job that could start, unless it says that jobs are withheld.
          For a complete answer, repeat the claim until it is exhausted, without
          ``may_overlook_for``.

        Limits:

        - A paused queue gives no jobs until its ``paused_until``, a closed one until it opens.
        - A queue or key gets no more leases than its limit. Expired leases count too.
        - A queue or key at its limit does not hold back other queues and keys.
        - Under a rate, each lease takes one token from the key's bucket. The bucket fills as
          ``now`` advances, and gains nothing if ``now`` goes back.
        - Under a strict rate, no period has more leases than the rate's number.
        - A changed limit or rate applies to the next claim. Recent starts count under a new rate.
        - Operators' limits and windows override those in ``request.declared``. See
          ``core.limits.keys``.
        - A limit that the store cannot read stops only its own queue or key.
        - A job with several keys (``core.limits.keys``) takes a slot and a token of each key, or
          of none. Limits and patterns apply to each key by itself.
        - A held key gives no jobs until its hold ends. While it reopens after a hold for an outage
          (``core.limits.holds``), it gives a job only if none of its jobs is running.
        - A slot that is reserved for other jobs is not free. Jobs that might starve reserve slots
          as ``core.limits.reservations`` describes.

        Calls:

        - Jobs of a type in ``request.batch_sizes`` are merged as ``core.claim.calls`` describes.
          The result has only their leaders, and limits count only the leaders' leases.
        - ``charges`` may include those of followers, which the pump must give back.

        Skipped jobs:

        - No two claims get the same run of a job.
        - A job whose owner was closed before the claim began is not skipped, but has
          ``is_owner_closed``, unless it has an exemption.
        - The store skips a job whose deadline has passed, or whose type is paused.
        - The store skips locked jobs, keys that another claim is using, and job types that this
          pump leaves to others. They count as *withheld*: see ``ClaimResult.next_due``. If only
          another claim's key withholds jobs, the store may wait a moment for that claim.
        """

    def grant_permits(self, request: PermitRequest, *, now: datetime) -> PermitResult:
        """Permit the calls of job functions, as far as their strict rates allow.

        - However the calls fall within the validity of their permits, no period has more of them
          than a rate's number. This also holds if the rate has changed and changed back.
        - A job gets a permit under all of its rates, or under none.
        - A missed permit no longer counts. The caller must give it back only once.
        - The claims count a job whose call is late from its permit's ``admitted_at``.
        - If another transaction is using one of the keys, no permit is granted or given back.
        - The refunds come first, in a transaction of their own. All pumps can then use those
          starts. The caller must send each only once, unless it comes back as busy.
        """

    def try_spend(
        self, list_requests: Callable[[], Sequence[RateRequest]]
    ) -> dict[RateRequest, RateAnswer]:
        """Count the tokens and calls of running jobs in one commit, by ``answer_requests``.

        - The result omits the requests whose keys another transaction is using.
        - The requests are listed again after a wait for a lock, so later ones need not wait too.
        """

    def report(self, outcomes: Sequence[Outcome], *, now: datetime) -> ReportResult:
        """Apply each outcome whose lease still exists, in one transaction and constant round trips.

        Each outcome gets one verdict:

        - ``applied``: the job takes the outcome's state. The store appends one outcome row and
          deletes the lease. If the job has ended, its dependents are settled next: see ``settle``.
        - ``stale``: the lease or its job no longer exists, or an earlier outcome of the batch has
          the same lease. The store applies nothing.
        - ``busy``: another transaction has locked the lease or the job. The store applies nothing,
          and the pump may report the outcome again.

        When the store applies an outcome:

        - If an operator asked to cancel the job, any outcome but a success makes it ``cancelled``
          (cause ``operator``).
        - The outcome's output replaces the job's, however the attempt ended. A success without an
          output removes an earlier one.
        - The outcome's progress replaces the job's. Without one, the job keeps its progress.
        - The outcome's ``item_record`` replaces the job's, and a success clears that.
        - The outcome's holds begin. A key that is held for longer stays so. A hold for an outage
          also extends the key's outage, by ``extend_outage``.
        - After a release with ``is_owner_closed``, the store cancels the job as ``settle`` would.
          The result still has the state ``scheduled``.
        - If the database refuses a value, a success becomes ``dead_lettered`` (cause
          ``output_refused``). Other outcomes keep their kind, with cleaned details. The rest of the
          batch is applied as reported.

        Unroutable jobs (the pump could not run their type, version or arguments):

        - The grace period begins with the first unroutable outcome. It is reset once the job
          function has run.
        - After the grace period, the job becomes ``quarantined`` if the reason is ``arguments``, or
          if no live pump of its queue lists its job name and version.
        - For reasons other than ``arguments``, the job keeps its due time if another live pump
          lists its type, and the reporting pump does not. The reporting pump then leaves that type
          to others for ``MAX_UNROUTABLE_DELAY``.

        Snoozed jobs whose run saved ``WAITING``:

        - The job is due now if one of its events has arrived.
        - If its only wait is a gather, it is due now, but ``awaiting`` while parents are pending.
        - If it has a gather and other waits, it becomes due when the job ``Wait.part`` has ended.
        """

    def report_in_transaction(
        self, outcome: Outcome, *others: Outcome, max_wait: timedelta | None, now: datetime
    ) -> ReportedOutcome:
        """Record an atomic job's success in the open transaction that holds the job's writes.

        This works like ``report`` for one outcome, but waits for locked rows. After ``max_wait``,
        it raises ``StoreUnavailable``. The caller must roll the transaction back if this raises, or
        if the result is not ``applied``. ``others`` are the successes of the rest of its call, and
        the result is ``applied`` only if they all are.
        """

    def has_run_succeeded(self, *, job_id: UUID, run: int) -> bool:
        """Return whether a run succeeded, for a caller that lost the response to its commit."""

    def read_checkpoints(
        self, *, job_id: UUID, names: Sequence[str] | None = None
    ) -> list[StoredCheckpoint]:
        """Return a job's checkpoints with these ``names``, in the order of their first save.

        Without ``names``, return all of the job's checkpoints, but with empty values.
        """

    def save_checkpoint(
        self,
        checkpoint: Checkpoint,
        *,
        lease_id: UUID,
        failure_counts: FailureCounts | None,
        max_wait: timedelta | None,
        now: datetime,
    ) -> bool:
        """Save a checkpoint in the job's open transaction, and return whether it was saved.

        ``checkpoint.saves`` is the number of earlier saves that the caller knows of. If the stored
        number differs, or the lease no longer exists, this returns false. The caller must then roll
        the transaction back.

        If ``failure_counts`` are given, they replace the job's counts of used, lost and crashed
        attempts, and the job loses its deadline. The store waits for a locked lease, and raises
        ``StoreUnavailable`` after ``max_wait``.
        """

    def keep_slot(self, *, lease_id: UUID, key: str) -> bool:
        """Let a leased job keep a slot of the limit ``key``, until the job ends or is deleted.

        The stored limit keys of the job and its lease no longer say that it needs a slot; see
        ``core.limits.kept``. If the lease no longer exists, this changes nothing and returns false.
        It waits for a locked lease.
        """

    def save_checkpoints_after_lease(
        self, job_id: UUID, values: Sequence[Checkpoint], *, run: int, now: datetime
    ) -> bool:
        """Save new checkpoints for a run whose lease has ended. Existing ones stay unchanged.

        This returns false and saves nothing if the job is running, has succeeded or does not exist,
        or if a later run has saved something.
        """

    def await_jobs(self, job_id: UUID, gathered: Sequence[UUID]) -> None:
        """Make the running job ``job_id`` wait for the ``gathered`` jobs, in the open transaction.

        Each gathered job gets an ``on_any`` dependency of the kind ``gather``, unless it already is
        a parent. Dependencies on unfinished gathered jobs count as open again. The job's ``gather``
        dependencies on any other jobs count as met.

        Raises ``InvalidOption`` if a gathered job is the running job, or waits for it. If two calls
        would form a cycle together, the second one raises.
        """

    def send_event(
        self, job_id: UUID, name: str, value: str, *, actor: Actor | None, now: datetime
    ) -> ActionAnswer:
        """Save the value of an event for a job, in the caller's transaction. Waits for row locks.

        A scheduled job whose last run waits for this event becomes due now. The result is
        ``conflict`` if the event or its timeout is saved already, or if the wait has ended by
        ``now``. It is ``refused`` if the job has succeeded, expired or been cancelled.
        Audited if ``actor`` is given.
        """

    def end_wait(
        self, job_id: UUID, name: str | None, *, actor: Actor, now: datetime
    ) -> ActionAnswer:
        """End a job's sleep or its wait for an event at ``now``, and make the job due. Audited.

        ``refused`` unless the job is scheduled, and its last run has that wait. Without a ``name``,
        it must have exactly one such wait. ``conflict`` if the wait is over already.
        """

    def drop_events(
        self, job_id: UUID, names: Sequence[str], *, actor: Actor, now: datetime
    ) -> None:
        """Delete the job's events with these names, so that they can be sent again. Audited.

        Nothing else changes, and unknown names are ignored. Call this in the transaction that
        requeues the job, so that it cannot start in between.
        """

    def report_and_claim(
        self, outcomes: Sequence[Outcome], request: ClaimRequest, *, now: datetime
    ) -> tuple[ReportResult, ClaimResult]:
        """Record ``outcomes`` and then claim jobs, in as few round trips as possible.

        The result is that of ``report`` followed by ``claim``. If the claim fails after the report
        was applied, this raises ``ClaimFailedAfterReport``, which carries the report's result.
        """

    def register(self, pump: PumpInfo, *, now: datetime) -> datetime:
        """Create or overwrite the pump's row in the table of pumps. Return the database's time.

        If an operator has asked the pump to drain, that request stays.
        """

    def retire(
        self, *, pump_id: UUID, problem: str, status: PumpStatus | None = None, now: datetime
    ) -> None:
        """Record that a pump has stopped, by an error if there is a ``problem``. Leases stay.

        With ``PUMP_DIED_MESSAGE``, the stop counts as normal if the pump was told to shut down.
        ``status`` has the pump's final numbers of executing, succeeded and failed jobs. Without it,
        those of the last heartbeat stay.
        """

    def heartbeat(self, beat: HeartbeatRequest, *, now: datetime) -> HeartbeatResult:
        """Renew the listed leases to ``now + lease_duration``, and store the pump's status.

        The result for a lease is ``lost`` if it is gone or owned by another pump, and ``busy`` if
        another transaction has locked it. The store updates the pump's row, and stores the progress
        and last log lines of the renewed attempts. The result's ``peers`` counts the other healthy
        pumps with the same list of queues that were seen within the last ``lease_duration``.

        If ``beat.renews`` is false, the store writes only the progress and log lines of the listed
        leases that the pump owns, and waits for no lock. It returns ``busy`` for every lease, and
        leaves ``unlisted`` empty.

        The leases also keep ``beat.timeouts``. If such a lease expires or its pump is found dead,
        that timeout is recorded, instead of a loss or an interruption.

        With ``beat.is_stopping``, either kind also records that the pump is stopping and was seen
        ``now``. The store takes the pump's shutdown lock if it can, and holds it until closed.
        """

    def release_unknown_leases(
        self, *, pump_id: UUID, held: Sequence[UUID], now: datetime
    ) -> SweepResult:
        """Release the pump's leases that are not in ``held``, because it never learned of them.

        Their jobs become due now without using an attempt, unless a cancellation was requested
        (``cancelled``, cause ``operator``). Leases acquired after ``now`` stay, because this call
        may reach the store late, after the pump has claimed more jobs.
        """

    def start_trials(self, request: TrialRequest, *, now: datetime) -> TrialResult:
        """Record in their leases which suspects wait, and which start; see ``lifecycle.trials``.

        - A lease that is gone or locked is skipped. One that has started never waits again.
        - A job is refused if it was cancelled or paused, or its deadline has passed. So it is if
          its window has closed, a key is on hold, or its leases exceed what an operator or an
          outage allows.
        - None starts while another pump with the same host name and PID namespace has a trial in
          a conflicting stage, unless that has expired or lasted for ``MAX_TRIAL_DURATION``.
        - A lease that starts is renewed, and counts as acquired ``now``.
        """

    def expire_dead_pump_leases(self, *, pumps: Sequence[UUID], now: datetime) -> SweepResult:
        """End the leases of dead pumps immediately, as if the leases had expired."""

    def release_killed_pump_leases(
        self, *, outage_ended_at: datetime | None, declared: DeclaredLimits, now: datetime
    ) -> SweepResult:
        """End the leases of pumps that have died while stopping, and retire those pumps.

        ``core.lifecycle.shutdowns`` says what counts as evidence. ``outage_ended_at`` is the end of
        the last outage that the caller knows of, and ``declared`` has the limits in its code. The
        leases of ``at_most_once`` jobs and of exclusive jobs stay.
        """

    def expire_leases(self, *, limit: int, now: datetime) -> SweepResult:
        """End each expired lease exactly once, using no attempt; reschedule jobs without a lease.

        - The leases that expired earliest go first.
        - If the lease's pump is live, it gets up to one more lease duration to renew the lease.
        - The job keeps its due time at first, waits after several losses in a row, and ends after
          many (cause ``lapsed``). See ``core.lifecycle.crashes``.
        - If the pump was stopping, the attempt is not lost, but interrupted by the shutdown.
        - A suspect that was only waiting is released, and keeps its due time and its counts.
        - An ``at_most_once`` job ends with its first loss (cause ``interrupted``).
        - A requested cancellation wins (``cancelled``, cause ``operator``).
        - A ``leased`` job without a lease row is scheduled again, or ends if it is
          ``at_most_once``. It uses no attempt, and its outcome row has no run.
        - If somebody has deleted a job, the store deletes its lease, expired or not.
        """

    def settle(self, *, limit: int, now: datetime) -> SweepResult:
        """Schedule or cancel jobs whose parents have ended, and end jobs past their deadline.

        - One call takes at most ``limit`` queued parents and ``limit`` jobs, earliest deadlines
          first.
        - A parent's entry in ``SettleQueue`` stays until that parent has ended. In a long queue,
          it may take several calls to find an old entry.
        - The sweeps of a round may share one check for work. So this method and ``expire_leases``
          may leave work from the last second to their next call.
        - Each dependency on an ended parent lowers its child's ``pending_parents`` exactly once.
        - A deleted parent counts as not succeeded. The store finds it without an entry.
        - One transaction resolves at most 1,000 dependencies, in this and every other method. The
          rest, and those whose child is locked, wait in ``SettleQueue``.
        - A scheduled job past its deadline becomes ``expired`` if it never ran, otherwise
          ``dead_lettered``. Its cause is ``expired``, its outcome has no run, and its children
          follow.

        If the visit to a closed owner is due, the call also takes one step of it, and is ``full``.
        See ``core.lifecycle.owners``. A whole visit does this to the owner's rows that no other
        transaction has locked:

        - It cancels the waiting jobs without an exemption (cause ``operator``), and asks the
          running ones to stop. If such a job's workflow has only jobs of this owner, that workflow
          is sealed as cancelled.
        - If the erasure is due, all jobs have ended, and no marked job has failed, it deletes the
          jobs that ``delete`` would accept, and the schedules that code does not declare.
        """

    def purge(self, *, limit: int, now: datetime) -> SweepResult:
        """Delete ended jobs past their retention, with all their related rows.

        ``build_job_periods`` gives each job's period. The jobs go in the order of their states,
        queues and types, and within those the oldest first.

        A job stays while an unfinished or requeueable job needs it, and up to a day longer. The
        store also deletes old operator actions, long unseen pumps without leases, and token buckets
        that have been full for ``PURGE_INTERVAL``. It deletes holds and reservations
        ``HOLD_AND_RESERVATION_RETENTION`` after their end. The result counts only jobs.

        The newest succeeded run of a schedule stays too, unless its retention is 0, or the schedule
        is retired, deleted or has a ``shape``. That run does not keep its parts.
        """

    def declare_retention(
        self, declared: DeclaredPeriods, *, owner: str, may_shorten: bool, now: datetime
    ) -> tuple[RuleChange, ...]:
        """Store the periods of an owner's job types, and return the changes.

        Without ``may_shorten``, no stored rule gets shorter, even if others write at the same time.
        With it, ``declared`` must have all the owner's types. The rules of another type are then
        deleted, unless it still has jobs, or a running pump knows it.
        """

    def cancel(
        self, job_ids: Sequence[UUID], *, actor: Actor, now: datetime
    ) -> tuple[ActionAnswer, ...]:
        """Cancel waiting jobs; ask running ones to stop. Audited. Waits for row locks.

        The store cancels the named jobs first, then their dependents. If a cancelled job was in a
        line, the job behind it now waits for the job before it. If it was the last, the job before
        it gets the unique key back.

        ``cancel``, ``requeue`` and ``run_now`` handle each job once, and return results in the
        order of the request. They also audit actions that changed nothing.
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
        """Requeue ended jobs that did not succeed: due now, all attempts, no deadline. Audited.

        - Items that have given up are revived. ``from_beginning`` also forgets the done ones.
        - A job continues from its checkpoints. ``from_beginning`` deletes them, except for events.
        - ``from_step`` deletes that step and all later checkpoints, except for events. The result
          is ``refused`` if the job has no such step, or its position has moved on since.
        - A job waits again for its unfinished parents, but not for jobs that it has gathered.
        - If ``job_ids`` has a parent and its child, the store requeues the parent first.
        - The result is ``refused`` if an ``on_success`` parent has failed or was deleted.
          ``detail`` names that parent.
        - The result is ``conflict`` if an unfinished job holds the unique key. But if both have
          the policy ``wait``, the job joins the end of the line. Several join in their old order.
        - Jobs that were cancelled because of a requeued job (cause ``parent``) wait again, to any
          depth. Each is audited, and appears in the ``dependents`` of one result.
        - Such a dependent stays cancelled if it needs another failed parent, or if it is the
          job that requeues the rest after a trial requeue (``REQUEUE_REST_JOB_TYPE``).
        - The failed jobs and the dependents in a workflow that is sealed as cancelled are
          ``refused``, and so are its cancelled jobs. A retry of the workflow lifts the seal.
        - A dependent, or a cancelled job that has never run, keeps a due time in the future.
        """

    def rerun(
        self,
        job_ids: Sequence[UUID],
        *,
        from_step: str | None = None,
        new_id: Callable[[], UUID],
        actor: Actor,
        now: datetime,
    ) -> tuple[ActionAnswer, ...]:
        """Enqueue a copy of each succeeded job, which is due at ``now``. Audited.

        The job and its dependents do not change. The copy:

        - keeps the type, arguments, options, tags, parents and ``scheduled_for``. A further tag
          names the job.
        - has no deadline, trace or history. It has no schedule, so ``no_overlap`` ignores it.
        - keeps the unique key, and the policy if that is ``wait`` or in ``NEWEST_WINS_POLICIES``.
          Any other becomes ``allow``, because the copy must run despite a success.
        - gets a workflow of its own if the job has one. Its other steps are the original jobs.
        - is a part of the jobs that gathered the original, but they do not wait for it.
        - keeps, with ``from_step``, the earlier steps, their events and the number of runs.
        - keeps an observer's checkpoint for the job that it observes.

        Under ``wait``, the copy joins the line. Otherwise, the result is ``conflict`` if an
        unfinished job keeps the key. It is ``refused`` if:

        - the job has not succeeded, or has no step ``from_step``.
        - jobs of its workflow were deleted.
        - the newest arguments win, and a job that has newer ones has succeeded or failed.
        - the action is part of a bulk action, and the job was rerun before. Where the newest
          arguments win, the success of a newer job with equal arguments counts as a rerun.
        """

    def run_now(
        self, job_ids: Sequence[UUID], *, actor: Actor, now: datetime
    ) -> tuple[ActionAnswer, ...]:
        """Make scheduled jobs due now. Audited.

        A job that is already due keeps its position in the queue.
        """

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

        If ``queue`` or ``priority`` is ``None``, the jobs keep that value. Higher priorities go
        first, as in an enqueue.
        """

    def delete(
        self, job_ids: Sequence[UUID], *, actor: Actor, now: datetime
    ) -> tuple[ActionAnswer, ...]:
        """Delete ended jobs with their related rows. Audited, without the deleted jobs' IDs.

        The result is ``refused`` while a dependent, or another job of the workflow, has not ended.
        A job that did not succeed leaves its ``on_success`` edges, and its state in its workflow.
        """

    def cancel_workflow(self, workflow_id: UUID, *, actor: Actor, now: datetime) -> WorkflowAnswer:
        """Cancel the workflow's waiting jobs, and ask its running jobs to stop. Audited.

        This seals the workflow as cancelled, even if it has failed: see ``requeue``. The result is
        ``refused`` if all jobs have ended, and a new seal would hold none of them back.
        """

    def retry_workflow(
        self, workflow_id: UUID, *, scope: RetryScope, actor: Actor, now: datetime
    ) -> WorkflowAnswer:
        """Requeue the failed jobs of a workflow, all together or none; see ``RetryScope``. Audited.

        Requeued jobs wait for each other again, but not for ended jobs that are not requeued. The
        jobs that ``select_jobs_losing_checkpoints`` returns lose their checkpoints, except for
        events. The result is ``refused`` if there is nothing to retry, and ``conflict`` if an
        unfinished job holds the unique key of a job to retry. A retry lifts a cancellation's seal.
        """

    def restart_workflow(
        self, workflow_id: UUID, *, new_id: Callable[[], UUID], actor: Actor, now: datetime
    ) -> WorkflowAnswer:
        """Insert a copy of an ended workflow, with new IDs and the same delays. Audited.

        The result is ``refused`` if one of its jobs is unfinished or was purged. It is ``conflict``
        if an unfinished job holds the unique key of one of them.
        """

    def close_owner(
        self, name: str, *, erase_at: datetime | None, actor: Actor, now: datetime
    ) -> None:
        """Close an owner in the caller's transaction, without reading its jobs. Audited.

        ``erase_at`` plans an erasure, and replaces an earlier plan. Without it, any plan stays.
        Raises ``UsageError`` while a pump is live that does not know of owners.
        """

    def reopen_owner(self, name: str, *, actor: Actor, now: datetime) -> None:
        """Let an owner's jobs run again, and call off its erasure. Audited.

        No step of a visit changes anything after this has committed.
        """

    def pause(self, queue: str, *, until: datetime | None, actor: Actor, now: datetime) -> None:
        """Stop claims from ``queue`` that begin after this commits. Audited.

        A pause with an end is refused if the queue is already paused for longer.
        """

    def resume(self, queue: str, *, actor: Actor, now: datetime) -> None:
        """Let ``queue`` be claimed again. Audited."""

    def pause_job_type(
        self, name: str, *, until: datetime | None, actor: Actor, now: datetime
    ) -> bool:
        """Keep claims that begin after this commits from leasing jobs of a type. Audited.

        A pause with an end is refused if the type is already paused for longer. Returns whether the
        pause was set. The store may postpone the type's due jobs meanwhile, but they regain their
        places in the queue afterwards.
        """

    def resume_job_type(self, name: str, *, actor: Actor, now: datetime) -> bool:
        """End the pause of a job type, and return whether it was paused. Audited."""

    def set_limit(
        self, key: str, *, actor: Actor, now: datetime, **change: Unpack[LimitChange]
    ) -> bool:
        """Limit a queue (``queue:NAME``), a limit key or a pattern. A change is audited.

        ``number`` is how many jobs run at the same time, ``rate`` how many start in a period,
        retries included. ``strict`` says whether that rate is strict. A value that is not passed
        stays as it is. ``None`` removes the operators' value: a pattern's or a declared limit
        applies again. The change applies to claims that begin after this commits; running jobs
        continue under a lower limit. Return whether anything has changed. Raises ``InvalidOption``
        for an invalid value.
        """

    def lift_hold(self, key: str, *, actor: Actor, now: datetime) -> bool:
        """End the hold and the outage of a limit key, and return whether either was under way.

        The action is audited only then. A scheduled job becomes due if its last attempt has held
        the key for the outage, and it still has that attempt's due time. Another such hold within a
        few minutes continues the outage.
        """

    def set_window(self, queue: str, window: str | None, *, actor: Actor, now: datetime) -> None:
        """Open ``queue`` only at the local times of ``window``. A change is audited.

        ``None`` removes the operators' window: the declared window applies again. Running jobs
        continue. Raises ``InvalidOption`` for an invalid window.
        """

    def request_drain(self, pump_id: UUID, *, actor: Actor, now: datetime) -> bool:
        """Ask a pump to shut down gracefully. Audited.

        Return false if the pump is not running.
        """

    def load_due_schedules(self, query: DueSchedulesQuery, *, now: datetime) -> SchedulePage:
        """Return the active schedules due by ``query.until``, or by ``now`` if that is unset.

        They are sorted by due time, then by name in the store's collation. A schedule with a
        problem is left out unless the pump knows its job type. The cost does not grow with the
        schedules that are not due.
        """

    def load_schedules(self, *, after: str, limit: int) -> SchedulePage:
        """Return the next ``limit`` active schedules after the name ``after``, due or not.

        They are sorted by name in the store's collation. Schedules that code saved at run time
        (``save_runtime_schedule``) are left out.
        """

    def save_runtime_schedule(
        self, spec: ScheduleSpec, *, owner: str, is_job_owner_inherited: bool = False, now: datetime
    ) -> ScheduleActionResult:
        """Create or change a schedule that code saves at run time.

        Saving the same values again changes nothing. Only a new rule changes the next run, and a
        paused schedule stays paused. A schedule of another owner is ``refused``. Concurrent calls
        for one name wait for each other, and none fails. Without a ``job_owner``, the schedule
        keeps the one that it has, with its mark. An inherited ``job_owner`` that differs from the
        stored one is a ``conflict``.
        """

    def delete_runtime_schedule(self, name: str, *, owner: str) -> ScheduleActionResult:
        """Delete a schedule that code saved at run time.

        Its jobs stay. The result is ``refused`` if the schedule has another ``owner``.
        """

    def acknowledge_schedule(
        self, name: str, *, actor: Actor, now: datetime
    ) -> ScheduleActionResult:
        """Clear the alert about a schedule's skipped run. Audited.

        The result is ``refused`` if there is no such alert.
        """

    def enqueue_runs(
        self, decisions: Sequence[ScheduleDecision], *, now: datetime
    ) -> EnqueueRunsResult:
        """Enqueue or skip schedules' due runs, unless a schedule changed since it was read.

        The store compares the last handled time, the next scheduled time and the rule. It returns
        ``stale`` if they differ, or if the schedule is paused, retired, deleted or locked. A run's
        job is due now and records its scheduled time. No scheduled time gets a second job. With
        ``no_overlap``, the store skips a run while a job of the schedule is unfinished. But if the
        only such job was created over five minutes late, the run's job waits for its end. The
        schedule counts its skipped runs, and keeps the time and reason of the last one.
        ``missed_at`` is set if a decision skips runs and enqueues none. The next job clears it.
        If the owner of its jobs is closed, an unmarked schedule skips all runs, and misses none.
        """

    def declare_schedules(
        self,
        specs: Sequence[ScheduleSpec],
        *,
        owner: str,
        only_missing: bool,
        now: datetime,
        aliases: Mapping[str, Sequence[str]] | None = None,
    ) -> tuple[ScheduleSyncResult, ...]:
        """Create or update an owner's schedules, so that they match the declared ``specs``.

        A schedule that the owner no longer declares is retired. With ``only_missing``, existing
        schedules stay as they are. A schedule whose rule has changed, or that was retired, starts
        again from now. Whether a schedule is paused never changes. A schedule of another owner, or
        one that a person created, is ``refused``.

        ``aliases`` has the earlier names of schedules. If the owner has a schedule under an earlier
        name only, the renamed schedule continues from there, and takes over the unfinished jobs.
        With ``only_missing``, the store keeps the old one and does not create the new one.
        A retired schedule under the new name counts as missing.
        """

    def save_schedule(
        self, spec: ScheduleSpec, *, actor: Actor, now: datetime
    ) -> ScheduleActionResult:
        """Create or change a schedule for an operator. Audited.

        The result is ``refused`` if the schedule is declared in code.
        """

    def delete_schedule(self, name: str, *, actor: Actor, now: datetime) -> ScheduleActionResult:
        """Delete a schedule, unless code still declares it. Its jobs stay. Audited."""

    def trigger_schedule(self, name: str, *, actor: Actor, now: datetime) -> ScheduleActionResult:
        """Enqueue one job of the schedule, due now and without a scheduled time. Audited.

        The next regular run stays as planned, and the schedule may be paused. The result is
        ``refused`` if code no longer declares the schedule. With ``no_overlap``, it is ``conflict``
        while a job of the schedule is unfinished.
        """

    def pause_schedule(self, name: str, *, actor: Actor, now: datetime) -> ScheduleActionResult:
        """Stop the schedule from enqueueing jobs. Audited."""

    def resume_schedule(self, name: str, *, actor: Actor, now: datetime) -> ScheduleActionResult:
        """Restart a paused schedule from now. Audited.

        Runs during the pause do not count as missed. The result is ``refused`` if the schedule is
        retired, or is not paused.
        """


class ClaimRequest(Struct, frozen=True, kw_only=True):
    """A request to lease at most ``limit`` due jobs of ``queues``, in that order, to ``pump_id``.

    ``retries`` and ``declared`` have the retry policies, limits and windows from the pump's code
    and settings.

    Where to look:

    - ``hinted`` has the (queue, priority) pairs of the wake-up notifications that the pump is
      acting on. They affect only where the store searches first.
    - ``announced`` has all pairs in which the pump knows of new jobs. That includes notifications
      that it has left to other pumps, and its own retries.
    - ``may_overlook_for`` lets the store make cheaper, partial searches for this long, if a
      complete search is slow. These may miss the jobs that appear with a due time in the past, or
      outside ``announced``. If the complete searches would still take over a twentieth of the time,
      the store waits longer between them. The result's ``next_due`` is then no later than the next
      complete search. The store may also overlook those jobs for this long while its claims find
      the dependents that its own reports have made due.

    For pumps that end after a few jobs:

    - Shares and limit keys take turns to start jobs. ``turn_offset``, from 0 to 1, says how far
      into that order the pump begins. Such pumps would otherwise all serve the same first few.
    - While a pump is still reading a large backlog of blocked jobs, it may lease jobs from behind
      that backlog. ``in_order`` forbids this, because an unread job might have to come first.

    Housekeeping, which is rewriting waiting jobs, for example to move blocked ones aside:

    - With less than full ``housekeeping``, the claim rewrites a small batch of jobs or none. Nor
      does it read a large backlog again just because it has run out of jobs.
    - ``awaiting_rekeying`` has the queue, priority and outdated limit key of jobs whose key a
      worker must correct before they can start. The claim passes over them, as long as that queue
      and priority have other jobs with a limit key or a share.

    Job types with ``batch``, for which one call of the function serves several jobs:

    - ``batch_sizes`` has the most jobs per call, by job type.
    - ``limit`` counts only the first job of each call. The claim may lease up to ``max_followers``
      further jobs for its calls.
    - ``passed_over`` has the job types for whose calls the pump has no capacity. The claim skips
      them as if they were paused. It may then overlook other jobs among their backlog for a while.
    - A job may be delayed so that its batch can fill. With ``ends_batch_waits``, a claim that finds
      nothing makes such jobs due. Its result is then not exhausted, so the pump claims again.
    """

    pump_id: UUID
    queues: tuple[str, ...]
    limit: int
    lease_duration: timedelta
    retries: RetryPolicies = field(default_factory=RetryPolicies)
    declared: DeclaredLimits = field(default_factory=DeclaredLimits)
    hinted: tuple[tuple[str, int], ...] = ()
    turn_offset: float = 0.0
    in_order: bool = False
    housekeeping: Housekeeping = Housekeeping.FULL
    awaiting_rekeying: frozenset[tuple[str, int, str | None]] = frozenset()
    may_overlook_for: timedelta = timedelta(0)
    announced: tuple[tuple[str, int], ...] = ()
    batch_sizes: Mapping[str, int] = {}
    max_followers: int = 0
    passed_over: tuple[str, ...] = ()
    ends_batch_waits: bool = False

    @property
    def size(self) -> int:
        """How many jobs one claim takes at most."""
        return min(self.limit, MAX_BATCH)


class ClaimResult(Struct, frozen=True, kw_only=True):
    """The store's result for a claim: the leased jobs, in claim order.

    ``exhausted`` means that the store searched everywhere and found fewer jobs than requested.
    ``next_due`` advises when to claim again. It is the earliest of these times, or ``None``:

    - ``now``, if due jobs were withheld by a concurrency limit, a lock or the batch size, or have a
      passed deadline that no sweep has handled.
    - The time of the next token, or the end of a hold, if these withhold due jobs.
    - The opening of a closed queue that has scheduled jobs.
    - The next due time in a requested queue that is not paused.

    In an exhausted result, ``next_opening`` is the earliest of these times that is after ``now``,
    or an earlier time at which to try again for a key that another queue is using.
    ``awaits_operator`` means that due jobs were withheld only by limits of 0, or by kept limits
    (``until="finished"``) whose slots all belong to waiting jobs.

    ``start_immediately`` has the leases of the jobs that must start without delay, because they
    count under a strict rate, or because other jobs wait for their key. ``strict_rates`` has those
    rates by lease. The functions of these jobs need permits: see ``Store.grant_permits``.
    ``charges`` has the starts that were counted under any rate, for refunds.

    ``housekeeping_took`` is the time that went into moving blocked and paused jobs aside, if any.
    ``needs_housekeeping`` means that a later claim would have more of that to do.
    ``may_have_overlooked`` means that the store has made use of ``ClaimRequest.may_overlook_for``.
    """

    jobs: tuple[LeasedJob, ...]
    exhausted: bool
    next_due: datetime | None
    clock: datetime
    next_opening: datetime | None = None
    start_immediately: frozenset[UUID] = frozenset()
    strict_rates: Mapping[UUID, tuple[StrictRate, ...]] = {}
    charges: Mapping[UUID, tuple[Charge, ...]] = {}
    awaits_operator: bool = False
    housekeeping_took: timedelta | None = None
    needs_housekeeping: bool = False
    may_have_overlooked: bool = False


class ReportResult(Struct, frozen=True, kw_only=True):
    """The result of a report: whether each outcome was recorded, in the same order."""

    rows: tuple[ReportedOutcome, ...]
    clock: datetime


class SweepResult(Struct, frozen=True, kw_only=True):
    """The result of a sweep.

    ``count`` rows were handled. If ``full`` is true, more may remain.
    """

    count: int
    full: bool
    clock: datetime
    #: Whether any pump has recorded a shutdown lock. Only ``settle`` says so, because it runs in
    #: each round of maintenance anyway. Pumps thus need no further query between deploys.
    has_shutdown_locks: bool = False


class ClaimFailedAfterReport(StoreError):
    """The error when a pump's outcomes were recorded, but its claim failed with ``fault``."""

    def __init__(self, answer: ReportResult, fault: StoreError) -> None:
        super().__init__(str(fault))
        self.answer = answer
        self.fault = fault
