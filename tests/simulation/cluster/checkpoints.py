"""Simulated job functions that save checkpoints, using the real checkpoint code.

A function makes one paid call, then writes its rows one by one, each in a checkpoint. A commit may
fail, or take effect without a response. The function then retries the same row, as careless code
would.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from datetime import timedelta
from typing import TYPE_CHECKING, Any, cast
from uuid import UUID

from backwave_django.core.driver import events as e
from backwave_django.core.driver.commands import CancelReason
from backwave_django.core.lifecycle.checkpoints import Checkpoint, FailureCounts
from backwave_django.core.signals import Cancelled, Released
from backwave_django.jobs.payload.codec import decode
from backwave_django.jobs.runtime.checkpoints import AttemptCheckpoints
from backwave_django.jobs.runtime.remembered_calls import RememberedCalls

if TYPE_CHECKING:
    from backwave_django.jobs.runtime.cancellation import AttemptSignals
    from tests.simulation.cluster.executions import Execution
    from tests.simulation.cluster.nodes import Node
    from tests.simulation.cluster.world import World
    from tests.simulation.oracles.observer import RunObserver

ROWS_PER_JOB = 5
CHARGE_CHECKPOINT = "charge"
#: The fractions of commits that fail, and that take effect without a response.
COMMIT_FAILURE_RATE, UNCONFIRMED_COMMIT_RATE = 0.05, 0.12


class LostConnectionError(Exception):
    """A statement got no response."""


def start_durable_function(world: World, node: Node, execution: Execution, seconds: float) -> None:
    """Start the waiting or checkpointing behaviour of an execution, if its job has any."""
    world.waiting.run(node, execution)
    if (
        execution.job.wire_name in world.plan.saving
        and execution.has_started
        and execution.transaction is None
    ):
        CheckpointingFunction(world, node, execution).begin(seconds)


class CheckpointingFunction:
    """One execution that saves checkpoints. It is also the store for ``AttemptCheckpoints``."""

    def __init__(self, world: World, node: Node, execution: Execution) -> None:
        self._world = world
        self._node = node
        self._body = execution
        self._generation = node.generation
        self._step_seconds = 0.0
        self._steps = 0
        #: The rows of the open transaction, and the roll that decides the fate of its commit.
        self._written_rows: list[int] = []
        self._commit_roll = 0.0
        self._checkpoints = AttemptCheckpoints(
            self, cast("AttemptSignals", self), failure_counts=execution.job.failure_counts
        )

    # The signals that the function gets from its pump

    @property
    def stopping(self) -> bool:
        return self._body.stopping

    @property
    def cancel_reason(self) -> CancelReason | None:
        return self._body.cancel_reason

    # The function's steps

    def begin(self, seconds: float) -> None:
        self._step_seconds = seconds / (ROWS_PER_JOB + 2)
        self._world.call_later(self._step_seconds, self._advance)

    def _advance(self) -> None:
        node, execution = self._node, self._body
        if (
            node.generation != self._generation
            or node.executions.get(execution.job.lease_id) is not execution
        ):
            return
        if not node.frozen:
            self._steps += 1
            try:
                if self._run_next_step():
                    return
            except Cancelled as stopped:
                self._world.record_situation(f"checkpoint: {type(stopped).__name__.lower()}")
                node.end_execution_now(
                    execution, "release" if isinstance(stopped, Released) else "cancel"
                )
                return
            except LostConnectionError:
                self._world.record_situation("checkpoint: tried again")
        self._world.call_later(self._step_seconds, self._advance)

    def _run_next_step(self) -> bool:
        """Run the next step. Return whether all steps are done."""
        job_id, observer = self._body.job.job_id, self._world.observer
        if self._steps == 1:
            calls = RememberedCalls(self._checkpoints)
            if (call := calls.begin(CHARGE_CHECKPOINT, site=(0,))).saved is None:
                with calls.track_execution(call):
                    observer.on_charge(job_id)
                calls.save_result(CHARGE_CHECKPOINT, self._body.job.run)
            return False
        row = self._checkpoints.position() or 0
        if row < ROWS_PER_JOB:
            with self._checkpoints.checkpoint(row + 1, None):
                self._written_rows.append(row)
        return bool(row >= ROWS_PER_JOB)

    # The checkpoint store

    @contextmanager
    def transaction(self) -> Iterator[None]:
        self._check_connection()
        self._written_rows.clear()
        self._commit_roll = self._world.plan.roll("commit", self._body.job.lease_id, self._steps)
        yield
        for row in self._written_rows:
            self._world.observer.on_row_committed(self._body.job.job_id, row)
        if self._written_rows and self._commit_roll < UNCONFIRMED_COMMIT_RATE:
            self._world.record_situation("checkpoint: committed without an answer")
            raise LostConnectionError

    def read(self, names=None):
        self._check_connection()
        return self._world.store.read_checkpoints(job_id=self._body.job.job_id, names=names)

    def raise_if_in_transaction(self):
        pass

    def pause_and_should_retry(self, _error, **_options):
        return False

    def save(self, checkpoint: Checkpoint, *, failure_counts: FailureCounts | None) -> bool:
        world, job, now = self._world, self._body.job, self._node.now()
        if self._commit_roll < COMMIT_FAILURE_RATE:
            raise LostConnectionError
        lease = world.store.tables.leases.get(job.lease_id)
        if lease is not None and world.store.tables.is_held(lease.id, lease.job_id):
            raise LostConnectionError  # the lock wait timed out
        saved: bool = world.observer.call_and_check(
            "Save",
            lambda: world.store.save_checkpoint(
                checkpoint,
                lease_id=job.lease_id,
                failure_counts=failure_counts,
                max_wait=timedelta(seconds=world.max_wait),
                now=now,
            ),
            now=now,
            node=self._node,
        )
        if saved and checkpoint.name == CHARGE_CHECKPOINT:
            world.observer.jobs_with_saved_charge.add(job.job_id)
        if saved and failure_counts is not None:
            world.record_situation("checkpoint: attempts counted anew")
            self._node.post_event(
                e.ProgressSaved(lease_id=job.lease_id, failure_counts=failure_counts)
            )
        return saved

    def _check_connection(self) -> None:
        world = self._world
        if world.faults.is_cut_off(self._node.number, world.time):
            raise LostConnectionError


def describe_position_mismatch(
    observer: RunObserver, job_id: UUID, saved: Checkpoint | None
) -> str:
    """Describe how a job's rows disagree with its saved position. Return "" if they agree."""
    position: Any = 0 if saved is None else decode(saved.value)
    rows = observer.rows[job_id]
    if rows == dict.fromkeys(range(position), 1):
        return ""
    return f"job {job_id.int} is at {position} and wrote {dict(rows)}"
