"""The worker's side of an atomic job: it sends statements whose responses may get lost.

Like a real worker, it lets ``core.driver.atomic`` interpret each response. It can lose its session
without noticing, and the session can outlive the worker.
"""

import math
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from backwave_django.core.driver import atomic
from backwave_django.core.driver import events as e
from backwave_django.core.driver.commands import CancelReason
from backwave_django.core.lifecycle.outcomes import Outcome, ReportedOutcome
from tests.simulation.cluster.executions import SAMPLE_FAILURE
from tests.simulation.cluster.statements import (
    REFUSAL_SECONDS,
    InFlightStatement,
    StatementEffect,
)

if TYPE_CHECKING:
    from tests.simulation.cluster.executions import Execution
    from tests.simulation.cluster.nodes import Node
    from tests.simulation.cluster.world import World

#: The fraction of sessions that survive when their node is cut off.
SESSION_SURVIVAL_RATE = 0.5
#: How long the callbacks of a job take, and how long its worker takes to announce them.
CALLBACK_SECONDS = (0.01, 2.0, 2.0, 14.0)
ANNOUNCEMENT_SECONDS = (0.0, 0.0, 0.4)
ROLLBACK_REASONS = {
    e.AttemptReleased: "abandoned",
    e.AttemptCancelled: "cancelled",
    e.AttemptSnoozed: "snoozed",
}


def begin_if_atomic(world: World, node: Node, execution: Execution, seconds: float) -> float:
    """Begin the transaction if the job is atomic. Return how long the execution takes."""
    if execution.job.wire_name not in world.plan.atomic or not execution.has_started:
        return seconds
    nth = node.round_trip_counts["Begin"]
    node.round_trip_counts["Begin"] += 1
    refused = world.faults.round_trip_fault(node.number, "Begin", nth) == "before"
    if refused or world.faults.is_cut_off(node.number, world.time):
        world.record_situation("atomic: could not begin")
        execution.kind = "no transaction"
        return REFUSAL_SECONDS
    execution.transaction = Transaction(world, node, execution)
    return seconds


