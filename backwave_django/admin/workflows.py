"""The pages of workflows, and their actions: retry, restart and cancel.

The parts that a job enqueues with ``ctx.gather`` form a workflow too. If their gatherer works for a
sealed workflow, at any depth, ``seal_above`` is that workflow's seal.
"""

from collections.abc import Callable, Iterator, Mapping
from datetime import datetime
from typing import Any, Final
from uuid import UUID

from django import forms
from django.contrib import admin
from django.db.models import QuerySet
from django.http import HttpRequest
from django.utils.html import format_html, format_html_join
from django.utils.safestring import SafeString
from django.utils.text import capfirst
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext

from backwave_django import monitor, operations
from backwave_django.admin.base.actions import (
    Action,
    ActionForm,
    ActionMessage,
    ConfirmationDetails,
    PluralText,
    RowActionsAdmin,
    nothing_changed_message,
)
from backwave_django.admin.base.permissions import has_perm
from backwave_django.admin.base.visibility import filter_visible_jobs
from backwave_django.admin.display import cells
from backwave_django.conf import get_config
from backwave_django.core.actions import ActionResult, WorkflowAnswer
from backwave_django.core.celery_names import readable_job_name
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES, JobState
from backwave_django.core.lifecycle.workflow_seals import find_restart_refusal, find_retry_refusal
from backwave_django.core.lifecycle.workflows import (
    FAILED_STATES,
    RetryScope,
    WorkflowStatus,
    workflow_status_from_counts,
)
from backwave_django.core.strings import strip_invisible
from backwave_django.jobs.ids import parse_id_or_none
from backwave_django.models import Job, Workflow
from backwave_django.monitor.formats import format_number
from backwave_django.operations.workflows import find_refusal_to_start
lazy from backwave_django.admin.base.changelist import KeysetChangeList, WorkflowChangeList
lazy from backwave_django.admin.display.graph import Diagram, NodeCluster, draw_workflow_diagram
lazy from backwave_django.admin.display.links import format_link, link_ids, link_to_subject
lazy from backwave_django.admin.jobs.action_results import describe_parts_and_events
lazy from backwave_django.admin.jobs.action_warnings import (
    warn_of_at_most_once_members,
    warn_of_waiting_dependents,
)
lazy from backwave_django.admin.jobs.selection import MAX_LISTED
lazy from backwave_django.admin.workflow_jobs import build_job_list_context
lazy from backwave_django.core.lifecycle.progress import percent_from_counts
lazy from backwave_django.jobs.records import WorkflowRecord

#: How many of a cancelled workflow's unfinished parts its page names.
_MAX_NAMED_PARTS: Final = 10


class WorkflowPartsForm(ActionForm):
    """The form that asks whether to include the jobs that the workflow's jobs have gathered."""

    with_parts = forms.BooleanField(
        label=gettext_lazy("Include parts"),
        required=False,
        help_text=gettext_lazy("Parts are the jobs that a job has gathered, at any depth."),
    )

    def get_initial_values(self, target: monitor.WorkflowDetail) -> dict[str, Any]:
        """Include the parts. Without its failed parts, a retried job would fail again at once."""
        return {"with_parts": True}


class RestartWorkflowForm(ActionForm):
    """The form that asks whether to also run jobs whose unique key has succeeded since."""

    repeat_succeeded = forms.BooleanField(
        label=gettext_lazy("Repeat succeeded"),
        required=False,
        help_text=gettext_lazy(
            "Also runs jobs whose unique key has since succeeded in another job. "
            "Their work is then done twice."
        ),
    )


class RetryWorkflowForm(RestartWorkflowForm, WorkflowPartsForm):
    """The form that asks which jobs of a workflow to run again, and why."""

    scope = forms.TypedChoiceField(
        label=gettext_lazy("Run again"),
        choices=[
            (
                RetryScope.FAILED.value,
                gettext_lazy("failed jobs, and jobs cancelled because of them"),
            ),
            (
                RetryScope.FAILED_AND_BELOW.value,
                gettext_lazy("failed jobs and all jobs after them, successful ones included"),
            ),
        ],
        coerce=RetryScope,
        widget=forms.RadioSelect,
        initial=RetryScope.FAILED.value,
    )
    from_beginning = forms.BooleanField(
        label=gettext_lazy("Start from the beginning"),
        required=False,
        help_text=gettext_lazy(
            "Discards the progress that the jobs have saved, so that they repeat all their steps. "
            "Otherwise, the jobs resume where they left off."
        ),
    )
    drop_events = forms.BooleanField(
        label=gettext_lazy("Drop events"),
        required=False,
        help_text=gettext_lazy("If jobs repeat their steps, they wait for new events."),
    )

    def clean_drop_events(self) -> bool:
        """Raise ``ValidationError`` if events are dropped although no job would wait for them."""
        drop_events: bool = self.cleaned_data["drop_events"]
        is_resuming = not self.cleaned_data.get("from_beginning")
        if drop_events and is_resuming and self.cleaned_data.get("scope") is RetryScope.FAILED:
            text = _(
                "To drop events, choose “failed jobs and all jobs after them”, "
                "or start from the beginning."
            )
            raise forms.ValidationError(text)
        return drop_events


