"""Finds the jobs that were dead-lettered because one of their parts had failed.

A gatherer has *died of* a part if it has ended with ``PartFailed``.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from itertools import batched
from typing import Final
from uuid import UUID

from django.db.models import OuterRef, Subquery

from backwave_django.conf import get_config
from backwave_django.core.bounds import MAX_BATCH
from backwave_django.core.celery_names import readable_job_name
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.lifecycle.workflows import FAILED_STATES
from backwave_django.core.signals import PartFailed
from backwave_django.models import Dependency, Job, Outcome
from backwave_django.monitor.jobs.parts import read_current_part_ids
from backwave_django.store.reads.job_order import MAY_HAVE_FAILURE

_MAX_NAMED: Final = 5
#: How many of a failure's latest jobs are followed to their parts.
_SAMPLE_SIZE: Final = 20


def is_part_failure(error_class: str | None) -> bool:
    """Return whether a stored name of an exception class is that of ``PartFailed``."""
    return (error_class or "").rpartition(".")[2] == PartFailed.__name__


def find_direct_gatherers(part_ids: Iterable[UUID]) -> dict[UUID, UUID]:
    """Return the jobs that have died of these parts, each with one of its parts."""
    edges = Dependency.objects.using(get_config().database).filter(kind="gather")
    # With subqueries, no planner can start from all dead letters.
    state = Job.objects.filter(pk=OuterRef("child_id")).values("state")
    outcomes = Outcome.objects.filter(job_id=OuterRef("child_id")).order_by("-run")
    gatherers: dict[UUID, UUID] = {}
    for batch in batched(part_ids, MAX_BATCH, strict=False):
        rows = edges.filter(parent_id__in=batch).values_list(
            "parent_id", "child_id", Subquery(state), Subquery(outcomes.values("error_class")[:1])
        )
        dead = [
            (part, gatherer)
            for part, gatherer, gatherer_state, error_class in rows
            if gatherer_state == JobState.DEAD_LETTERED and is_part_failure(error_class)
        ]
        # A requeue from an earlier step discards a job's gather, but leaves its dependency rows. So
        # check that the gatherer still waits for this part.
        current = read_current_part_ids({gatherer for _part, gatherer in dead})
        gatherers |= {gatherer: part for part, gatherer in dead if part.hex in current}
    return gatherers


def find_gatherers(part_ids: Collection[UUID]) -> dict[UUID, UUID]:
    """Like ``find_direct_gatherers``, but also find the gatherers of gatherers, at any depth.

    Each is mapped to one of ``part_ids`` that it goes back to. Jobs that are themselves among
    ``part_ids`` are left out.
    """
    gatherers: dict[UUID, UUID] = {}
    origins = {part: part for part in part_ids}
    generation = list(origins)
    while generation:
        direct = find_direct_gatherers(generation)
        found = {job: origins[part] for job, part in direct.items() if job not in origins}
        gatherers |= found
        origins |= found
        generation = list(found)
    return gatherers


def name_gatherers(job_ids: Collection[UUID]) -> str:
    """Return a few jobs with their IDs, or else the commonest job types with their counts."""
    jobs = Job.objects.using(get_config().database).values_list("pk", "wire_name")
    names = {
        job_id: readable_job_name(wire_name)
        for batch in batched(sorted(job_ids), MAX_BATCH, strict=False)
        for job_id, wire_name in jobs.filter(pk__in=batch)
    }
    if len(names) <= _MAX_NAMED:
        return ", ".join(f"{name} {job_id}" for job_id, name in sorted(names.items()))
    counts = Counter(names.values())
    named = ", ".join(f"{name} ({number:,})" for name, number in counts.most_common(_MAX_NAMED))
    return named if len(counts) <= _MAX_NAMED else f"{named}, …"


def read_failures_of_parts(wire_name: str, fingerprint: str) -> Sequence[tuple[str, str]]:
    """Return the job names and fingerprints of the failed parts behind a ``PartFailed`` failure."""
    using = get_config().database
    jobs = Job.objects.using(using)
    dead = jobs.filter(MAY_HAVE_FAILURE, wire_name=wire_name, fingerprint=fingerprint)
    sample = list(dead.order_by("-failed_at").values_list("pk", flat=True)[:_SAMPLE_SIZE])
    edges = Dependency.objects.using(using).filter(child_id__in=sample, kind="gather")
    parts = edges.values_list(
        "parent__wire_name", "parent__fingerprint", "parent__state"
    ).distinct()
    return sorted(
        {
            (part_name, part_fingerprint)
            for part_name, part_fingerprint, state in parts
            if part_fingerprint and state in FAILED_STATES
        }
    )
