"""The admin of jobs: a list whose cost does not grow with the table, and a page for each job.

Every process imports this module, so it imports the list and the job's page only on demand.

``JobChangeList.get_results`` attaches further values to each listed job, such as ``badge`` and
``error``. The columns read them with ``getattr``.
"""

from datetime import datetime
from functools import partial
from typing import Any, Final

from django.contrib import admin, messages
from django.contrib.admin import ActionLocation
from django.core.exceptions import PermissionDenied
from django.db.models import QuerySet
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseRedirect, QueryDict
from django.urls import URLPattern, path
from django.utils import timezone
from django.utils.html import format_html
from django.utils.safestring import SafeString
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, pgettext_lazy

from backwave_django import monitor
from backwave_django.admin.base.actions import (
    Action,
    ConfirmationDetails,
    RowActionsAdmin,
    nothing_changed_message,
)
from backwave_django.admin.base.conflicts import newest_audit_log_id
from backwave_django.admin.base.permissions import APP_LABEL, can_view_sensitive_data, has_perm
from backwave_django.admin.display import cells
from backwave_django.admin.jobs.actions import ACTIONS
from backwave_django.admin.jobs.corrections import CORRECT
from backwave_django.core.celery_names import readable_job_name
from backwave_django.core.errors import UsageError
from backwave_django.core.lifecycle.states import JobState
from backwave_django.jobs.ids import parse_id_or_none
from backwave_django.models import Job
from backwave_django.store.sql.time_limits import StatementTimeout
lazy from backwave_django.admin.base.changelist import KeysetChangeList
lazy from backwave_django.admin.base.search import guess_filter_for_term, save_search_term
lazy from backwave_django.admin.jobs import detail
lazy from backwave_django.admin.jobs.changelist import JobChangeList
lazy from backwave_django.admin.jobs.detail import JobPageBuilder
lazy from backwave_django.admin.jobs.list_selection import read_selection
lazy from backwave_django.admin.jobs.selection import JobSelection
lazy from backwave_django.monitor.redaction import collect_secrets
lazy from backwave_django.monitor.retention import describe_project_retention

#: The columns that the list reads. Payloads and outputs stay in the database.
LIST_COLUMNS: Final = (
    "id",
    "wire_name",
    "queue",
    "state",
    "priority",
    "due_at",
    "limit_key",
    "run",
    "spent",
    "max_attempts",
    "at_most_once",
    "cause",
    "fingerprint",
    "terminal_at",
    "unique_key",
    "schedule",
    "workflow",
    "owner",
    "exemption",
    "dismissed_ending",
)
_BULK_ACTIONS: Final = tuple(action for action in ACTIONS if action.plural)


