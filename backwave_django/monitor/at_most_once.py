"""The ``at_most_once`` jobs whose work may already be done, and what operators are told of them.

Any job that has started counts, however it ended: an exception, too, can come after a payment.
"""

from uuid import UUID

from django.db.models import QuerySet
from django.db.models.functions import Coalesce
from django.utils.translation import ngettext

from backwave_django.conf import get_config
from backwave_django.core.lifecycle.states import JobState
from backwave_django.models import Job
from backwave_django.monitor.formats import format_number
from backwave_django.monitor.starts import count_given_back_subquery


def started_at_most_once_jobs() -> QuerySet[Job]:
    """Return the ended jobs that have started with ``at_most_once``, for the caller to narrow."""
    # A claim sets ``at_most_once``, and only an ended job has a cause. A quarantined job was
    # claimed, but its function was not called. The same is true if pumps have given the job back
    # unstarted after every claim: then ``run``, which counts claims, equals the subquery's count.
    jobs = Job.objects.using(get_config().database).filter(at_most_once=True, cause__isnull=False)
    jobs = jobs.exclude(run=Coalesce(count_given_back_subquery(), -1))
    return jobs.exclude(state=JobState.QUARANTINED.value)


def find_started_at_most_once_members(workflow_id: UUID) -> set[UUID]:
    """Return a workflow's ended jobs that have started with ``at_most_once``."""
    members = started_at_most_once_jobs().filter(workflow=workflow_id)
    return set(members.values_list("pk", flat=True))


def describe_started_at_most_once(count: int) -> str:
    """Return the warning for an operator who is about to run ``count`` such jobs again."""
    text = ngettext(
        "%(count)s job has at_most_once, and its work may already be done. Check that before you "
        "run it again.",
        "%(count)s jobs have at_most_once, and their work may already be done. Check that before "
        "you run them again.",
        count,
    )
    return text % {"count": format_number(count)}
