"""What a claim may leave behind, whatever its pump remembers.

These checks find the startable jobs in the tables, and share no code with the search for jobs.
"""

from typing import TYPE_CHECKING

from backwave_django.core.housekeeping import Housekeeping
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.limits.kept import keys_needed_to_start
from backwave_django.core.limits.keys import queue_key
from backwave_django.core.limits.subqueues import Subqueue
from tests.support.memory_store.claims import MemoryClaimTables, claimable_queues

if TYPE_CHECKING:
    from datetime import datetime

    from backwave_django.core.contract import ClaimRequest, ClaimResult
    from backwave_django.core.limits.capacity import Capacity
    from tests.simulation.cluster.nodes import Node
    from tests.simulation.cluster.world import World


def check_claim(
    world: World, node: Node, request: ClaimRequest, result: ClaimResult, *, now: datetime
) -> None:
    """Check that an exhausted claim leaves no job that could start.

    A claim that says that jobs are withheld asks for another poll, which must start them. In a
    large backlog, only a claim with full housekeeping promises that.
    """
    observations = node.observations
    observations.has_claimed |= bool(result.jobs)
    observations.is_exhausted = result.exhausted or (observations.is_exhausted and not result.jobs)
    if not result.exhausted:
        return
    left = find_startable_jobs(world, request, now=now)
    is_withheld = result.next_due is not None and result.next_due <= now
    overdue = left & observations.left_by_last_poll if is_withheld else left
    if is_withheld and request.housekeeping is not Housekeeping.FULL:
        overdue -= find_jobs_in_large_backlogs(world, request)
    observations.left_by_last_poll = left
    world.observer.require("exhausted-leaves-nothing", not overdue, f"{node}: jobs {overdue}")


def find_jobs_in_large_backlogs(world: World, request: ClaimRequest) -> set[int]:
    """Return the numbers of the jobs whose queue and priority the pump reads only in parts."""
    tables = world.store.tables
    large = {
        (queue, priority)
        for (pump_id, queue), cache in tables.claim_cache.queues.items()
        for priority, level in cache.levels.items()
        if pump_id == request.pump_id and level.discovery.is_large
    }
    scheduled = tables.unlocked_jobs(JobState.SCHEDULED)
    return {job.id.int for job in scheduled if (job.new.queue, job.new.priority) in large}


def find_startable_jobs(world: World, request: ClaimRequest, *, now: datetime) -> set[int]:
    """Return the numbers of the jobs that the pump of ``request`` could start."""
    tables = world.store.tables
    queues = claimable_queues(tables, request, now=now)
    view = MemoryClaimTables(tables, request, now=now)
    found = set()
    for job in tables.unlocked_jobs(JobState.SCHEDULED):
        new = job.new
        if new.queue not in queues or not view.is_claimable(job):
            continue
        subqueue = Subqueue(new.queue, -new.priority, new.share, new.limit_key)
        keys = (queue_key(new.queue), *keys_needed_to_start(new.limit_key))
        capacities = view.load_capacities(keys).values()
        for capacity in capacities:
            capacity.evaluate(clock=now)
        if all(count_slots_owed_to(subqueue, capacity) for capacity in capacities):
            found.add(job.id.int)
    return found


def count_slots_owed_to(subqueue: Subqueue, capacity: Capacity) -> int:
    """Return how many slots a pump must fill with jobs of ``subqueue``.

    A job may take a slot that is reserved for another share with the same key. But a pump that
    cannot run that share's job may also leave the slot to the pumps that can.
    """
    free = capacity.free_slots_for(subqueue)
    reservation = capacity.reservation
    if (
        reservation
        and reservation.is_for(subqueue)
        and reservation.waiter.subqueue.share != subqueue.share
    ):
        return max(free - 1, 0)
    return free
