"""The filters by which jobs are selected. Each is declared once, in ``FILTERS``.

A filter's name is its URL parameter in the admin, its option in commands, and its keyword in
``find_jobs``. For how filters are combined and paged, see ``selection``.
"""

import re
from collections.abc import Callable
from datetime import datetime
from typing import Any, Final, NamedTuple

from django.db.models import Exists, OuterRef, Q, QuerySet, Subquery
from django.db.models.lookups import In, IsNull
from django.utils.functional import Promise
from django.utils.translation import gettext_lazy, pgettext_lazy

from backwave_django.conf import get_config
from backwave_django.core.errors import InvalidOption
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.strings import match_ignoring_case, strip_invisible
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.enqueue.about import normalize_about_query
from backwave_django.jobs.ids import parse_id
from backwave_django.models import Dependency, FormerPump, Job, Lease, Outcome, Pump
from backwave_django.models.queue import ParkedJob
from backwave_django.monitor.database import statement_timeout
from backwave_django.monitor.jobs.calls import call_condition
from backwave_django.monitor.jobs.lines import stopped_by_condition
from backwave_django.monitor.jobs.unique_keys import unique_key_condition
from backwave_django.monitor.limits import has_limit_key_condition
from backwave_django.monitor.owners import resolve_owner
from backwave_django.store.dismissals import DISMISSED_PREFIX, IS_DISMISSED
from backwave_django.store.reads.job_order import MAY_HAVE_FAILURE
from backwave_django.store.reads.querysets import tag_value
from backwave_django.store.sql.time_limits import StatementTimeout

STATE: Final = "state"
TIMING: Final = "timing"
SINCE: Final = "since"
UNTIL: Final = "until"
SEARCH: Final = "search"
MESSAGE: Final = "message"
DISMISSED: Final = "dismissed"
_MAX_PID_DIGITS: Final = 10


def _job_type_condition(text: str) -> Q:
    prefix = text.removesuffix("*")
    return Q(wire_name=text) if prefix == text else Q(wire_name__startswith=prefix)


def _normalize_job_name(text: str) -> str:
    name = registry.stored_name(text)
    return match_ignoring_case(name, dict(registry.payload_versions())) or name


def _error_class_condition(class_name: str) -> Q:
    """Match jobs whose last attempt raised this class, by its full name or its last part."""
    last_outcome = Outcome.objects.filter(job_id=OuterRef("pk"), run=OuterRef("run"))
    is_class = Q(error_class__regex=rf"(?i)(^|\.){re.escape(class_name)}$")
    return ~Q(state=JobState.SUCCEEDED.value) & has_rows_condition(last_outcome.filter(is_class))


def _ran_on_pump_condition(text: str) -> Q:
    """Match jobs with an attempt on a host (``web-1``), or in one process (``web-1:310``)."""
    host, _colon, pid = text.rpartition(":")
    is_process = host and pid.isdecimal() and len(pid) <= _MAX_PID_DIGITS
    is_named_pump = Q(hostname=host, pid=int(pid)) if is_process else Q(hostname=text)
    current_pumps, former_pumps = (
        model.objects.filter(is_named_pump).values("pk") for model in (Pump, FormerPump)
    )
    is_on_pump = Q(pump_id__in=current_pumps) | Q(pump_id__in=former_pumps)
    running = Q(pk__in=Lease.objects.filter(is_on_pump).values("job_id"))
    return running | has_rows_condition(Outcome.objects.filter(is_on_pump, job_id=OuterRef("pk")))


def _part_of_condition(text: str) -> Q:
    edges = Dependency.objects.filter(child_id=parse_id(text, option="part_of"), kind="gather")
    return Q(pk__in=edges.values("parent_id"))


def _dismissed_condition(text: str) -> Q:
    conditions = {"yes": IS_DISMISSED, "no": ~IS_DISMISSED, "any": Q()}
    if text not in conditions:
        raise InvalidOption(DISMISSED, text, f"must be one of {', '.join(conditions)}")
    return conditions[text]


def _normalize_yes_or_no(text: str) -> str:
    return {"true": "yes", "1": "yes", "false": "no", "0": "no"}.get(text.lower(), text.lower())


def fingerprint_condition(fingerprint: str, *, with_dismissed: bool = False) -> Q:
    """Match the jobs of a failure, which its dismissed jobs have left."""
    if with_dismissed:
        return MAY_HAVE_FAILURE & Q(fingerprint__in=[fingerprint, DISMISSED_PREFIX + fingerprint])
    return MAY_HAVE_FAILURE & Q(fingerprint=fingerprint)


