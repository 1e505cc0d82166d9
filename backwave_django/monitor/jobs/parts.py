"""The progress of a job's parts.

The checkpoint of a gather lists the IDs of its parts. The gather is *discarded* if that checkpoint
has been deleted, as by a requeue from the beginning. In the edges of a gather, the parts are the
parents.
"""

import re
from collections.abc import Collection
from typing import Any, Final, NamedTuple
from uuid import UUID

from django.db.models import Count, OuterRef, QuerySet, Subquery

from backwave_django.conf import get_config
from backwave_django.core.lifecycle.checkpoints import WaitKind
from backwave_django.core.lifecycle.states import REQUEUEABLE_STATES, TERMINAL_JOB_STATES, JobState
from backwave_django.core.lifecycle.workflows import FAILED_STATES
from backwave_django.models import Checkpoint, Dependency, Job

_MAX_LISTED_PARTS: Final = 10
_JOB_ID_PATTERN: Final = re.compile(r"[0-9a-f]{32}")
#: A gather saves a JSON list, in which each ID takes 32 digits, two quotes and a comma.
_LISTED_JOB_ID_LENGTH: Final = 35
#: The states that need attention come first.
_STATE_ORDER: Final = sorted(
    JobState,
    key=lambda state: (
        state not in FAILED_STATES,
        state not in REQUEUEABLE_STATES,
        state is not JobState.LEASED,
        state is JobState.SUCCEEDED,
    ),
)


class PartsProgress(NamedTuple):
    """The number of a job's parts in each state, and a few of them, with failed ones first."""

    counts: dict[JobState, int]
    listed: list[Job]

    @property
    def total(self) -> int:
        """The number of parts."""
        return sum(self.counts.values())

    @property
    def finished(self) -> int:
        """The number of parts that are over, successfully or not."""
        return sum(self.counts.get(state, 0) for state in TERMINAL_JOB_STATES)


def read_current_part_ids(job_ids: Collection[UUID]) -> set[str]:
    """Return the hexadecimal IDs of these jobs' parts, except those of discarded gathers."""
    gathers = Checkpoint.objects.using(get_config().database).filter(
        job_id__in=job_ids, name__startswith=WaitKind.GATHER.prefix
    )
    return set(find_part_ids(" ".join(gathers.values_list("value", flat=True))))


def find_part_ids(value: str) -> list[str]:
    """Return the hexadecimal IDs in the value of a gather's checkpoint."""
    return _JOB_ID_PATTERN.findall(value)


def count_part_ids(*, value_length: int) -> int:
    """Return how many IDs the checkpoint of a gather lists, without reading its value."""
    return value_length // _LISTED_JOB_ID_LENGTH


def has_any_parts(job_ids: Collection[UUID]) -> bool:
    """Return whether any of the jobs has gathered others."""
    edges = Dependency.objects.using(get_config().database)
    return edges.filter(child_id__in=job_ids, kind="gather").exists()


def count_parts(job_id: UUID) -> dict[JobState, int]:
    """Return the number of a job's own parts in each state that has any."""
    return _count_states(_select_part_edges(job_id))


def read_parts_progress(job_id: UUID) -> PartsProgress | None:
    """Return the progress of a job's own parts, or ``None`` if it has none."""
    edges = _select_part_edges(job_id)
    if not (counts := _count_states(edges)):
        return None
    first: list[UUID] = []
    for state in counts:
        ids = edges.filter(state=state.value).values_list("parent_id", flat=True)
        first += sorted(ids[: _MAX_LISTED_PARTS - len(first)])
    columns = ("wire_name", "state", "fingerprint", "terminal_at")
    jobs = Job.objects.using(get_config().database).only(*columns).in_bulk(first)
    return PartsProgress(counts, [jobs[part] for part in first if part in jobs])


def _select_part_edges(job_id: UUID) -> QuerySet[Any]:
    """Return the dependencies of a job on its current parts, with the ``state`` of each part."""
    edges = Dependency.objects.using(get_config().database).filter(child_id=job_id, kind="gather")
    if not (current := read_current_part_ids([job_id])):
        edges = edges.none()
    elif edges.count() != len(current):  # The dependencies of a discarded gather stay.
        parts = edges.values_list("parent_id", flat=True)
        edges = edges.exclude(parent_id__in=[part for part in parts if part.hex not in current])
    # The subquery forces a lookup by key, whatever the planner believes of the tables.
    return edges.annotate(
        state=Subquery(Job.objects.filter(pk=OuterRef("parent_id")).values("state"))
    )


def _count_states(edges: QuerySet[Any]) -> dict[JobState, int]:
    counts = dict(edges.values_list("state").annotate(Count("pk")))
    return {state: counts[state] for state in _STATE_ORDER if state in counts}
