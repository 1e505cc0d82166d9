"""Finds the jobs that have shared one call of a job function with the ``batch`` option.

While a call runs, the followers' leases point to the leader. Afterwards, all its outcomes have the
same ``leader`` and ``started_at``. A call is named by the ID and the ``run`` of any of its jobs.
"""

from collections.abc import Sequence
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from django.db.models import Q
from django.db.models.functions import Length

from backwave_django.conf import get_config
from backwave_django.core.errors import InvalidOption
from backwave_django.jobs.ids import parse_id
from backwave_django.models import Lease, Outcome

#: A follower's ID in hexadecimal, and a space.
_CHARS_PER_FOLLOWER: Final = 33
_MAX_RUN_DIGITS: Final = 9


class SharedCall(NamedTuple):
    """A call that served several jobs."""

    #: The value of the filter ``call`` that selects its jobs.
    name: str
    #: The job that has the call's log, or ``None`` if that job has been deleted.
    leader: UUID | None
    #: How many jobs it served, minus one, or ``None`` if that is not stored.
    others: int | None


def read_ended_calls(outcomes: Sequence[Outcome]) -> dict[int, SharedCall]:
    """Return the shared call of each of a job's ``outcomes`` that has one, by the outcome's ID."""
    shared = [outcome for outcome in outcomes if outcome.leader]
    if not shared:
        return {}
    of_leaders = Outcome.objects.using(get_config().database).filter(
        job_id__in={outcome.leader for outcome in shared if outcome.leader},
        started_at__in={outcome.started_at for outcome in shared},
    )
    rows = of_leaders.values_list("job_id", "started_at", Length("followers"))
    lengths: dict[tuple[UUID | None, datetime | None], int | None] = {}
    for leader, started_at, length in rows:
        # In a harness, the leader's next attempt may start at the same instant.
        lengths[leader, started_at] = lengths.get((leader, started_at)) or length
    calls = {}
    for outcome in shared:
        key = (outcome.leader, outcome.started_at)
        length = lengths.get(key)
        calls[outcome.pk] = SharedCall(
            f"{outcome.job_id}:{outcome.run}",
            outcome.leader if key in lengths else None,
            (length + 1) // _CHARS_PER_FOLLOWER if length else None,
        )
    return calls


def read_running_call(lease: Lease) -> SharedCall | None:
    """Return the call that a job with this lease is in, or ``None`` if the job runs alone."""
    leader = lease.leader or lease.job_id
    # There is a lease only for each running job, so this table does not grow.
    others = Lease.objects.using(get_config().database).filter(leader=leader).count()
    return SharedCall(f"{lease.job_id}:{lease.run}", leader, others) if others else None


def call_condition(name: str) -> Q:
    """Match the jobs of the call with this ``SharedCall.name``."""
    job, _colon, run = name.rpartition(":")
    if not (job and run.isdecimal() and len(run) <= _MAX_RUN_DIGITS):
        raise InvalidOption("call", name, "use the ID of one of its jobs and that job's run: ID:1")
    job_id = parse_id(job, option="call")
    alias = get_config().database
    leases, outcomes = Lease.objects.using(alias), Outcome.objects.using(alias)
    if lease := leases.filter(job_id=job_id, run=int(run)).only("leader").first():
        leader = lease.leader or job_id
        return Q(pk__in=[leader, *leases.filter(leader=leader).values_list("job_id", flat=True)])
    if outcome := outcomes.filter(job_id=job_id, run=int(run)).only("leader", "started_at").first():
        leader = outcome.leader or job_id
        of_call = outcomes.filter(leader=leader, started_at=outcome.started_at)
        return Q(pk__in=[leader, *of_call.values_list("job_id", flat=True)])
    return Q(pk=job_id)