def has_rows_condition(rows: QuerySet[Any]) -> Q:
    """Match the jobs for which the correlated subquery ``rows`` finds a row."""
    # This is not EXISTS, because the planner may answer that by reading the whole table.
    return Q(IsNull(Subquery(rows.values("pk")[:1]), rhs=False))


def tag_condition(text: str) -> Q:
    """Match the jobs that have a tag with a value, given as ``name=value``."""
    name, _equals, value = text.partition("=")
    if not (name and value):
        raise InvalidOption("tag", text, "use a name and a value: tenant=acme")
    # JSON writes these in lower case, and Python does not.
    values = {value, value.lower()} if value.lower() in {"true", "false"} else {value}
    return Q(In(tag_value(name, text=text), sorted(values)))


def timing_condition(timing: str, *, now: datetime) -> Q:
    """Match the scheduled jobs that have a timing.

    ``timing`` is "due", "delayed", "retrying" or "paused".
    """
    conditions = {
        "due": Q(due_at__lte=now),
        "delayed": Q(due_at__gt=now, fingerprint__isnull=True),
        "retrying": MAY_HAVE_FAILURE & Q(due_at__gt=now, fingerprint__isnull=False),
        "paused": Q(Exists(ParkedJob.objects.filter(pk=OuterRef("pk")))),
    }
    if timing not in conditions:
        raise InvalidOption(TIMING, timing, f"must be one of {', '.join(conditions)}")
    return Q(state=JobState.SCHEDULED.value) & conditions[timing]


class JobFilter(NamedTuple):
    """A filter, with the ``help`` of its command-line option.

    - ``label``, ``example``: its text field in the admin. Without a label, it has none.
    - ``condition`` turns a value into a query. ``JobConditions`` applies filters without one.
    - ``normalize`` corrects a value's spelling. If the filter ``is_free_text``, a value stays as it
      is when some job has it exactly as typed.
    - ``is_indexed``: an index finds its jobs in any state.
    - ``redact`` returns what the audit log keeps of a value. After a deletion, the log keeps
      nothing else of a filter that ``is_personal``, because it may reveal whose jobs they were.
    """

    help: str
    label: str | Promise = ""
    example: str = ""
    condition: Callable[[str], Q] | None = None
    normalize: Callable[[str], str] = str
    is_free_text: bool = False
    is_indexed: bool = False
    redact: Callable[[str], str] | None = None
    is_personal: bool = True


