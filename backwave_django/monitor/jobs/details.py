"""The data that pages and commands show of one job, and of the jobs about one business object.

The *subject* of a job is that object, which its ``about`` column names.
"""

from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta
from typing import NamedTuple
from uuid import UUID

from django.db.models import Count, Exists, F, QuerySet
from django.db.models.functions import Left

from backwave_django.conf import get_config
from backwave_django.core.lifecycle.outcomes import OutcomeKind
from backwave_django.core.lifecycle.states import JobState
from backwave_django.jobs.masking.text import mask_text
from backwave_django.jobs.records import Reason
from backwave_django.jobs.runtime.carried import import_tenants_module
from backwave_django.models import (
    Checkpoint,
    Dependency,
    FormerPump,
    Job,
    Lease,
    OperatorAction,
    Outcome,
    Pump,
)
from backwave_django.monitor.error_texts import ErrorText, mask_error_texts
from backwave_django.monitor.jobs.calls import SharedCall, read_ended_calls, read_running_call
from backwave_django.monitor.jobs.checkpoints import SavedSteps, read_saved_steps
from backwave_django.monitor.jobs.durations import measure_attempt
from backwave_django.monitor.jobs.explain import (
    JobStartConditions,
    blocking_limits,
    explain_job_state,
    iter_job_state_reasons,
    main_reason_text,
    summarize_unfinished_job,
)
from backwave_django.monitor.jobs.lines import previous_in_line
from backwave_django.monitor.jobs.parts import PartsProgress, read_parts_progress
from backwave_django.monitor.jobs.records import jobs_with_leases
from backwave_django.monitor.jobs.selection import filter_by_current_tenant
from backwave_django.monitor.messages import last_error_expression
from backwave_django.monitor.pumps import PumpView, build_pump_view
from backwave_django.store.reads.querysets import order_by_index
from backwave_django.store.tenant_jobs import other_tenants_job_ids

#: These limits keep the page fast for a job that was requeued for months.
MAX_OUTCOMES = 100
MAX_ACTIONS = 50
MAX_EDGES = 50
#: The maximum number of jobs that are shown about one subject. The list of jobs has all of them.
MAX_JOBS_PER_SUBJECT = 10
#: The longest payload that the list of jobs reads, in characters.
MAX_PAYLOAD_PREVIEW_CHARS = 4_000
#: Columns that only some users may see.
SENSITIVE_OUTCOME_COLUMNS = ("message", "traceback", "log")
SENSITIVE_JOB_COLUMNS = ("payload", "output")


class AttemptDetail(NamedTuple):
    """One outcome with the pump that produced it and the call that it shared, if still known."""

    outcome: Outcome
    pump: Pump | FormerPump | None
    call: SharedCall | None

    @property
    def ran_for(self) -> timedelta | None:
        """How long the job function ran, or ``None`` if it never started."""
        if self.outcome.started_at is None:
            return None
        return measure_attempt(self.outcome.started_at, self.outcome.finished_at)


class RelatedJob(NamedTuple):
    """A parent or child of a job, for the job's page.

    ``job`` is ``None`` if it was purged.
    """

    id: UUID
    job: Job | None
    mode: str
    settled: bool
    is_gather: bool
    is_line: bool


class JobDetail(NamedTuple):
    """The data for a job's page.

    ``attempts`` and ``actions`` have only the latest entries, newest first.
    """

    job: Job
    reasons: tuple[Reason, ...]
    lease: Lease | None
    pump: PumpView | None
    attempts: tuple[AttemptDetail, ...]
    actions: tuple[OperatorAction, ...]
    parents: tuple[RelatedJob, ...]
    children: tuple[RelatedJob, ...]
    saved: SavedSteps
    #: The queue and the limit keys whose limits block the job.
    limits: tuple[str, ...]
    #: For each of those keys, the sentences in ``reasons`` about the jobs that keep its slots.
    keepers: tuple[list[str], ...]
    parts: PartsProgress | None
    #: The first job of the line in which this one waits.
    first_in_line: Job | None
    running_call: SharedCall | None

    @property
    def main_state_reason(self) -> str:
        """The most important reason for the job's state."""
        return main_reason_text(self.reasons)

    @property
    def attempts_excluding_waits(self) -> tuple[AttemptDetail, ...]:
        """The job's attempts, except those that ended in a wait and have no log to show."""
        if not any(step.is_wait for step in self.saved.steps):
            return self.attempts
        return tuple(
            attempt
            for attempt in self.attempts
            if attempt.outcome.kind != OutcomeKind.SNOOZED
            or ("log" not in attempt.outcome.get_deferred_fields() and attempt.outcome.log)
        )


