"""Workflows: their jobs, and what each of these waits for."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from django.contrib import admin
from django.utils.html import format_html_join
from django.utils.translation import gettext_lazy

from backwave_django import monitor
from backwave_django.admin import cells
from backwave_django.admin.acting import ActingAdmin
from backwave_django.admin.actions import About
from backwave_django.admin.graph import draw
from backwave_django.admin.lists import KeysetChangeList
from backwave_django.admin.rights import may, sees_sensitive
from backwave_django.admin.workflow_actions import ACTIONS, LIVE
from backwave_django.core.workflows import status_of
from backwave_django.jobs.ids import as_id
from backwave_django.models import Workflow
from backwave_django.models.choices import STATE_CHOICES

if TYPE_CHECKING:
    from collections.abc import Mapping
    from datetime import datetime
    from uuid import UUID

    from django.db.models import QuerySet
    from django.http import HttpRequest
    from django.utils.safestring import SafeString

    from backwave_django.admin.graph import Bunch, Picture
    from backwave_django.core.states import JobState

_STATE_LABELS = dict(STATE_CHOICES)


class WorkflowChangeList(KeysetChangeList):
    """Newest first; the members of the workflows on the page are counted at once."""

    def get_results(self, request: HttpRequest) -> None:
        """Read one page, and what the members of its workflows are doing."""
        super().get_results(request)
        counts = monitor.member_counts([row.pk for row in self.page.rows])
        for row in self.page.rows:
            row.counts = counts.get(row.pk, {})


class WorkflowAdmin(ActingAdmin):
    """A list of workflows, and a page for each."""

    acts = ACTIONS
    kind = "workflow"
    change_list_template = "admin/backwave/workflow/change_list.html"
    list_display = ("name", "status", "jobs", "begun")
    list_display_links = ("name",)
    search_fields = ("id",)

    def get_changelist(self, request: HttpRequest, **kwargs: Any) -> type[KeysetChangeList]:
        """Read pages by key."""
        return WorkflowChangeList

    def get_search_results(
        self, request: HttpRequest, queryset: QuerySet[Workflow], search_term: str
    ) -> tuple[QuerySet[Workflow], bool]:
        """Search for an id."""
        term = search_term.strip()
        if not term:
            return queryset, False
        wanted = as_id(term)
        return (queryset.none() if wanted is None else queryset.filter(pk=wanted)), False

    def found(
        self, request: HttpRequest, key: str, *, clock: datetime
    ) -> monitor.WorkflowDetail | None:
        """Return a workflow with its first jobs."""
        workflow_id = as_id(key)
        return None if workflow_id is None else monitor.workflow_detail(workflow_id)

    def about(self, target: monitor.WorkflowDetail, *, clock: datetime) -> About:
        """Return how many jobs of the workflow are in each state."""
        return About(_row(target), [_badges(target.record.counts)])

    def details(
        self, request: HttpRequest, target: monitor.WorkflowDetail, *, clock: datetime
    ) -> dict[str, Any]:
        """Return the jobs of a workflow, and what each of them waits for."""
        record, sees_log = target.record, may(request, "view_operatoraction")
        graph = monitor.workflow_graph(record.id, record.steps, messages=sees_sensitive(request))
        return {
            "picture": self._picture(graph, request) if graph.edges else None,
            "failures": [(each, self._job_url(request, each.node.id)) for each in graph.failures],
            "title": record.name,
            "detail": target,
            "record": record,
            "status": monitor.status_label(target.status),
            "live": target.status in LIVE,
            "counts": _badges(record.counts),
            "begun": cells.instant(record.created_at, now=clock),
            "members": [
                (member, cells.state_badge(member.job.state, member.job.get_state_display()))
                for member in target.members
            ],
            "sees_jobs": may(request, "view_job"),
            "log": [(cells.instant(e.at, now=clock), e) for e in target.actions if sees_log],
            "buttons": self.buttons(request, target, _row(target)),
        }

    def _picture(self, graph: monitor.Graph, request: HttpRequest) -> Picture:
        def url(bunch: Bunch) -> str:
            if len(bunch.nodes) == 1:
                return self._job_url(request, bunch.nodes[0].id)
            return ""

        return draw(graph, url=url, state=monitor.state_label)

    def _job_url(self, request: HttpRequest, job_id: UUID) -> str:
        """Return the page of a job, if the person may see it."""
        return self.url("change", job_id, model="job") if may(request, "view_job") else ""

    @admin.display(description=gettext_lazy("status"))
    def status(self, workflow: Workflow) -> str:
        """Return what the states of its jobs add up to."""
        return monitor.status_label(status_of(_counts(workflow)))

    @admin.display(description=gettext_lazy("jobs"))
    def jobs(self, workflow: Workflow) -> SafeString | str:
        """Return how many of its jobs are in each state."""
        return _badges(_counts(workflow)) or cells.NOTHING

    @admin.display(description=gettext_lazy("started"))
    def begun(self, workflow: Workflow) -> SafeString | str:
        """Return when it was inserted."""
        return cells.instant(workflow.created_at)


def _row(found: monitor.WorkflowDetail) -> Workflow:
    return Workflow(pk=found.record.id, name=found.record.name)


def _counts(workflow: Workflow) -> Mapping[JobState, int]:
    counts: Mapping[JobState, int] = getattr(workflow, "counts", {})
    return counts


def _badges(counts: Mapping[JobState, int]) -> SafeString:
    """Return each state that has members, with their number."""
    shown = (
        (cells.state_badge(state, str(_STATE_LABELS[state])), f"{count:,}")
        for state, count in counts.items()
    )
    return format_html_join(" ", "{} {}", shown)