FILTERS: Final = {
    STATE: JobFilter(
        "The state, such as dead-lettered, scheduled or cancelled.", is_personal=False
    ),
    "type": JobFilter(
        "The job type, or a prefix such as mail.* for several.",
        condition=_job_type_condition,
        normalize=_normalize_job_name,
        is_free_text=True,
        is_personal=False,
    ),
    "queue": JobFilter(
        "The queue of the jobs.",
        condition=lambda text: Q(queue=text),
        normalize=lambda text: (
            match_ignoring_case(text, get_config().queues | registry.queues()) or text
        ),
        is_free_text=True,
        is_personal=False,
    ),
    TIMING: JobFilter(
        "Why a job in the scheduled state is waiting: due, delayed, retrying, or paused if its job "
        "type is paused.",
        normalize=str.lower,
        is_personal=False,
    ),
    "error": JobFilter(
        "The exception that the last attempt raised: SMTPServerDisconnected",
        label=gettext_lazy("Error"),
        example="TimeoutError",
        condition=_error_class_condition,
        is_personal=False,
    ),
    SINCE: JobFilter(
        "The earliest time at which the jobs finished, or were enqueued if they are unfinished: "
        "30m, 2h, 1d ago, or a date and time, 2027-03-01T14:30, in UTC unless you add an offset "
        "or a time zone.",
        label=gettext_lazy("Since"),
        example="2h",
        is_personal=False,
    ),
    UNTIL: JobFilter(
        "The latest time at which the jobs finished or were enqueued. Same format as --since.",
        label=gettext_lazy("Until"),
        example="2027-03-01T14:30",
        is_personal=False,
    ),
    "about": JobFilter(
        "What the jobs are about: shop.order:42",
        label=gettext_lazy("About"),
        example="shop.order:42",
        condition=lambda text: Q(about=text),
        normalize=normalize_about_query,
        is_free_text=True,
        is_indexed=True,
        redact=lambda _text: "...",
    ),
    "owner": JobFilter(
        "The owner of the jobs: shop.customer:42",
        label=gettext_lazy("Owner"),
        example="shop.customer:42",
        condition=lambda text: Q(owner=text),
        normalize=resolve_owner,
        is_indexed=True,
        redact=lambda _text: "...",
    ),
    "unique_key": JobFilter(
        "The unique key of the jobs: reminder:42",
        label=gettext_lazy("Unique key"),
        example="reminder:42",
        condition=unique_key_condition,
        is_free_text=True,
        is_indexed=True,
        redact=lambda _text: "...",
    ),
    "tag": JobFilter(
        "A tag and its value: tenant=acme",
        label=gettext_lazy("Tag"),
        example="tenant=acme",
        condition=tag_condition,
        # Trim the name and the value separately.
        normalize=lambda text: "".join(map(strip_invisible, text.partition("="))),
        is_free_text=True,
        redact=lambda text: text.partition("=")[0],
    ),
    "pump": JobFilter(
        "The host on which an attempt ran, or one process of it: web-1 or web-1:310",
        label=gettext_lazy("Pump"),
        example="web-1:310",
        condition=_ran_on_pump_condition,
    ),
    "schedule": JobFilter(
        "The schedule that enqueued the jobs.",
        label=gettext_lazy("Schedule"),
        condition=lambda text: Q(schedule=text),
        is_free_text=True,
        is_indexed=True,
    ),
    "workflow": JobFilter(
        "The ID of their workflow.",
        label=gettext_lazy("Workflow ID"),
        condition=lambda text: Q(workflow=parse_id(text, option="workflow")),
        is_indexed=True,
    ),
    "part_of": JobFilter(
        "The ID of the job that has gathered them.",
        label=gettext_lazy("Part of job"),
        condition=_part_of_condition,
        is_indexed=True,
    ),
    "call": JobFilter(
        "A call of a batch that they have shared, as the ID of one of them and that job's run.",
        label=pgettext_lazy("one run of a batch function", "Call"),
        condition=call_condition,
        is_indexed=True,
    ),
    "limit_key": JobFilter(
        "The limit key of the jobs.",
        label=gettext_lazy("Limit key"),
        condition=has_limit_key_condition,
        is_free_text=True,
    ),
    "fingerprint": JobFilter(
        "The fingerprint of the last failure, as printed by backwave_failures. It matches "
        "dismissed jobs only with --dismissed yes or any.",
        label=gettext_lazy("Fingerprint"),
        condition=fingerprint_condition,
        normalize=str.lower,
        is_indexed=True,
    ),
    DISMISSED: JobFilter(
        "Whether an operator has dismissed or corrected the jobs: yes, no or any.",
        label=gettext_lazy("Dismissed"),
        example="yes",
        condition=_dismissed_condition,
        normalize=_normalize_yes_or_no,
        is_personal=False,
    ),
    "stopped_by": JobFilter(
        "A failure, as TYPE:FINGERPRINT. Selects the jobs that this failure has dead-lettered, and "
        "later jobs with the same unique key that expired while they were waiting for those.",
        label=gettext_lazy("Stopped by failure"),
        condition=stopped_by_condition,
    ),
    MESSAGE: JobFilter(
        "The code of the last attempt's error message, as printed by backwave_failures.",
        label=gettext_lazy("Message code"),
        normalize=str.lower,
    ),
    SEARCH: JobFilter(
        "Words that must all be in the arguments, the output or the last error, or the ID of a "
        "Celery task. Secrets never match.",
        redact=lambda _text: "...",
    ),
}


def normalize_filter_value(name: str, value: str) -> str:
    """Return a filter's value, trimmed and normalized. Raises ``InvalidOption``."""
    if not strip_invisible(value):
        raise InvalidOption(name, value, "is empty: pass a value, or leave the condition out")
    job_filter = FILTERS[name]
    normalized = job_filter.normalize(strip_invisible(value))
    # Free text stays as it was typed if some job has exactly that value.
    if normalized == value or not (job_filter.is_free_text and job_filter.condition):
        return normalized
    try:
        with statement_timeout():
            jobs = Job.objects.using(get_config().database).filter(job_filter.condition(value))
            return value if jobs.exists() else normalized
    except StatementTimeout:
        raise InvalidOption(name, value, f"use {normalized!r}") from None