def read_job(
    job_id: UUID,
    *,
    clock: datetime,
    values: bool = False,
    failures: bool = False,
    pauses: bool = True,
) -> JobDetail | None:
    """Return the data for a job's page, or ``None``. ``clock`` is the database's time.

    Payload and output are read only if ``values``. Messages, tracebacks and logs are read only if
    ``failures``. Data that is not shown stays in the database. The reasons say who paused a queue,
    and why, only if ``pauses``.
    """
    alias = get_config().database
    actions = OperatorAction.objects.using(alias).filter(target_kind="job", target=str(job_id))
    # Most jobs have none of these, which saves a query for each.
    jobs = jobs_with_leases(alias, with_logs=failures).annotate(
        has_actions=Exists(actions),
        has_parents=Exists(Dependency.objects.filter(child_id=job_id)),
        has_children=Exists(Dependency.objects.filter(parent_id=job_id)),
        has_saved=Exists(Checkpoint.objects.filter(job_id=job_id)),
    )
    job = (jobs if values else jobs.defer(*SENSITIVE_JOB_COLUMNS)).filter(pk=job_id).first()
    if job is None or other_tenants_job_ids(pk=job_id):
        return None
    lease = getattr(job, "lease", None) if job.state == JobState.LEASED else None
    attempts = _read_recent_outcomes(job_id, include_failure_details=failures)
    pumps = _read_pumps_by_id(
        [lease.pump_id if lease else None, *(outcome.pump_id for outcome in attempts)]
    )
    lease_pump = pumps.get(lease.pump_id) if lease is not None else None
    context = JobStartConditions([job], clock=clock, pauses=pauses)
    if job.has_saved:
        # This adds a note on the saved position, which needs a checkpoint.
        reasons = explain_job_state(job, clock=clock, context=context)
    else:
        reasons = tuple(iter_job_state_reasons(job, clock, context))
    parents, children = _read_related_jobs(
        job_id, has_parents=job.has_parents, has_children=job.has_children
    )
    is_in_line = any(reason.code == "line" for reason in reasons)
    calls = read_ended_calls(attempts)
    limits = blocking_limits(job, context)
    return JobDetail(
        job=job,
        reasons=reasons,
        first_in_line=context.read_line(job.unique_key).first if is_in_line else None,
        lease=lease,
        pump=build_pump_view(lease_pump, clock=clock) if isinstance(lease_pump, Pump) else None,
        running_call=read_running_call(lease) if lease and job.batch_key else None,
        attempts=tuple(
            AttemptDetail(each, pumps.get(each.pump_id), calls.get(each.pk)) for each in attempts
        ),
        actions=tuple(actions.order_by("-id")[:MAX_ACTIONS]) if job.has_actions else (),
        parents=parents,
        children=children,
        saved=read_saved_steps(job, clock=clock) if job.has_saved else SavedSteps(),
        limits=limits,
        keepers=tuple(filter(None, (context.blockers.describe_keepers(key) for key in limits))),
        parts=read_parts_progress(job_id) if job.has_parents and job.has_saved else None,
    )


def read_payload_and_error_previews(
    job_ids: Sequence[UUID],
) -> dict[UUID, tuple[str | None, str | None]]:
    """Return the payload and the start of the last error message of each job, by job ID.

    A payload that is too long is returned as ``None``. Both values are sensitive.
    """
    jobs = Job.objects.using(get_config().database).filter(pk__in=job_ids)
    rows = jobs.values_list(
        "pk",
        Left("payload", MAX_PAYLOAD_PREVIEW_CHARS + 1),
        last_error_expression("id"),
        last_error_expression("message"),
    )
    masked = mask_error_texts(
        ErrorText(pk, outcome_id, message) for pk, _payload, outcome_id, message in rows if message
    )
    errors = {error.job_id: mask_text(text)[:200] for error, text in masked.items()}
    return {
        pk: (payload if len(payload) <= MAX_PAYLOAD_PREVIEW_CHARS else None, errors.get(pk))
        for pk, payload, *_error in rows
    }


def _read_recent_outcomes(job_id: UUID, *, include_failure_details: bool) -> list[Outcome]:
    outcomes = Outcome.objects.using(get_config().database).filter(job_id=job_id)
    if not include_failure_details:
        outcomes = outcomes.defer(*SENSITIVE_OUTCOME_COLUMNS)
    return list(outcomes.order_by("-id")[:MAX_OUTCOMES])


def _read_pumps_by_id(ids: Iterable[UUID | None]) -> dict[UUID | None, Pump | FormerPump]:
    pump_ids = {pump_id for pump_id in ids if pump_id is not None}
    alias = get_config().database
    pumps: list[Pump | FormerPump] = [
        *Pump.objects.using(alias).filter(pk__in=pump_ids).defer("wire_names")
    ]
    if former_ids := pump_ids - {pump.pk for pump in pumps}:
        pumps += FormerPump.objects.using(alias).filter(pk__in=former_ids)
    return {pump.pk: pump for pump in pumps}