def _make_action_handler(
    operation: Callable[..., WorkflowAnswer], success_text: PluralText
) -> Callable[..., ActionMessage]:
    """Wrap a workflow operation as the handler of an admin action.

    ``success_text`` returns the message for the number of jobs that were changed.
    """

    def run(
        detail: monitor.WorkflowDetail, values: Mapping[str, Any], **actor_and_now: Any
    ) -> ActionMessage:
        options = {name: value for name, value in values.items() if name != "reason"}
        response = operation(detail.record.id, **options, **actor_and_now)
        if response.result.changed or response.parts:
            texts = []
            if response.jobs:
                texts.append(success_text(len(response.jobs)) % {"count": len(response.jobs)})
                texts += [f"{capfirst(response.detail)}."] if response.detail else []
            elif response.result.changed and detail.record.cancelled_at is None:
                # Only a cancellation succeeds without changing a job.
                texts.append(_("Cancelled the workflow. Requeues now skip its jobs."))
            texts += describe_parts_and_events([response])
            return ActionMessage(" ".join(texts), key=str(response.restarted_as or ""))
        if response.result is ActionResult.GONE:
            return nothing_changed_message(_("the workflow no longer exists"))
        return nothing_changed_message(response.detail)

    return run


def _can_cancel(workflow: monitor.WorkflowDetail) -> bool:
    if workflow.is_unfinished or workflow.is_being_cancelled:
        return True
    # Cancelling a finished workflow still has a use: it keeps requeues from reviving its jobs.
    may_come_back = workflow.has_jobs_to_retry or workflow.has_cancelled_dependents
    return may_come_back and workflow.seal is None


def _can_retry(workflow: monitor.WorkflowDetail) -> bool:
    is_refused = find_retry_refusal(workflow.seal, workflow.record.counts) or workflow.seal_above
    return workflow.has_jobs_to_retry and not (is_refused or workflow.unfinished_parts)


def _can_restart(workflow: monitor.WorkflowDetail) -> bool:
    is_refused = find_restart_refusal(workflow.seal, workflow.record.counts) or workflow.seal_above
    return not (is_refused or workflow.unfinished_parts or workflow.record.deleted_state)


def _warn_of_outside_dependents(workflow: monitor.WorkflowDetail) -> Iterator[str]:
    return warn_of_waiting_dependents(monitor.read_workflow_job_ids(workflow.record.id))


def _describe_refusal(action: str, workflow: monitor.WorkflowDetail) -> str:
    """Return why a "retry" or "restart" would be refused, or an empty string."""
    refusal = find_refusal_to_start(action, workflow.record.id)
    return refusal and _("This workflow cannot run: %(why)s.") % {"why": refusal}


def _warn_of_restart(workflow: monitor.WorkflowDetail) -> Iterator[str]:
    if refusal := _describe_refusal("restart", workflow):
        yield refusal
        return
    if workflow.record.cancelled_at is not None:
        yield _("This workflow was cancelled. A restart runs all its jobs despite that.")
    yield from warn_of_at_most_once_members(workflow)


def _warn_of_retry(workflow: monitor.WorkflowDetail) -> Iterator[str]:
    if refusal := _describe_refusal("retry", workflow):
        yield refusal
        return
    if workflow.record.cancelled_at is not None:
        yield _("This workflow was cancelled. A retry takes the cancellation back.")
        names = monitor.read_cancelled_step_names(workflow.record, count=MAX_LISTED + 1)
        if names:
            text = _("These cancelled jobs run too, and keep their delays: %(names)s")
            more = "…" if len(names) > MAX_LISTED else "."
            yield text % {"names": ", ".join(names[:MAX_LISTED]) + more}
    yield from warn_of_at_most_once_members(workflow)


