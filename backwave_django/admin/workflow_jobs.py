"""The list of jobs on a workflow's page: its tabs, its pages and its rows."""

from collections.abc import Iterator, Sequence
from datetime import datetime
from typing import Any, Final
from uuid import UUID

from django.contrib.admin import AdminSite
from django.core.paginator import Paginator
from django.http import HttpRequest
from msgspec import Struct

from backwave_django import monitor
from backwave_django.admin.base.permissions import can_view_sensitive_data, has_perm
from backwave_django.admin.base.visibility import filter_visible_jobs
from backwave_django.admin.display import cells
from backwave_django.core.celery_names import readable_job_name
from backwave_django.core.lifecycle.progress import JobReport
from backwave_django.core.lifecycle.states import JobState
from backwave_django.core.lifecycle.workflows import FAILED_STATES
from backwave_django.core.strings import match_ignoring_case
from backwave_django.jobs.records import WorkflowRecord
from backwave_django.models import Job
from backwave_django.monitor.jobs.details import read_payload_and_error_previews
from backwave_django.monitor.jobs.explain import JobStartConditions, iter_job_state_reasons
from backwave_django.monitor.jobs.progress import read_job_reports, read_masked_messages
from backwave_django.monitor.jobs.superseded import read_cause_labels
from backwave_django.monitor.redaction import render_arguments_preview
from backwave_django.monitor.workflows import (
    WorkflowMember,
    read_last_errors,
    read_workflow_members,
)

PAGE_SIZE: Final = 25
#: How many failed jobs are pointed out above the diagram.
MAX_FAILURES: Final = 3


class WorkflowJobRow(Struct, frozen=True, kw_only=True):
    """One job in the list. Fields that the user may not see are empty."""

    member: WorkflowMember
    name: str
    badge: object
    arguments: str
    error: str
    message: str
    cause: str
    #: What keeps a scheduled job from starting.
    reason: str
    progress: JobReport | None


def build_job_list_context(
    site: AdminSite, request: HttpRequest, record: WorkflowRecord, *, clock: datetime
) -> dict[str, Any]:
    """Return the template's variables for the ``state`` and the ``page`` in the URL."""
    wanted = request.GET.get("state", "").strip()
    state_name = match_ignoring_case(wanted, JobState)
    state = JobState(state_name) if state_name else None
    # Without a state in the URL, all jobs count. With an unknown state, none does.
    count = sum(number for each, number in record.counts.items() if each is state or not wanted)
    page = Paginator(range(count), PAGE_SIZE).get_page(request.GET.get("page"))
    members = read_workflow_members(
        record, state=state, start=(page.number - 1) * PAGE_SIZE, count=len(page)
    )
    rows = list(_build_rows(site, request, members, clock=clock))
    return {
        "state": state or wanted,
        "tabs": [
            (each, monitor.state_label(each), record.counts.get(each, 0))
            for each in JobState
            if each in record.counts or each is state
        ],
        "page": page,
        "rows": rows,
        "failures": [row for row in rows if row.member.job.state in FAILED_STATES][:MAX_FAILURES],
    }


def _build_rows(
    site: AdminSite, request: HttpRequest, members: Sequence[WorkflowMember], *, clock: datetime
) -> Iterator[WorkflowJobRow]:
    jobs = [member.job for member in members]
    waits = monitor.read_wait_labels(jobs, clock=clock)
    sees_data = can_view_sensitive_data(request)
    visible = filter_visible_jobs(site, request, jobs)
    errors = read_last_errors(visible, messages=sees_data)
    ids = [job.pk for job in visible]
    previews = read_payload_and_error_previews(ids) if sees_data else {}
    progress = _read_progress(visible, with_messages=sees_data)
    reasons = _read_blocking_reasons(request, visible, clock=clock)
    causes = read_cause_labels(jobs)
    for member in members:
        job = member.job
        arguments = ""
        if job.pk in previews:
            payload, _message = previews[job.pk]
            arguments = render_arguments_preview(payload, job.wire_name)
        error, message = errors.get(job.pk, ("", ""))
        has_problem = job.cause is not None and job.state != JobState.SUCCEEDED
        yield WorkflowJobRow(
            member=member,
            name=member.step or readable_job_name(job.wire_name),
            badge=cells.job_badge(job, now=clock, waiting=waits.get(job.pk, "")),
            arguments=arguments,
            error=error,
            message=message,
            cause=causes[job.pk] if has_problem else "",
            reason=reasons.get(job.pk, ""),
            progress=progress.get(job.pk),
        )


def _read_blocking_reasons(
    request: HttpRequest, jobs: Sequence[Job], *, clock: datetime
) -> dict[UUID, str]:
    """Return the decisive reason of each scheduled job that cannot start, as its page has it."""
    if not has_perm(request, "view_job"):
        return {}
    scheduled = [job for job in jobs if job.state == JobState.SCHEDULED]
    conditions = JobStartConditions(scheduled, clock=clock, pauses=has_perm(request, "view_queue"))
    reasons = {}
    for job in scheduled:
        blocking = (each for each in iter_job_state_reasons(job, clock, conditions) if each.blocks)
        reasons[job.pk] = next((reason.text for reason in blocking), "")
    return reasons


def _read_progress(jobs: Sequence[Job], *, with_messages: bool) -> dict[UUID, JobReport]:
    """Return the progress of the jobs that are running or between attempts, if they have any."""
    reports = read_job_reports(
        [job.pk for job in jobs if job.run and job.state in {JobState.LEASED, JobState.SCHEDULED}]
    )
    messages = read_masked_messages(reports) if with_messages else {}
    return {
        report.id: report._replace(message=messages.get(report.id, ""))
        for report in reports
        if report.done or report.total or report.id in messages
    }
