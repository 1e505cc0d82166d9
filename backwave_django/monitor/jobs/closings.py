"""Recognizes the jobs that the closing of their owner has cancelled.

Their stored cause is ``operator``, and they have no entry of their own in the audit log. The
owner's entries tell whether it was closed when they ended, even if it has been reopened since. A
closing does not cancel a job with an ``exemption``, such as one with ``even_if_closed=True``.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from datetime import datetime
from typing import NamedTuple
from uuid import UUID

from django.db.models import Q

from backwave_django.conf import get_config
from backwave_django.core.actions import ActionResult
from backwave_django.core.lifecycle.states import Cause
from backwave_django.models import Job, OperatorAction
from backwave_django.models.owner import ClosedOwner


class Closing(NamedTuple):
    """When an owner was closed. ``actor_name`` is empty if the audit log no longer has that."""

    at: datetime
    actor_name: str = ""


def find_closings(jobs: Iterable[Job]) -> dict[UUID, Closing]:
    """Return the closing that has cancelled each job. Other jobs are left out."""
    owned = [
        job
        for job in jobs
        # ``owner`` is deferred when a project's data migration reads jobs, as it may not exist yet.
        if job.cause == Cause.OPERATOR and "owner" not in job.get_deferred_fields()
        if job.owner is not None and job.exemption is None
    ]
    if not owned:
        return {}
    alias = get_config().database
    owners = {job.owner for job in owned}
    workflows = {str(job.workflow) for job in owned if job.workflow}
    changes = OperatorAction.objects.using(alias).filter(
        Q(target_kind="owner", target__in=owners)
        | Q(target_kind="job", target__in=[str(job.pk) for job in owned], action="cancel")
        | Q(target_kind="workflow", target__in=workflows, action="cancel"),
        result__in=[result.value for result in ActionResult if result.changed],
    )
    entries = defaultdict(list)
    for entry in sorted(changes, key=lambda entry: entry.pk):
        entries[entry.target_kind, entry.target].append(entry)
    closed = ClosedOwner.objects.using(alias).only("closed_at").in_bulk(owners)
    closings = {}
    for job in owned:
        assert job.owner is not None
        assert job.terminal_at is not None
        closing = _find_closing_in_force(entries["owner", job.owner], at=job.terminal_at)
        row = closed.get(job.owner)
        # The audit log may no longer have the closing of an owner that is still closed.
        if closing is None and row is not None and row.closed_at <= job.terminal_at:
            closing = Closing(row.closed_at)
        # If an operator has cancelled the job or its workflow since the closing, that is the cause.
        cancellations = [*entries["job", str(job.pk)], *entries["workflow", str(job.workflow)]]
        if closing and not any(closing.at <= each.at <= job.terminal_at for each in cancellations):
            closings[job.pk] = closing
    return closings


def _find_closing_in_force(entries: Sequence[OperatorAction], *, at: datetime) -> Closing | None:
    """Return the closing that applied ``at`` a time, given an owner's entries, oldest first."""
    closing = None
    for entry in entries:
        if entry.action == "reopen":
            if entry.at < at:
                closing = None
        # Closing or erasing an owner that was closed already does not count as a new closing.
        elif entry.at <= at and not entry.before.get("closed"):
            closing = Closing(entry.at, entry.actor_name)
    return closing