class JobAdmin(RowActionsAdmin):
    """The admin pages for jobs."""

    row_actions = ACTIONS
    audit_target_kind = "job"
    change_list_template = "admin/backwave/job/change_list.html"
    list_display = (
        "wire_name",
        "queue_name",
        "state_badge",
        "attempt",
        "due",
        "ended",
        "ran",
        "why",
        "short_id",
    )
    list_display_links = ("wire_name", "call")
    list_per_page = 50
    search_fields = ("id",)

    def get_queryset(self, request: HttpRequest) -> QuerySet[Job]:
        """Read only the listed columns, and nothing that may be large or secret."""
        return super().get_queryset(request).only(*LIST_COLUMNS)

    def get_urls(self) -> list[URLPattern]:
        """Return the URL patterns of the downloads, followed by all others."""
        view = self.admin_site.admin_view(self.download_view)
        downloads = [
            path(
                f"<path:object_id>/download/{name}/",
                view,
                {"name": name},
                name=f"{APP_LABEL}_job_download_{name}",
            )
            for name in ("payload", "output")
        ]
        return [*downloads, *super().get_urls()]

    def has_action_permission(self, request: HttpRequest, action: Action[Any]) -> bool:
        """Return whether the user may take an action.

        A correction shows a job's arguments, and enqueues a job as the run form does.
        """
        if action is CORRECT:
            may_run = has_perm(request, "view_jobtype") and has_perm(request, "run_jobtype")
            if not (may_run and can_view_sensitive_data(request)):
                return False
        return super().has_action_permission(request, action)

    def download_view(self, request: HttpRequest, object_id: str, name: str) -> HttpResponse:
        """Send a job's whole ``payload`` or ``output`` as a file, masked as on the job's page."""
        if not (self.has_view_permission(request) and can_view_sensitive_data(request)):
            raise PermissionDenied
        job_id = parse_id_or_none(object_id)
        rows = self.get_queryset(request).defer(None)
        job = None if job_id is None else rows.filter(pk=job_id).first()
        if job is None:
            return self.redirect_for_missing_row(request, object_id)
        if getattr(job, name) is None:  # A requeue has discarded the output.
            return HttpResponseRedirect(self.row_url(job.pk))
        steps = monitor.read_saved_steps(job, clock=timezone.now()).steps
        secrets = collect_secrets(job, steps)
        response = HttpResponse(
            detail.render_payload_or_output(job, name, secrets, is_whole=True), "application/json"
        )
        response["Content-Disposition"] = f'attachment; filename="{job.pk}-{name}.json"'
        return response

    def get_list_display(self, request: HttpRequest) -> list[Any]:
        """Return the columns.

        Users who may see arguments get them beside the job type.
        """
        replacements: dict[Any, str] = (
            {"wire_name": "call"} if can_view_sensitive_data(request) else {}
        )
        return [replacements.get(column, column) for column in super().get_list_display(request)]

    def get_list_display_links(self, request: HttpRequest, list_display: Any) -> Any:
        """Return the columns that link to the job: its ID, if a subclass lacks the usual ones."""
        links = super().get_list_display_links(request, list_display)
        return ("short_id",) if links and set(links).isdisjoint(list_display) else links

    def get_changelist(self, request: HttpRequest, **kwargs: Any) -> type[KeysetChangeList]:
        """Return the class of the list, which reads pages by key instead of by offset."""
        return JobChangeList

    def get_search_results(
        self, request: HttpRequest, queryset: QuerySet[Job], search_term: str
    ) -> tuple[QuerySet[Job], bool]:
        """Return the rows unchanged, because ``JobChangeList`` applies the search itself."""
        return queryset, False

    def get_actions(
        self, request: HttpRequest, action_location: ActionLocation = ActionLocation.CHANGE_LIST
    ) -> dict[str, Any]:
        """Return the actions that the user may take on selected jobs, in Django's format.

        A job's page has its own buttons, so it gets none.
        """
        if action_location != ActionLocation.CHANGE_LIST:
            return {}
        allowed = (
            action for action in _BULK_ACTIONS if self.has_action_permission(request, action)
        )
        # Django gets no function to call, because ``changelist_view`` runs the actions itself.
        return {action.name: (None, action.name, f"{action.plural}…") for action in allowed}

    def changelist_view(
        self, request: HttpRequest, extra_context: dict[str, Any] | None = None
    ) -> HttpResponse:
        """Show the list. A POST is a search, or an action on the selected jobs."""
        is_search_post = "q" in request.POST
        if request.method == "POST" and not is_search_post:
            return self._act_on_selection(request)
        if not self.has_view_permission(request):
            raise PermissionDenied
        query = (request.POST if is_search_post else request.GET).copy()
        query.pop("csrfmiddlewaretoken", None)
        term = query.get("q", "").replace("\0", "")
        job_id = parse_id_or_none(term)
        if job_id is not None and self.get_queryset(request).filter(pk=job_id).exists():
            return HttpResponseRedirect(self.row_url(job_id))
        if filter_name := _choose_filter_for_term(request, term, query):
            query[filter_name] = term
            del query["q"]
            return _redirect_to_list(request, query)
        if is_search_post:
            if term.strip():
                # The term may be a job's argument, so the URL gets only its key in the session.
                query["q"] = save_search_term(request, term)
            return _redirect_to_list(request, query)
        context = {"horizon": describe_project_retention(), **(extra_context or {})}
        return super().changelist_view(request, context)

    def _act_on_selection(self, request: HttpRequest) -> HttpResponse:
        name = request.POST.get("action", "")
        action = next((candidate for candidate in _BULK_ACTIONS if candidate.name == name), None)
        if not self.has_view_permission(request) or (
            action and not self.has_action_permission(request, action)
        ):
            raise PermissionDenied
        return self.respond_once(request, partial(self._respond_to_bulk_action, request, action))

    def _respond_to_bulk_action(
        self, request: HttpRequest, action: Action[JobSelection] | None
    ) -> HttpResponse:
        problem = _("choose an action")
        if action is not None:
            # Read this before the jobs, so that it covers no action whose effect the user misses.
            newest_log_id = newest_audit_log_id()
            now = monitor.database_clock()
            try:
                target = read_selection(self, request, action.name, now=now)
            except (UsageError, StatementTimeout) as error:
                problem = str(error)
            else:
                return self.confirm_or_run_action(
                    request, action, target, newest_audit_id=newest_log_id, now=now
                )
        self.message_user(request, nothing_changed_message(problem).text, messages.WARNING)
        return HttpResponseRedirect(request.get_full_path())

    def get_target(self, request: HttpRequest, key: str, *, clock: datetime) -> JobSelection | None:
        """Return a selection of the one job with this ID, or ``None``."""
        job_id = parse_id_or_none(key)
        jobs = [] if job_id is None else list(self.get_queryset(request).filter(pk=job_id))
        if not jobs:
            return None
        return JobSelection.from_jobs(
            jobs,
            clock=clock,
            sees_queues=has_perm(request, "view_queue"),
            sees_arguments=can_view_sensitive_data(request),
        )

    def describe_target(self, target: JobSelection, *, clock: datetime) -> ConfirmationDetails:
        """Return the number of selected jobs and the first few, for the confirmation page."""
        row = target.jobs[0] if target.total == 1 else None
        # A single job is listed only if the user has not picked it, but chosen all that match.
        has_samples = row is None or target.selection is not None
        samples = target.format_sample_jobs(clock=clock) if has_samples else []
        lines = list(target.iter_summary_lines(clock=clock))
        return ConfirmationDetails(row, lines, samples, target.hidden, target.back_url)

    def get_detail_context(
        self, request: HttpRequest, target: JobSelection, *, clock: datetime
    ) -> dict[str, Any]:
        """Return the context of a job's page, without the data that the user may not see."""
        detail = monitor.read_job(
            target.jobs[0].pk,
            clock=clock,
            failures=can_view_sensitive_data(request),
            values=True,
            pauses=target.sees_queues,
        )
        if detail is None:
            raise Http404
        return JobPageBuilder(self, request, detail).context(clock=clock)

    @admin.display(description=gettext_lazy("ID"))
    def short_id(self, job: Job) -> SafeString:
        """Return both ends of the ID, because jobs of the same minute share its start."""
        text = str(job.pk)
        return format_html('<span class="bw-id" title="{}">{}…{}</span>', text, text[:8], text[-4:])

    @admin.display(description=gettext_lazy("type and arguments"))
    def call(self, job: Job) -> SafeString:
        """Return the job's type, and the start of its arguments."""
        return _format_cell_with_note(readable_job_name(job.wire_name), getattr(job, "preview", ""))

    @admin.display(description=gettext_lazy("queue"))
    def queue_name(self, job: Job) -> SafeString:
        """Return the queue's name in a ``<div>``, which keeps a narrow column from wrapping it."""
        return format_html("<div>{}</div>", job.queue)

    @admin.display(description=gettext_lazy("state"))
    def state_badge(self, job: Job) -> SafeString:
        """Return the state as a word with its icon."""
        return getattr(job, "badge", None) or cells.job_badge(job)

    @admin.display(description=gettext_lazy("attempt"))
    def attempt(self, job: Job) -> str:
        """Return the job's current attempt and its maximum."""
        if getattr(job, "is_unstarted", False):
            return cells.EMPTY_CELL
        return cells.format_attempt_number(job)

    @admin.display(description=pgettext_lazy("the time at which a job may start", "due"))
    def due(self, job: Job) -> SafeString | str:
        """Return when the job is due, if it is scheduled."""
        return cells.relative_time_html(job.due_at if job.state == JobState.SCHEDULED else None)

    @admin.display(description=pgettext_lazy("the time at which a job ended", "finished"))
    def ended(self, job: Job) -> SafeString | str:
        """Return when the job ended."""
        return cells.relative_time_html(job.terminal_at)

    @admin.display(description=gettext_lazy("ran for"))
    def ran(self, job: Job) -> str:
        """Return how long the last attempt of a finished job took."""
        return cells.format_short_duration(getattr(job, "ran_for", None))

    @admin.display(description=gettext_lazy("cause"))
    def why(self, job: Job) -> str:
        """Return the last attempt's error, or the reason why the job ended without success."""
        error: str = getattr(job, "error", "")
        if error:
            return _format_cell_with_note(
                error.rpartition(".")[2], getattr(job, "message", None) or ""
            )
        if job.cause is None or job.state == JobState.SUCCEEDED:
            return cells.EMPTY_CELL
        return getattr(job, "cause_label", "") or monitor.cause_label(job.cause)


def _choose_filter_for_term(request: HttpRequest, term: str, query: QueryDict) -> str | None:
    """Return the filter that a search term looks like, unless ``query`` already uses it."""
    name = guess_filter_for_term(term)
    if not name or query.get(name):
        return None
    # For users who may search arguments, ``a=b`` stays a search, because it may be an argument too.
    if name == "tag" and can_view_sensitive_data(request):
        return None
    return name


def _redirect_to_list(request: HttpRequest, query: QueryDict) -> HttpResponse:
    return HttpResponseRedirect(f"{request.path}?{query.urlencode()}")


def _format_cell_with_note(text: str, note: str) -> SafeString:
    html = (
        '<div>{0} <span class="bw-note" title="{1}">{1}</span></div>' if note else "<div>{0}</div>"
    )
    return format_html(html, text, note)
