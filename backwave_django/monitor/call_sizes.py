"""How many jobs the calls of a type with ``batch`` usually serve, and why they don't serve more.

The outcomes of a shared call all name its first job as their ``leader``.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Final

from django.db.models import OuterRef, QuerySet, Subquery
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from backwave_django.conf import get_config
from backwave_django.core.lifecycle.outcomes import OutcomeKind
from backwave_django.core.lifecycle.states import JobState
from backwave_django.jobs.declare.registry import AnyJobType
from backwave_django.jobs.enqueue.batches import split_payload
from backwave_django.jobs.tags import CARRY_TAG_PREFIX
from backwave_django.models import Job, Outcome
from backwave_django.monitor.formats import format_duration

#: How many of a type's newest jobs are read to find its usual size.
_JOBS_FOR_SIZE: Final = 2_000
#: How many are compared with each other. These are fewer, because their payloads are read too.
_JOBS_FOR_COMPARISON: Final = 20
#: Calls count as small if they could serve this many times as many jobs.
_SMALL_CALL_FACTOR: Final = 10


def read_usual_call_size(job_type: AnyJobType) -> int | None:
    """Return the mean size of the calls in which the newest jobs have succeeded, if any has."""
    if job_type.batch is None:
        return None
    successes = Outcome.objects.filter(job_id=OuterRef("pk"), kind=OutcomeKind.SUCCEEDED.value)
    jobs = _select_newest(job_type).annotate(leader=Subquery(successes.values("leader")[:1]))
    rows = jobs.values_list("pk", "state", "leader")[:_JOBS_FOR_SIZE]
    # A job without a leader has had a call to itself.
    calls = Counter(leader or pk for pk, state, leader in rows if state == JobState.SUCCEEDED)
    return round(calls.total() / len(calls)) if calls else None


def describe_call_size(size: int) -> str:
    """Return the words for a usual size."""
    text = ngettext("about %(count)d job per call", "about %(count)d jobs per call", size)
    return text % {"count": size}


def explain_small_calls(job_type: AnyJobType, size: int) -> Iterator[str]:
    """Yield what keeps a type's jobs apart, if its calls are much smaller than they could be.

    ``size`` is the usual number of jobs per call, while ``batch.size`` limits the items per call.
    """
    jobs = list(_select_newest(job_type).defer("output")[:_JOBS_FOR_COMPARISON])
    if job_type.batch is None or len(jobs) <= 1:
        return
    items_per_call = size * max(job.batch_items or 1 for job in jobs)
    is_small = size <= 1 or items_per_call * _SMALL_CALL_FACTOR <= job_type.batch.size
    if not is_small:
        return
    # A longer wait is no remedy for jobs that are so large that two may not fit into one call.
    has_room_for_more = items_per_call * 2 <= job_type.batch.size
    merge_keys = [_read_merge_key(job, job_type) for job in jobs]
    names = dict.fromkeys(name for key in merge_keys for name in key)
    if differing := [name for name in names if len({key.get(name) for key in merge_keys}) > 1]:
        text = _(
            "The calls are small. Jobs share a call only if all but their items is equal, and the "
            "latest ones differ in: %(names)s."
        )
        yield text % {"names": ", ".join(differing)}
    elif has_room_for_more:
        text = _(
            "The calls are small, because few jobs are waiting when one starts. For larger calls, "
            "raise the batch's wait, which is %(wait)s."
        )
        yield text % {"wait": format_duration(job_type.batch.wait)}


def _select_newest(job_type: AnyJobType) -> QuerySet[Job]:
    name = job_type.wire_name
    # This range has just one name. With ``=`` instead, the planner may walk the primary key past
    # the jobs of all other types.
    jobs = Job.objects.using(get_config().database).filter(wire_name__range=(name, name))
    return jobs.order_by("-wire_name", "-id")


def _read_merge_key(job: Job, job_type: AnyJobType) -> Mapping[str, object]:
    """Return the values that must be equal in a call, by their names for an operator."""
    _count, arguments = split_payload(job.payload, job_type.parameters.ordered[0])
    carried = {
        name.removeprefix(CARRY_TAG_PREFIX): repr(value)
        for name, value in job.tags.items()
        if name.startswith(CARRY_TAG_PREFIX)
    }
    return {
        **{_("argument %(name)s") % {"name": name}: value for name, value in arguments.items()},
        **{_("carried value %(name)s") % {"name": name}: value for name, value in carried.items()},
        _("owner"): (job.owner, job.exemption),
        _("queue"): job.queue,
        _("priority"): job.priority,
        _("limit key"): job.limit_key,
        _("share"): job.share,
        _("retry policy"): (job.own_retry, job.own_attempts),
        _("timeout"): job.own_timeout_seconds,
        _("scheduled time"): job.scheduled_for,
    }
