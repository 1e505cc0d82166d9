"""How long a stopping pump waits for the ``on_commit`` callbacks of atomic jobs.

An atomic job's commit ends its lease, so the pump has nothing to renew or to report. But the
callbacks still run, and nothing would repeat them. So the pump stays for up to its shutdown
timeout. In a drain, that time counts from the request. If the pump stops by itself, it counts from
when only callbacks remain.

Only a claim can show that no job is left, and callbacks may hold every slot. So once they have done
that for the whole timeout, a pump that stops when idle claims one job without a slot. If it gets
one, it releases that job, and waits for a slot for any length of time, as it does behind a job.
With one slot, and the default timeout::

    0 s    The job commits. Its callback hangs, and keeps the slot.
    30 s   The pump claims without a slot. If no job is due, it exits.
           Otherwise it releases the job that it got, and waits for the callback.

A worker announces a commit only afterwards, so a heartbeat may miss the lease first. An atomic job
that seems to have lost its lease is therefore *in doubt* for a moment, and keeps the pump too.
"""

from collections.abc import Iterable, Iterator
from datetime import datetime, timedelta
from typing import Final
from uuid import UUID

#: How long a worker may take to announce a commit, after a heartbeat has missed the lease.
MAX_TIME_IN_DOUBT: Final = timedelta(seconds=1)


class CallbackWait:
    """The attempts whose callbacks may be running. It is true while there are any."""

    def __init__(self) -> None:
        #: The leases of the attempts that have committed, and have not ended.
        self.committed: set[UUID] = set()
        #: Whether a claim has found a job that must wait for a callback's slot.
        self.is_blocking_jobs = False
        self._in_doubt_until: dict[UUID, datetime] = {}
        self._gives_up_at: datetime | None = None

    def __bool__(self) -> bool:
        return bool(self.committed or self._in_doubt_until)

    def record_doubts(self, lease_ids: Iterable[UUID], *, now: datetime) -> None:
        """Record that a heartbeat has missed the leases of jobs that may have committed."""
        for lease_id in lease_ids:
            self._in_doubt_until[lease_id] = now + MAX_TIME_IN_DOUBT

    def record_end(self, lease_id: UUID) -> None:
        """Stop waiting for an attempt that has ended."""
        self.is_blocking_jobs = False
        self.committed.discard(lease_id)
        self._in_doubt_until.pop(lease_id, None)

    def drop_expired_doubts(self, *, now: datetime) -> None:
        """Stop waiting for the announcements that are overdue."""
        self._in_doubt_until = {
            lease_id: until for lease_id, until in self._in_doubt_until.items() if now < until
        }

    def start_countdown(self, *, until: datetime) -> None:
        """Give up on the callbacks at ``until``, unless a countdown is already running."""
        self._gives_up_at = self._gives_up_at or until

    def cancel_countdown(self) -> None:
        """Wait for any length of time again, because the pump has found other work."""
        self._gives_up_at = None

    def has_run_out(self, *, now: datetime) -> bool:
        """Return whether the countdown is over."""
        return self._gives_up_at is not None and self._gives_up_at <= now

    def iter_deadlines(self, *, now: datetime) -> Iterator[datetime]:
        """Iterate over the times at which the pump may have to stop waiting."""
        yield from self._in_doubt_until.values()
        if self._gives_up_at is not None and now < self._gives_up_at:
            yield self._gives_up_at

    def shift_deadlines(self, delta: timedelta) -> None:
        """Shift the stored times after the clock was set back."""
        for lease_id in self._in_doubt_until:
            self._in_doubt_until[lease_id] += delta
        if self._gives_up_at is not None:
            self._gives_up_at += delta