ACTIONS: Final[tuple[Action[monitor.WorkflowDetail], ...]] = (
    Action(
        name="retry",
        permission="retry_workflow",
        label=gettext_lazy("Retry workflow"),
        effect=gettext_lazy(
            "The jobs run again with all attempts available, and wait for each other as before."
        ),
        applies_to=_can_retry,
        form=RetryWorkflowForm,
        warnings=_warn_of_retry,
        reason_required=True,
        run=_make_action_handler(
            operations.retry_workflow,
            lambda number: ngettext("Requeued %(count)d job.", "Requeued %(count)d jobs.", number),
        ),
    ),
    Action(
        name="restart",
        permission="restart_workflow",
        label=gettext_lazy("Restart workflow"),
        effect=gettext_lazy(
            "All jobs run again as a new workflow, even successful ones. "
            "This one can then never run again."
        ),
        applies_to=_can_restart,
        form=RestartWorkflowForm,
        warnings=_warn_of_restart,
        reason_required=True,
        run=_make_action_handler(
            operations.restart_workflow,
            lambda number: ngettext("Enqueued %(count)d job.", "Enqueued %(count)d jobs.", number),
        ),
    ),
    Action(
        name="cancel",
        permission="cancel_workflow",
        label=gettext_lazy("Cancel workflow"),
        effect=gettext_lazy(
            "Waiting jobs will not start. Running jobs are asked to stop, but may still finish. "
            "Requeues skip its jobs, until somebody retries the workflow."
        ),
        applies_to=_can_cancel,
        form=WorkflowPartsForm,
        warnings=_warn_of_outside_dependents,
        reason_required=True,
        run=_make_action_handler(
            operations.cancel_workflow,
            lambda number: ngettext(
                "Cancelled %(count)d job, or asked it to stop.",
                "Cancelled %(count)d jobs, or asked them to stop.",
                number,
            ),
        ),
        destructive=True,
    ),
)


