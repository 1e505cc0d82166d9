"""Finds the jobs that have shared one call of a job function with the ``batch`` option.

A call is named by its leader's ID and ``run``. While it runs, the followers' leases point to the
leader. Afterwards, the leader's outcome lists their IDs.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple
from uuid import UUID

from django.db.models import F, Q
from django.db.models.functions import Length

from backwave_django.conf import get_config
from backwave_django.core.errors import InvalidOption
from backwave_django.jobs.ids import parse_id
from backwave_django.models import Lease, Outcome

#: A follower's ID in hexadecimal, and a space.
_CHARS_PER_FOLLOWER: Final = 33
_MAX_RUN_DIGITS: Final = 9


class SharedCall(NamedTuple):
    """A call that served several jobs. Only its ``leader`` has its log."""

    leader: UUID
    run: int
    #: How many jobs it served, minus one.
    others: int

    @property
    def name(self) -> str:
        """The value of the filter ``call`` that selects its jobs."""
        return f"{self.leader}:{self.run}"


def read_ended_calls(outcomes: Sequence[Outcome]) -> dict[int, SharedCall]:
    """Return the shared call of each of a job's ``outcomes``, by the outcome's ID.

    This leaves out the attempts in which the job ran alone, and calls whose leader is deleted.
    """
    shared = [outcome for outcome in outcomes if outcome.leader]
    if not shared:
        return {}
    # A follower's outcome does not have the leader's run, but all outcomes of a call have the same
    # ``started_at``.
    of_leaders = Outcome.objects.using(get_config().database).filter(
        job_id__in={outcome.leader for outcome in shared if outcome.leader},
        started_at__in={outcome.started_at for outcome in shared},
        leader=F("job_id"),
    )
    rows = of_leaders.values_list("leader", "started_at", "run", Length("followers"))
    calls = {
        (leader, started_at): SharedCall(leader, run, (length + 1) // _CHARS_PER_FOLLOWER)
        for leader, started_at, run, length in rows
        if length
    }
    found = {outcome.pk: calls.get((outcome.leader, outcome.started_at)) for outcome in shared}
    return {outcome_id: call for outcome_id, call in found.items() if call}


def read_running_call(lease: Lease) -> SharedCall | None:
    """Return the call that a job with this lease is in, or ``None`` if the job runs alone."""
    leader = lease.leader or lease.job_id
    # There is a lease only for each running job, so this table does not grow.
    leases = Lease.objects.using(get_config().database)
    run = leases.filter(job_id=leader).values_list("run", flat=True).first()
    others = leases.filter(leader=leader).count()
    return SharedCall(leader, run, others) if run and others else None


def call_condition(name: str) -> Q:
    """Match the jobs of the call with this ``SharedCall.name``."""
    job, _colon, run = name.rpartition(":")
    if not (job and run.isdecimal() and len(run) <= _MAX_RUN_DIGITS):
        raise InvalidOption("call", name, "use the ID of its first job and that job's run: ID:1")
    leader = parse_id(job, option="call")
    alias = get_config().database
    leases = Lease.objects.using(alias)
    if leases.filter(job_id=leader, run=int(run)).exists():
        return Q(pk__in=[leader, *leases.filter(leader=leader).values_list("job_id", flat=True)])
    outcomes = Outcome.objects.using(alias).filter(job_id=leader, run=int(run))
    followers = outcomes.values_list("followers", flat=True).first() or ""
    return Q(pk__in=[leader, *map(UUID, followers.split())])
