"""Calls of batch functions: the reference store's tables, as ``core.claim.calls`` writes them."""

from backwave_django.core.lifecycle.batches import (
    INTERRUPTIONS_BEFORE_RUNNING_ALONE,
    add_batch_wait,
)
from backwave_django.core.lifecycle.states import JobState


class MemoryCallTables:
    """``CallTables`` over the reference store. ``lease`` leases one job."""

    def __init__(self, tables, lease, *, now):
        self._tables = tables
        self._lease = lease
        self._now = now

    def join_leases(self, leaders):
        for lease_id, leader in leaders.items():
            lease = self._tables.leases[lease_id]
            lease.leader, lease.limit_key = leader, None

    def lease_followers(self, calls):
        for call in calls:
            scheduled = self._tables.by_state[JobState.SCHEDULED].values()
            candidates = [job for job in scheduled if self._may_follow(job, call)]
            for job in sorted(candidates, key=lambda job: (job.due_at, job.id)):
                if not call.try_make_room(
                    items=job.new.batch_items, size=len(job.new.payload.encode())
                ):
                    break
                job.due_at = min(job.due_at, self._now)
                follower = self._lease(job)
                self.join_leases({follower.lease_id: call.leader.job_id})
                call.followers.append(follower)

    def _may_follow(self, job, call):
        new, now = job.new, self._now
        cohort = (new.batch_key, new.queue, -new.priority, job.spent, job.lost, new.limit_key)
        return (
            cohort == call.cohort
            and (job.due_at, job.id) > (call.leader.due_at, call.leader.job_id)
            and job.due_at <= (now if job.run else call.latest_due_time(now=now))
            and (job.deadline is None or job.deadline > now)
            and job.interrupted < INTERRUPTIONS_BEFORE_RUNNING_ALONE
            and not self._tables.is_held(job.id)
        )


def end_batch_waits(tables, queues, *, now):
    """Make the jobs due that only wait for their batches. Return whether there were any."""
    waiting = [
        job
        for job in tables.by_state[JobState.SCHEDULED].values()
        if job.new.queue in queues
        and job.run == 0
        and now < job.due_at <= add_batch_wait(now, job.new.batch_key)
        and not tables.is_held(job.id)
    ]
    for job in waiting:
        job.due_at, job.shelf = now, None
    return bool(waiting)