class WorkflowAdmin(RowActionsAdmin):
    """A list of workflows, and a page for each."""

    row_actions = ACTIONS
    audit_target_kind = "workflow"
    change_list_template = "admin/backwave/workflow/change_list.html"
    list_display = ("name", "part_of", "status", "jobs", "begun")
    list_display_links = ("name",)
    search_fields = ("id",)

    def get_changelist(self, request: HttpRequest, **kwargs: Any) -> type[KeysetChangeList]:
        """Return the class of the list, which reads pages by key instead of by offset."""
        return WorkflowChangeList

    def get_search_results(
        self, request: HttpRequest, queryset: QuerySet[Workflow], search_term: str
    ) -> tuple[QuerySet[Workflow], bool]:
        """Return the workflow whose ID is the search term. The list itself searches for names."""
        workflow_id = parse_id_or_none(strip_invisible(search_term))
        return (queryset if workflow_id is None else queryset.filter(pk=workflow_id)), False

    def get_target(
        self, request: HttpRequest, key: str, *, clock: datetime
    ) -> monitor.WorkflowDetail | None:
        """Return the workflow with the ID ``key``, or ``None``."""
        workflow_id = parse_id_or_none(key)
        return None if workflow_id is None else monitor.read_workflow_detail(workflow_id)

    def describe_target(
        self, target: monitor.WorkflowDetail, *, clock: datetime
    ) -> ConfirmationDetails:
        """Describe a workflow for the confirmation page: its number of jobs in each state."""
        facts = [_format_state_counts(target.record.counts), self._describe_seal_above(target)]
        return ConfirmationDetails(_as_workflow_model(target), [*filter(None, facts)])

    def _describe_seal_above(self, target: monitor.WorkflowDetail) -> str:
        if (seal := target.seal_above) is None:
            return ""
        text = _("These jobs are parts of workflow %(id)s, which was cancelled. Retry that one.")
        if seal.restarted_as is not None:
            text = _("These jobs are parts of workflow %(id)s, which was restarted.")
        return link_ids(text % {"id": seal.workflow_id}, self.row_url)

    def describe_gatherers(
        self, request: HttpRequest, gatherers: Mapping[UUID, Job]
    ) -> dict[UUID, SafeString]:
        """Return links to each workflow's gatherer and its subject, for the visible gatherers."""
        if not (gatherers and has_perm(request, "view_job")):
            return {}
        visible = filter_visible_jobs(self.admin_site, request, [*gatherers.values()])
        return {
            workflow_id: format_html(
                "{} {}",
                format_link(readable_job_name(job.wire_name), self._job_url(request, job.pk)),
                link_to_subject(self.admin_site, request, job),
            )
            for workflow_id, job in gatherers.items()
            if job in visible
        }

    def get_detail_context(
        self, request: HttpRequest, target: monitor.WorkflowDetail, *, clock: datetime
    ) -> dict[str, Any]:
        """Return the context of a workflow's page: its progress, its diagram and its jobs."""
        record = target.record
        sees_log = has_perm(request, "view_operatoraction")
        percent = monitor.read_workflow_percent(record)
        graph = monitor.read_workflow_graph(record.id, record.steps)
        gatherers = {record.id: target.gatherer} if target.gatherer else {}
        return {
            **build_job_list_context(self.admin_site, request, record, clock=clock),
            "picture": self._draw_diagram(graph, request) if graph.edges else None,
            "title": record.name,
            "detail": target,
            "record": record,
            "status": monitor.workflow_status_label(
                # For a cancelled workflow, ``FAILING`` gives the label "being cancelled".
                WorkflowStatus.FAILING if target.is_being_cancelled else target.status,
                record,
            ),
            "gatherer": self.describe_gatherers(request, gatherers).get(record.id),
            "seal_above": self._describe_seal_above(target),
            "is_incomplete": target.status is WorkflowStatus.CANCELLED and target.seal is None,
            "cancelled": cells.relative_time_html(record.cancelled_at, now=clock),
            "unfinished": sum(
                count for state, count in record.counts.items() if state not in TERMINAL_JOB_STATES
            ),
            "parts": self._list_unfinished_parts(request, target),
            "live": target.is_unfinished or target.is_being_cancelled,
            "total": sum(record.counts.values()),
            "progress": _describe_progress(record, percent=percent),
            "percent": percent,
            "failed": sum(record.counts.get(state, 0) for state in FAILED_STATES),
            "begun": cells.relative_time_html(record.created_at, now=clock),
            "sees_jobs": has_perm(request, "view_job"),
            "log": [
                (cells.relative_time_html(entry.at, now=clock), entry)
                for entry in target.actions
                if sees_log
            ],
            "buttons": self.get_action_buttons(request, target, _as_workflow_model(target)),
        }

    def _list_unfinished_parts(
        self, request: HttpRequest, target: monitor.WorkflowDetail
    ) -> list[tuple[str, str, SafeString]]:
        """Return the name, URL and badge of the first parts that a cancellation has not ended."""
        jobs = Job.objects.using(get_config().database).only("wire_name", "state").order_by("pk")
        return [
            (
                readable_job_name(job.wire_name),
                self._job_url(request, job.pk),
                cells.state_badge(job.state),
            )
            for job in jobs.filter(pk__in=target.unfinished_parts[:_MAX_NAMED_PARTS])
        ]

    def _draw_diagram(self, graph: monitor.WorkflowGraph, request: HttpRequest) -> Diagram:
        def url(cluster: NodeCluster) -> str:
            first, *others = cluster.nodes
            return "" if others else self._job_url(request, first.id)

        return draw_workflow_diagram(graph, url=url, state=monitor.state_label)

    def _job_url(self, request: HttpRequest, job_id: UUID) -> str:
        return self.url("change", job_id, model="job") if has_perm(request, "view_job") else ""

    @admin.display(description=gettext_lazy("parts of"))
    def part_of(self, workflow: Workflow) -> str:
        """Return the job that has gathered the workflow's jobs, and what that job is about."""
        # ``WorkflowChangeList`` sets ``gatherer_links`` and ``counts`` on each row of its page.
        return getattr(workflow, "gatherer_links", "") or cells.EMPTY_CELL

    @admin.display(description=gettext_lazy("status"))
    def status(self, workflow: Workflow) -> str:
        """Return the status that follows from the states of the workflow's jobs."""
        deleted_state = JobState(workflow.deleted_state) if workflow.deleted_state else None
        status = workflow_status_from_counts(_get_job_counts(workflow), deleted_state=deleted_state)
        return monitor.workflow_status_label(status, workflow)

    @admin.display(description=gettext_lazy("jobs"))
    def jobs(self, workflow: Workflow) -> SafeString | str:
        """Return how many of the workflow's jobs are in each state."""
        return _format_state_counts(_get_job_counts(workflow)) or cells.EMPTY_CELL

    @admin.display(description=gettext_lazy("started"))
    def begun(self, workflow: Workflow) -> SafeString | str:
        """Return when the workflow was created."""
        return cells.relative_time_html(workflow.created_at)


def _describe_progress(record: WorkflowRecord, *, percent: int) -> str:
    """Return the progress as text. It counts the succeeded jobs if they explain the percentage."""
    if percent != percent_from_counts(record.counts, [], parts={}):
        return _("%(percent)d%% (including parts and partly done jobs)") % {"percent": percent}
    return _("%(percent)d%% (%(succeeded)s/%(total)s succeeded)") % {
        "percent": percent,
        "succeeded": format_number(record.counts.get(JobState.SUCCEEDED, 0)),
        "total": format_number(sum(record.counts.values())),
    }


def _as_workflow_model(detail: monitor.WorkflowDetail) -> Workflow:
    return Workflow(pk=detail.record.id, name=detail.record.name)


def _get_job_counts(workflow: Workflow) -> Mapping[JobState, int]:
    counts: Mapping[JobState, int] = getattr(workflow, "counts", {})
    return counts


def _format_state_counts(counts: Mapping[JobState, int]) -> SafeString:
    badges = ((cells.state_badge(state), format_number(count)) for state, count in counts.items())
    return format_html_join(" ", "{} {}", badges)
