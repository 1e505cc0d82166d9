"""Lines of jobs with one unique key: who is first, who waits, and whom a failure has stopped.

A line is a linked list. Each waiting job has a ``Dependency`` row of the kind "line", whose parent
is the job directly ahead of it.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple
from uuid import UUID

from django.db.models import Exists, OuterRef, Q, Subquery, UUIDField
from django.db.models.functions import Coalesce
from django.utils.translation import gettext as _

from backwave_django.conf import get_config
from backwave_django.core.errors import InvalidOption
from backwave_django.core.lifecycle.job import IfDuplicate
from backwave_django.core.lifecycle.states import JobState
from backwave_django.models import Dependency, Job
from backwave_django.monitor.migrations import RECENT_JOB_COLUMNS
from backwave_django.store.reads.job_order import MAY_HAVE_FAILURE

#: How far a line is read to find a job's position.
_MAX_POSITION: Final = 10_000
EXPIRED_IN_LINE: Final = Q(state=JobState.EXPIRED.value, if_duplicate=IfDuplicate.WAIT.value)


class Line(NamedTuple):
    """The first job of a line, and the positions of the others by ID. The first has position 1."""

    first: Job | None
    positions: dict[UUID, int]


def previous_in_line() -> Subquery:
    """Return an expression for the ID of the job directly ahead of a job, which may be NULL."""
    edges = Dependency.objects.filter(child_id=OuterRef("pk"), kind="line", settled=False)
    return Subquery(edges.values("parent_id")[:1], output_field=UUIDField())


def read_line(unique_key: str) -> Line:
    """Return the line of a unique key. Jobs far back in a very long line have no position."""
    jobs = Job.objects.using(get_config().database).filter(unique_key=unique_key, terminal_at=None)
    # Coalesce leaves the ID as it is. A sort by the bare ID would tempt the planner to walk the
    # primary key.
    linked = jobs.annotate(previous=previous_in_line()).order_by(Coalesce("pk", "pk"))
    first = linked.filter(previous=None).defer("payload", "output", *RECENT_JOB_COLUMNS).first()
    # A requeued job joins the end, so the IDs do not give the order.
    next_by_id = dict(linked.values_list("previous", "pk")[:_MAX_POSITION])
    positions: dict[UUID, int] = {}
    job_id = None if first is None else first.pk
    while job_id is not None:
        positions[job_id] = len(positions) + 1
        job_id = next_by_id.pop(job_id, None)
    return Line(first, positions)


def read_line_labels(jobs: Iterable[Job]) -> dict[UUID, str]:
    """Return the label "in line" for each of the jobs that waits in one, by job ID."""
    ids = [job.pk for job in jobs if job.state == JobState.AWAITING]
    edges = Dependency.objects.using(get_config().database).filter(kind="line", settled=False)
    return dict.fromkeys(
        edges.filter(child_id__in=ids).values_list("child_id", flat=True), _("in line")
    )


def stopped_by_condition(text: str) -> Q:
    """Match the dead letters of the failure ``TYPE:FINGERPRINT``, and what expired behind them."""
    wire_name, _colon, fingerprint = text.rpartition(":")
    if not (wire_name and fingerprint):
        raise InvalidOption(
            "stopped_by", text, "use a job type and a fingerprint: TYPE:FINGERPRINT"
        )
    is_dead = Q(
        state=JobState.DEAD_LETTERED.value, wire_name=wire_name, fingerprint=fingerprint.lower()
    )
    # These dead letters have the job's key, and ended while the job was waiting.
    died_ahead = Job.objects.filter(
        is_dead,
        unique_key=OuterRef("unique_key"),
        terminal_at__gte=OuterRef("created_at"),
        terminal_at__lte=OuterRef("terminal_at"),
    )
    # Under an OR, EXISTS cannot become a join, and would read the dead letters for each job.
    behind = Job.objects.filter(EXPIRED_IN_LINE, Exists(died_ahead)).values("pk")
    return (MAY_HAVE_FAILURE & is_dead) | (EXPIRED_IN_LINE & Q(pk__in=behind))
