"""Links from a project's own rows to the jobs about them."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import datetime
from typing import Any
from uuid import UUID

from django.contrib import admin
from django.http import HttpRequest, HttpResponse
from django.template.response import TemplateResponse
from django.urls import reverse
from django.utils.http import urlencode
from msgspec import Struct

from backwave_django import monitor
from backwave_django.admin.base.permissions import APP_LABEL, can_view_sensitive_data, has_perm
from backwave_django.admin.base.visibility import filter_visible_jobs
from backwave_django.admin.display import cells
from backwave_django.core.celery_names import readable_job_name
from backwave_django.core.errors import InvalidOption
from backwave_django.core.lifecycle.states import Cause
from backwave_django.jobs.enqueue.about import format_about_subject
from backwave_django.models import Job
from backwave_django.monitor.database import statement_timeout
from backwave_django.store.sql.time_limits import StatementTimeout
lazy from backwave_django.monitor.jobs.details import MAX_JOBS_PER_SUBJECT


class RelatedJobRow(Struct, frozen=True):
    """One job, as it is listed on the admin page of the row that it is about."""

    name: str
    url: str
    badge: object
    when: object
    reason: str
    #: How many jobs about the same row are in line behind this one, and are not listed.
    behind: int
    mail_subject: str


class _SensitiveTexts(Struct, frozen=True):
    """The subjects of mails and the errors of jobs that gave up, by job ID."""

    mail_subjects: Mapping[UUID, str] = {}
    errors: Mapping[UUID, str | None] = {}


class BackwaveJobsAdminMixin:
    """Shows the jobs about a row on its page: ``class OrderAdmin(BackwaveJobsAdminMixin, ...)``.

    Each job has its state, the reason why it is waiting or failed, and a link. A job is about a row
    if ``about`` names that row, either on the job type or at enqueue time. Users need permission to
    view jobs. Those who may view sensitive job data also see why a job gave up, and the subject of
    each mail that is not encrypted.

    >>> from django.contrib import admin
    >>> from backwave_django.admin import BackwaveJobsAdminMixin
    >>> class OrderAdmin(BackwaveJobsAdminMixin, admin.ModelAdmin):
    ...     list_display = ["id"]
    """

    admin_site: admin.AdminSite

    def render_change_form(
        self, request: HttpRequest, context: dict[str, Any], *args: Any, **kwargs: Any
    ) -> HttpResponse:
        """Render the row's change form with a section that lists the jobs about that row."""
        render_form = super().render_change_form  # type: ignore[misc]  # of the ModelAdmin beside this
        response: HttpResponse = render_form(request, context, *args, **kwargs)
        row = context.get("original")
        may_see_jobs = has_perm(request, "view_job") and self.admin_site.is_registered(Job)
        if row is None or not may_see_jobs or not isinstance(response, TemplateResponse):
            return response
        try:
            reference = format_about_subject(row)
        except InvalidOption:  # its key is too long for any job to be about it
            return response
        page = response.resolve_template(response.template_name)
        section = _jobs_section_context(self.admin_site, request, reference)
        response.context_data = {
            **(response.context_data or {}),
            "backwave": {"page": page, **section},
        }
        response.template_name = "admin/backwave/with_jobs.html"
        return response


def _jobs_section_context(
    site: admin.AdminSite, request: HttpRequest, reference: str
) -> dict[str, Any]:
    """Return the template context for the jobs about the row that ``reference`` names."""
    pauses = has_perm(request, "view_queue")
    clock = monitor.database_clock()
    related_jobs: Sequence[monitor.JobWithStateReason] | None = None
    texts = _SensitiveTexts()
    with suppress(StatementTimeout), statement_timeout():
        related_jobs = monitor.read_jobs_about_subject(reference, clock=clock, pauses=pauses)
        if can_view_sensitive_data(request):
            jobs = [each.job for each in related_jobs]
            texts = _read_sensitive_texts(filter_visible_jobs(site, request, jobs))
    labels = monitor.read_wait_labels(
        [each.job for each in related_jobs or () if each.job.terminal_at is None],
        clock=clock,
    )
    changelist_url = reverse(f"admin:{APP_LABEL}_job_changelist", current_app=site.name)
    return {
        "timed_out": related_jobs is None,
        "jobs": [
            _build_job_row(site, related_job, clock, labels, texts)
            for related_job in related_jobs or ()
        ],
        "is_full": len(related_jobs or ()) == MAX_JOBS_PER_SUBJECT,
        # The link to the full list of these jobs.
        "every": f"{changelist_url}?{urlencode({'about': reference})}",
        "live": any(related_job.job.terminal_at is None for related_job in related_jobs or ()),
    }


def _read_sensitive_texts(jobs: Sequence[Job]) -> _SensitiveTexts:
    gave_up = [job.pk for job in jobs if job.cause == Cause.GAVE_UP]
    previews = monitor.read_payload_and_error_previews(gave_up) if gave_up else {}
    return _SensitiveTexts(
        mail_subjects=monitor.read_mail_subjects(jobs),
        errors={pk: error for pk, (_payload, error) in previews.items()},
    )


def _build_job_row(
    site: admin.AdminSite,
    related_job: monitor.JobWithStateReason,
    clock: datetime,
    labels: Mapping[UUID, str],
    texts: _SensitiveTexts,
) -> RelatedJobRow:
    job = related_job.job
    return RelatedJobRow(
        name=readable_job_name(job.wire_name),
        url=reverse(f"admin:{APP_LABEL}_job_change", args=[job.pk], current_app=site.name),
        badge=cells.job_badge(job, now=clock, waiting=labels.get(job.pk, "")),
        when=cells.relative_time_html(job.terminal_at or job.created_at, now=clock),
        reason=monitor.add_give_up_reason(related_job.reason, job, texts.errors.get(job.pk)),
        behind=related_job.behind,
        mail_subject=texts.mail_subjects.get(job.pk, ""),
    )
