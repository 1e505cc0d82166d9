"""A job's checkpoints, fenced by its lease, on Django's connection of the job's thread."""

from __future__ import annotations

from contextlib import ExitStack, contextmanager, suppress
from typing import TYPE_CHECKING

from django.db import Error as DatabaseError

from backwave_django.core.errors import InsideTransaction, StoreError
from backwave_django.store.opening import project_transaction

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence
    from datetime import datetime
    from uuid import UUID

    from backwave_django.core.jobs.checkpoints import Checkpoint, Setbacks
    from backwave_django.pumps.attempts.assignment import Assignment
    from backwave_django.pumps.attempts.atomic import AtomicRunner


class LeasedCheckpoints:
    """The checkpoint store of one attempt."""

    def __init__(self, assignment: Assignment, transactions: AtomicRunner) -> None:
        self._assignment = assignment
        self._store = transactions.open_store()
        self._clock = transactions.clock
        self._max_wait = transactions.max_wait
        #: The value of the open transaction, and the setbacks that count if it is rolled back.
        self._uncommitted: tuple[Checkpoint, Setbacks] | None = None

    @contextmanager
    def transaction(self) -> Iterator[None]:
        """Open a durable transaction. Raises ``InsideTransaction`` inside another one."""
        try:
            with self._durable_transaction():
                yield
        except BaseException:
            # Without this, a job whose commit always fails would never run out of attempts.
            if self._uncommitted is not None and not self._is_committed(self._uncommitted[0]):
                self._assignment.recount(self._uncommitted[1])
            raise
        finally:
            self._uncommitted = None

    def _is_committed(self, checkpoint: Checkpoint) -> bool:
        with suppress(StoreError, DatabaseError):
            found = self.load(checkpoint.name)
            return found is not None and found.saves > checkpoint.saves
        return False

    @contextmanager
    def _durable_transaction(self) -> Iterator[None]:
        with ExitStack() as stack:
            try:
                stack.enter_context(project_transaction(self._store.executor, durable=True))
            except RuntimeError as error:
                raise InsideTransaction(
                    "checkpoints, remembered calls and waits commit by themselves: use them "
                    "outside transaction.atomic(), and not in a job with atomic=True"
                ) from error
            yield

    def load(self, name: str) -> Checkpoint | None:
        """Return a saved value, or ``None``."""
        return self._store.load_checkpoint(job_id=self._assignment.job.job_id, name=name)

    def now(self) -> datetime:
        """Return the time by the pump's clock."""
        return self._clock.now()

    def await_jobs(self, gathered: Sequence[UUID]) -> None:
        """Make these jobs the parents of this one, in the open transaction."""
        self._store.await_jobs(self._assignment.job.job_id, gathered)

    def save(self, checkpoint: Checkpoint, *, setbacks: Setbacks | None) -> bool:
        """Save a value, fenced by the lease. Return false if it must not be committed."""
        saved = self._store.save_checkpoint(
            checkpoint,
            lease_id=self._assignment.job.lease_id,
            setbacks=setbacks,
            max_wait=self._max_wait,
            now=self._clock.now(),
        )
        if saved:
            self._uncommitted = checkpoint, self._assignment.job.setbacks
            self._assignment.saved(setbacks)
        return saved