class Transaction:
    """The statements that the worker of an atomic job sends after the function has ended."""

    def __init__(self, world: World, node: Node, execution: Execution) -> None:
        self._world = world
        self._node = node
        self._body = execution
        self._generation = node.generation
        self._session = world.sessions.begin(execution.job)
        self._commit: InFlightStatement | None = None
        self._deferred_callback: Callable[[], object] | None = None
        #: Whether the function has ended, so that only the worker's statements are left.
        self.is_finalizing = False
        #: The virtual time at which the worker sent the commit.
        self.commit_sent_at = math.inf
        self.has_committed = self._has_announced_commit = False

    @property
    def has_timed_out_unannounced(self) -> bool:
        """Whether the job has timed out, and its pump knows of no commit."""
        return self._body.cancel_reason is CancelReason.TIMEOUT and not self._has_announced_commit

    def finalize(self) -> None:
        """Apply the outcome of a function that has returned or raised, or roll back its writes."""
        execution, world, now = self._body, self._world, self._node.now()
        self.is_finalizing = True
        end_event = execution.build_end_event(now=now)
        timed_out = execution.cancel_reason is CancelReason.TIMEOUT
        outcome = atomic.decide_commit_or_rollback(
            end_event, job=execution.job, counts=not (execution.discarded or timed_out), now=now
        )
        if not isinstance(outcome, Outcome):
            reason = "timed out" if timed_out else ROLLBACK_REASONS.get(type(outcome), "failed")
            world.record_situation(f"atomic: {reason}, rolled back")
            self._roll_back_and_report(outcome)
            return
        world.observer.on_execution_ended(execution, end_event)
        apply_outcome = partial(self._session.apply_outcome, outcome, max_wait=world.max_wait)
        self._build_statement(
            "Fence", apply_outcome, partial(self._on_outcome_applied, outcome)
        ).send()

    def _on_outcome_applied(self, outcome: Outcome, row: ReportedOutcome | None) -> None:
        if row is None:
            self._world.record_situation("atomic: given back unapplied")
            self._roll_back_and_report(
                atomic.release_event_for_outcome(outcome, failure=SAMPLE_FAILURE)
            )
            return
        release_event = atomic.release_event_if_unrecorded(outcome, row)
        if release_event is not None:
            self._world.record_situation("atomic: stale, rolled back")
            self._roll_back_and_report(release_event)
            return
        commit = partial(self._session.commit, node=self._node, now=self._node.now())
        self._commit = self._build_statement("Commit", commit, self._on_commit_response)
        self.commit_sent_at = self._world.time
        self._commit.send()

    def _on_commit_response(self, response: bool | None) -> None:  # noqa: FBT001 - an answer, not an option
        plan, job = self._world.plan, self._body.job
        if not response:
            self._check_commit()
        elif plan.roll("has callbacks", job.job_id.int) < plan.callbacks:
            self.has_committed = True
            self._continue_after(ANNOUNCEMENT_SECONDS, self._announce_callbacks)
        else:
            self._report_success()

    def _announce_callbacks(self) -> None:
        if self._body.discarded:
            self._world.record_situation("atomic: lease missed before the announcement")
        self._has_announced_commit = True
        self._node.post_event(e.CallbacksBegan(lease_id=self._body.job.lease_id))
        self._continue_after(CALLBACK_SECONDS, self._report_success)

    def _continue_after(self, choices: Sequence[float], step: Callable[[], object]) -> None:
        """Take the worker's next step after one of these delays, unless its process has ended."""
        roll = self._world.plan.roll("callbacks", self._body.job.job_id.int, choices)
        seconds = choices[int(roll * len(choices))]
        self._world.call_later(seconds, partial(self._deliver_response, lambda _: step(), None))

    def _report_success(self) -> None:
        self._report_end(e.AttemptCommitted(lease_id=self._body.job.lease_id), is_committed=True)

    def _check_commit(self) -> None:
        """Ask on another connection whether the commit took effect."""
        job = self._body.job
        query = partial(self._world.store.has_run_succeeded, job_id=job.job_id, run=job.run)
        statement = InFlightStatement(
            self._world,
            self._node,
            "Look",
            lambda reply: reply(query()),
            on_response=partial(self._deliver_response, self._on_commit_checked),
            on_abandoned=lambda: None,
            is_lost=lambda: False,
        )
        statement.send()

    def _on_commit_checked(self, recorded: bool | None) -> None:  # noqa: FBT001 - as above
        result = {None: "not seen", True: "committed", False: "not committed"}[recorded]
        self._world.record_situation(f"atomic: answer lost, {result}")
        is_committed, lease_id = bool(recorded), self._body.job.lease_id
        end_event = atomic.resolve_unconfirmed_commit(
            lease_id,
            started_at=self._body.started_at,
            recorded=is_committed,
            failure=SAMPLE_FAILURE,
        )
        self._report_end(end_event, is_committed=is_committed)

    def _roll_back_and_report(self, end_event: e.ReportableAttemptEnd) -> None:
        self._disconnect()
        self._world.observer.on_execution_ended(self._body, end_event)
        self._report_end(end_event, is_committed=False)

    def _report_end(self, end_event: e.AttemptEnded, *, is_committed: bool) -> None:
        """Report the end to the pump. ``is_committed`` means that the commit is confirmed."""
        lease_id = self._body.job.lease_id
        if is_committed:
            self._node.observations.committed.add(lease_id)
            if self._body.cancel_reason is CancelReason.TIMEOUT:
                self._world.record_situation("atomic: committed past its time-out")
        del self._node.executions[lease_id]
        self._node.post_event(end_event)

    # Its process and its session

    def on_process_killed(self) -> None:
        """Handle the death of the worker's process."""
        # A commit that was sent may take effect all the same.
        if self._commit is None or not self._commit.was_sent:
            self._world.record_situation("atomic: killed before its commit")
            self._disconnect()

    def thaw(self) -> None:
        """Deliver the response that arrived while the process was frozen."""
        callback, self._deferred_callback = self._deferred_callback, None
        if callback is not None:
            callback()

    def _build_statement(
        self, kind: str, effect: StatementEffect, callback: Callable[[Any], object]
    ) -> InFlightStatement:
        return InFlightStatement(
            self._world,
            self._node,
            kind,
            effect,
            on_response=partial(self._deliver_response, callback),
            on_abandoned=self._disconnect,
            is_lost=self._session_is_lost,
        )

    def _deliver_response(self, callback: Callable[[Any], object], response: Any) -> None:
        if self._generation != self._node.generation:
            return
        if self._node.frozen:
            # The end of another job that thaws first may end the process.
            self._deferred_callback = partial(self._deliver_response, callback, response)
        else:
            callback(response)

    def _session_is_lost(self) -> bool:
        """Whether the database has ended the session, or the network has lost it."""
        world, number, since = self._world, self._node.number, self._session.began_at
        was_cut_off = world.faults.was_cut_off(number, begins=since, ends=world.time)
        if was_cut_off and world.plan.roll("session", number, since) >= SESSION_SURVIVAL_RATE:
            self._session.roll_back()
        if self._session.is_closed:
            world.record_situation("atomic: session lost")
        return self._session.is_closed

    def _disconnect(self) -> None:
        """Let the database notice that the client is gone, immediately or after its timeout."""
        world = self._world
        if world.faults.is_cut_off(self._node.number, world.time):
            world.call_later(world.max_wait, self._session.roll_back)
        else:
            self._session.roll_back()