def _read_related_jobs(
    job_id: UUID, *, has_parents: bool, has_children: bool
) -> tuple[tuple[RelatedJob, ...], tuple[RelatedJob, ...]]:
    """Return the parents and the children of a job."""
    alias = get_config().database
    edges = Dependency.objects.using(alias).order_by("id")
    to_parents: list[Dependency] = []
    if has_parents:  # Parts are counted instead.
        to_parents += edges.filter(child_id=job_id).exclude(kind="gather")[:MAX_EDGES]
    to_children: list[Dependency] = []
    if has_children:
        to_children += edges.filter(parent_id=job_id)[:MAX_EDGES]
    ids = [edge.parent_id for edge in to_parents] + [edge.child_id for edge in to_children]
    jobs = Job.objects.using(alias).defer(*SENSITIVE_JOB_COLUMNS).in_bulk(ids)

    def describe(other: UUID, edge: Dependency) -> RelatedJob:
        is_gather, is_line = edge.kind == "gather", edge.kind == "line"
        return RelatedJob(other, jobs.get(other), edge.mode, edge.settled, is_gather, is_line)

    parents = tuple(describe(edge.parent_id, edge) for edge in to_parents)
    return parents, tuple(describe(edge.child_id, edge) for edge in to_children)


class JobWithStateReason(NamedTuple):
    """A job about some object, with the main reason for its state.

    ``reason`` is empty if the job succeeded.
    """

    job: Job
    reason: str
    #: How many of the subject's jobs are in line behind this one, and are not listed.
    behind: int


def read_jobs_about_subject(
    subject: str, *, clock: datetime, pauses: bool = True
) -> Sequence[JobWithStateReason]:
    """Return the latest jobs whose ``about`` is ``subject``. Unfinished jobs come first."""
    jobs = filter_by_current_tenant(Job.objects.using(get_config().database))
    jobs = jobs.filter(about=subject).defer(*SENSITIVE_JOB_COLUMNS)
    if (
        (tenants := import_tenants_module())
        and not tenants.current_non_public_schema()
        and tenants.is_per_tenant_model(subject)
    ):
        # In a tenant, the same key names another row than in the public schema.
        jobs = jobs.exclude(tags__has_key=tenants.TENANT_ID_TAG)
    order = ("-terminal_at", "-pk")  # the index has this order, also for NULL
    ordered = jobs.order_by(*order)
    # The queries below fix ``terminal_at``, the first column of the order, at NULL.
    newest = order_by_index(jobs, order, constant=1)
    unfinished = list(newest.filter(terminal_at__isnull=True)[:MAX_JOBS_PER_SUBJECT])
    behind: dict[str | None, int] = {}
    if any(job.state == JobState.AWAITING and job.unique_key for job in unfinished):
        unfinished, behind = _collapse_lines(newest.filter(terminal_at__isnull=True))
    ended = ordered.filter(terminal_at__isnull=False)
    listed_jobs = [*unfinished, *ended[: MAX_JOBS_PER_SUBJECT - len(unfinished)]]
    context = JobStartConditions(unfinished, clock=clock, pauses=pauses)

    def main_reason(job: Job) -> str:
        if job.terminal_at is None:
            return summarize_unfinished_job(job, clock, context)
        if job.state == JobState.SUCCEEDED:
            return ""
        return main_reason_text(iter_job_state_reasons(job, clock, context))

    return [
        # pop() gives the count to only the first listed job with each unique key.
        JobWithStateReason(job, main_reason(job), behind.pop(job.unique_key, 0))
        for job in listed_jobs
    ]


def _collapse_lines(unfinished: QuerySet[Job]) -> tuple[list[Job], dict[str | None, int]]:
    """Return the jobs to list, failing ones first, and how many wait behind them, by unique key.

    A job in line is listed only if its line's first job is not, as when that has another subject.
    """
    linked = unfinished.alias(previous=previous_in_line())
    failing_first = linked.order_by(F("failed_at").desc(nulls_last=True), "-pk")
    listed: list[Job] = list(failing_first.filter(previous__isnull=True)[:MAX_JOBS_PER_SUBJECT])
    keys = {job.unique_key for job in listed if job.unique_key}
    in_line = linked.filter(previous__isnull=False)
    counts = in_line.filter(unique_key__in=keys).order_by().values_list("unique_key")
    listed += in_line.exclude(unique_key__in=keys)[: MAX_JOBS_PER_SUBJECT - len(listed)]
    return listed, dict(counts.annotate(count=Count("pk")))
