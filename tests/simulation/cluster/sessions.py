"""Open transactions, as the database sees them: their writes and their row locks.

When an outcome is applied in a transaction, its rows stay locked until the transaction ends, and
other sessions see their old values. A job function's write reaches the ledger only at the commit.
"""

from collections.abc import Callable
from datetime import datetime
from typing import TYPE_CHECKING
from uuid import UUID

from backwave_django.core.contract import ReportResult
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.outcomes import Outcome, ReportedOutcome, ReportStatus

if TYPE_CHECKING:
    from tests.simulation.cluster.nodes import Node
    from tests.simulation.cluster.world import World

#: How often a statement that waits for a locked row checks it again.
LOCK_POLL_SECONDS = 0.1


class OpenSessions:
    """The open transactions of atomic jobs, and the rows that they lock."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._open: dict[int, Session] = {}
        self.locked_rows: set[UUID] = set()

    def begin(self, job: LeasedJob) -> Session:
        session = Session(self._world, job)
        self._open[id(session)] = session
        return session

    def forget(self, session: Session) -> None:
        self._open.pop(id(session), None)

    def roll_back_all(self) -> None:
        """Roll back all open transactions, because the database has stopped."""
        for session in tuple(self._open.values()):
            session.roll_back()


class Session:
    """One transaction. The job function has written in it before any other statement arrives."""

    def __init__(self, world: World, job: LeasedJob) -> None:
        self._world = world
        self._rows: tuple[UUID, ...] = ()
        self._locked_at = 0.0
        self._held_before: tuple[float, ...] = ()
        self.began_at = world.time
        self.job_id, self.lease_id = job.job_id, job.lease_id
        self._run = job.run
        self.outcomes: tuple[Outcome, ...] = ()
        self.is_closed = False

    def apply_outcome(
        self,
        outcome: Outcome,
        *,
        max_wait: float,
        reply: Callable[[ReportedOutcome | None], object],
    ) -> None:
        """Apply an outcome under its lease. Reply with the result, or ``None`` after a timeout."""
        world = self._world
        lease = world.store.tables.leases.get(outcome.lease_id)
        if self.is_closed or max_wait < 0:
            reply(None)
        elif lease is None:
            reply(ReportedOutcome(outcome.lease_id, ReportStatus.STALE))
        elif world.store.tables.is_held(lease.id, lease.job_id):
            remaining_wait = max_wait - LOCK_POLL_SECONDS
            world.record_situation("atomic: waited for a lock")
            world.call_later(
                LOCK_POLL_SECONDS,
                lambda: self.apply_outcome(outcome, max_wait=remaining_wait, reply=reply),
            )
        else:
            self.outcomes = (outcome,)
            self._lock(lease.id, lease.job_id)
            reply(ReportedOutcome(outcome.lease_id, ReportStatus.APPLIED, outcome.state))

    def commit(self, *, node: Node, now: datetime, reply: Callable[[bool | None], object]) -> None:
        """Make the function's write and the outcome visible at the same time."""
        if self.is_closed:
            reply(None)
            return
        self._close()
        self._world.observer.call_and_check(
            "Commit", lambda: self._apply_commit(now), now=now, node=node, request=self
        )
        reply(True)  # noqa: FBT003 - an answer, not an option

    def _apply_commit(self, now: datetime) -> ReportResult:
        store = self._world.store
        self._world.observer.ledger[self.job_id][self._run] += 1
        rows = [
            store.report_in_transaction(outcome, max_wait=None, now=now)
            for outcome in self.outcomes
        ]
        return ReportResult(rows=tuple(rows), clock=self._world.database_clock())

    def roll_back(self) -> None:
        """Discard the transaction, unless it has ended."""
        if not self.is_closed:
            self._close()

    def _close(self) -> None:
        self.is_closed = True
        self._world.sessions.forget(self)
        self._unlock()

    def _lock(self, *rows: UUID) -> None:
        observer = self._world.observer
        self._rows, self._locked_at = rows, self._world.time
        self._held_before = tuple(observer.held_until.get(row, -1e9) for row in rows)
        for row in rows:
            self._world.store.hold(row)
            observer.held_until[row] = float("inf")
        self._world.sessions.locked_rows.update(rows)

    def _unlock(self) -> None:
        world = self._world
        # A lock excuses the delays of other pumps only if it was held for a long time.
        was_held_long = world.time - self._locked_at > world.max_wait
        for row, before in zip(self._rows, self._held_before, strict=True):
            world.store.release(row)
            world.observer.held_until[row] = world.time if was_held_long else before
        world.sessions.locked_rows.difference_update(self._rows)
        self._rows, self._held_before = (), ()
