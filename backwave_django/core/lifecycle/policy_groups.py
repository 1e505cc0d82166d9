"""Divides the jobs of one enqueue into groups that a store can insert together.

Jobs that join the line of a key take other steps than jobs with parents or other policies.
"""

from collections.abc import Sequence

from backwave_django.core.lifecycle.job import IfDuplicate, NewJob

#: Every enqueue inserts its groups in this order, so that two of them lock their keys alike.
_RANK_BY_POLICY = {IfDuplicate.WAIT: 1, IfDuplicate.SUPERSEDE: 2}


def group_by_policy(jobs: Sequence[NewJob]) -> list[Sequence[NewJob]]:
    """Return groups to insert one after the other. Jobs with one key keep their order."""
    if all(job.if_duplicate not in _RANK_BY_POLICY for job in jobs):
        return [jobs]
    groups: dict[tuple[int, int], list[NewJob]] = {}
    last_places: dict[str, tuple[int, int]] = {}
    for job in jobs:
        place = (0, 0)
        if job.unique_key is not None:
            rank = _RANK_BY_POLICY.get(job.if_duplicate, 0)
            last_round, last_rank = last_places.get(job.unique_key, place)
            # A job whose group precedes that of its key's last job waits for another round.
            place = last_places[job.unique_key] = (last_round + (rank < last_rank), rank)
        groups.setdefault(place, []).append(job)
    return [groups[place] for place in sorted(groups)]
