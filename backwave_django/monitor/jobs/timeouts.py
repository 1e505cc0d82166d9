"""Why a job or a workflow has not finished, for the message of a ``WaitTimeout``.

That message ends up in logs and error trackers. So it has only the reasons of ``explain`` that are
known to quote no unique key, limit key or operator's note. A new kind of reason is left out until
it is listed here.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import datetime
from itertools import islice
from time import perf_counter
from typing import Any, Final
from uuid import UUID

from django.db.models import Case, When
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from backwave_django.conf import get_config
from backwave_django.core.celery_names import readable_job_name
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES, JobState
from backwave_django.jobs import ports
from backwave_django.jobs.records import Reason
from backwave_django.models import Job
from backwave_django.monitor.database import statement_timeout
from backwave_django.monitor.jobs.explain import JobStartConditions, iter_job_state_reasons
from backwave_django.store.opening import connection
from backwave_django.store.sql.time_limits import StatementTimeout
from backwave_django.store.tenant_jobs import other_tenants_job_ids

#: The caller's own timeout is already over. No statement starts after this time, or runs longer.
MAX_SECONDS: Final = 0.5
_MAX_REASONS: Final = 3

#: The codes of the reasons whose own text is safe to show.
_SAFE_CODES: Final = frozenset(
    {
        "busy",
        "claimable",
        "deadline",
        "gather",
        "lapsed",
        "no_lease",
        "no_pump",
        "not_due",
        "parent",
        "paused",
        "pump_gone",
        "running",
        "unknown_type",
        "unsettled",
        "window",
    }
)
#: What is shown instead of the reasons whose text has a key.
_TEXTS_WITHOUT_KEYS: Final = {
    "hold": gettext_lazy("One of the job's limit keys is on hold."),
    "limit": gettext_lazy("A concurrency limit has been reached."),
    "line": gettext_lazy("The job is in line behind another job with its unique key."),
    "rate": gettext_lazy("A rate limit has been reached."),
    "reserved": gettext_lazy("The next slot of a limit is reserved for another job."),
}


def describe_unfinished_job(job_id: UUID, *, clock: datetime) -> str:
    """Return up to three reasons why a job has not finished, or ``""`` if none can be given.

    The result is also empty if the database is slow. The caller's transaction stays usable.
    """
    jobs = Job.objects.using(get_config().database).defer("payload", "output")
    with suppress(StatementTimeout), _time_limit():
        if job := jobs.filter(pk=job_id).first():
            return _describe(job, clock)
    return ""


def describe_unfinished_workflow(workflow_id: UUID, *, clock: datetime) -> str:
    """Name one unfinished job of a workflow, and describe it like ``describe_unfinished_job``."""
    jobs = Job.objects.using(get_config().database).defer("payload", "output")
    unfinished = jobs.filter(workflow=workflow_id).exclude(state__in=TERMINAL_JOB_STATES)
    # An awaiting job comes last, because it mostly waits for one of the others.
    rank = Case(
        When(state=JobState.SCHEDULED, then=0), When(state=JobState.LEASED, then=1), default=2
    )
    with suppress(StatementTimeout), _time_limit():
        job = unfinished.order_by(rank, "due_at").first()
        if job and (reasons := _describe(job, clock)):
            text = _("Its job %(type)s %(job)s is unfinished.")
            text %= {"type": readable_job_name(job.wire_name), "job": job.pk}
            return f"{text} {reasons}"
    return ""


def _describe(job: Job, clock: datetime) -> str:
    if other_tenants_job_ids(pk=job.pk):
        return ""
    context = JobStartConditions([job], clock=clock, pauses=False)
    reasons = iter_job_state_reasons(job, clock, context)
    if ports.get_ports().advance is not None:
        # A test harness runs the jobs itself, so the advice to start a pump would mislead.
        reasons = (reason for reason in reasons if reason.code != "no_pump")
    texts = filter(None, map(_get_safe_text, reasons))
    return " ".join(dict.fromkeys(islice(texts, _MAX_REASONS)))


def _get_safe_text(reason: Reason) -> str:
    if reason.code in _SAFE_CODES:
        return reason.text
    return str(_TEXTS_WITHOUT_KEYS.get(reason.code, ""))


@contextmanager
def _time_limit() -> Iterator[None]:
    """Limit the time of each statement in the block, and of all of them together."""
    deadline = perf_counter() + MAX_SECONDS

    def execute_in_time(execute: Callable[..., Any], *args: Any) -> Any:
        if perf_counter() > deadline:
            raise StatementTimeout(MAX_SECONDS)
        return execute(*args)

    # The wrapper is the inner block, so that it cannot refuse the rollback to the savepoint.
    with statement_timeout(MAX_SECONDS), connection().execute_wrapper(execute_in_time):
        yield
