"""The starts that a claim intends to make, before it has locked anything.

The backlog keeps one order of turns for the ready heads, and one for those behind each full key. A
plan merges the candidates from all these orders into one.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import count
from typing import NamedTuple

from backwave_django.core.claim.backlog import LevelBacklog
from backwave_django.core.claim.ledger import CapacityLedger
from backwave_django.core.claim.turns import NO_OWED_TURNS, OwedTurns, SubqueueHead, TurnOrder
from backwave_django.core.limits.subqueues import FIRST_POSITION, JobPosition, Subqueue


class PlannedStart(NamedTuple):
    """The planned start of one job of a subqueue.

    ``owed`` has the turns that are owed in its share afterwards.
    """

    subqueue: Subqueue
    keys: tuple[str, ...]
    owed: OwedTurns


class CapacityBudget:
    """Counts planned starts against the capacities of a ledger, without changing these.

    A key that the ledger has not measured yet is assumed to have capacity.
    """

    def __init__(self, ledger: CapacityLedger) -> None:
        self._capacities = ledger.capacities
        self._planned_starts: Counter[str] = Counter()

    def try_consume(self, subqueue: Subqueue, keys: Sequence[str]) -> bool:
        """Count one start if all of ``keys`` have capacity for it, and return whether they do."""
        for key in keys:
            capacity = self._capacities.get(key)
            if capacity and capacity.free_slots_for(subqueue) <= self._planned_starts[key]:
                return False
        for key in keys:
            self._planned_starts[key] += 1
        return True


def plan_starts(
    backlog: LevelBacklog,
    heads: Iterable[SubqueueHead],
    jobs: Mapping[Subqueue, Sequence[JobPosition]],
    ledger: CapacityLedger,
) -> Iterator[PlannedStart]:
    """Yield, in order, the starts that ``heads`` can make from their known ``jobs``.

    This plays the turns through on copies, so the backlog does not change. A subqueue drops out
    once one of its keys is full, or all its known jobs are planned.
    """
    order = _build_merged_turn_order(backlog, list(heads), ledger)
    budget = CapacityBudget(ledger)
    started: Counter[Subqueue] = Counter()
    while order:
        head = order.next
        subqueue = head.subqueue
        if not budget.try_consume(subqueue, head.keys):
            order.remove(head)
            continue
        started[subqueue] += 1
        yield PlannedStart(subqueue, head.keys, owed=order.record_start(head))
        if remaining_jobs := jobs[subqueue][started[subqueue] :]:
            order.set_oldest_job_position(head, remaining_jobs[0])
            head.has_more = len(remaining_jobs) > 1
        else:
            order.remove(head)


def _build_merged_turn_order(
    backlog: LevelBacklog, heads: list[SubqueueHead], ledger: CapacityLedger
) -> TurnOrder:
    """Put copies of ready and blocked subqueues into one order.

    The turn numbers of a backlog's orders say when each share, key and subqueue last started a job.
    Adding the copies in that sequence puts whoever has waited longest first. Each share then gets
    the turns that it owes in the backlog.
    """
    # A share or a key can be in several of the backlog's orders. Its latest turn in any counts.
    share_turns: Counter[str] = Counter()
    key_turns: Counter[tuple[str, str | None]] = Counter()
    shares = {
        head: backlog.turn_order_containing(head).shares[head.subqueue.share] for head in heads
    }
    for head, share in shares.items():
        share_name = head.subqueue.share
        key = head.round_robin_key
        share_turns[share_name] = max(share_turns[share_name], share.turn)
        key_turns[share_name, key] = max(key_turns[share_name, key], share.by_turn[key].turn)

    def last_turns(head: SubqueueHead) -> tuple[int, int, int]:
        share_name = head.subqueue.share
        return share_turns[share_name], key_turns[share_name, head.round_robin_key], head.turn

    order = TurnOrder(count())
    for head in sorted(heads, key=last_turns):
        if _has_reserved_or_owed_slot(backlog, head, ledger):
            # The earliest possible position makes this copy the oldest in its share.
            order.add(SubqueueHead(head.subqueue, head.keys, FIRST_POSITION, head.turn))
        else:
            # A start owes a turn if its subqueue has more jobs, or if other subqueues have the same
            # first key. Those others may be missing from ``heads``, so ask the backlog. Its answer
            # becomes the copy's ``has_more``, from which the new order then derives the same debt.
            owes_turn_after_start = shares[head].owes_turn_after_start(head)
            order.add(
                SubqueueHead(head.subqueue, head.keys, head.first, head.turn, owes_turn_after_start)
            )
    for share_name, share in order.shares.items():
        # A short-lived pump begins as if some turns were already owed: ``owed_at_first``. That
        # applies only to a share whose oldest subqueue can owe a turn, as noted above.
        default = backlog.owed_at_first if share.by_age[0].has_more else NO_OWED_TURNS
        share.owed = backlog.owed_turns.get(share_name, default)
    return order


def _has_reserved_or_owed_slot(
    backlog: LevelBacklog, head: SubqueueHead, ledger: CapacityLedger
) -> bool:
    """Return whether a subqueue is entitled to the next slot.

    The slot is either reserved for it, or owed to it by the other subqueues that wait for its key.
    """
    for key in head.keys:
        capacity = ledger.capacities.get(key)
        if capacity and capacity.reservation and capacity.reservation.is_for(head.subqueue):
            return True
    if head.blocked_by is None:
        return False
    share = backlog.turn_order_containing(head).shares[head.subqueue.share]
    # A subqueue that is next without being the oldest is being given a turn that it is owed.
    return share.next is head and share.by_age[0] is not head
