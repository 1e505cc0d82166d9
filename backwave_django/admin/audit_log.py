"""The read-only pages of the audit log."""

from typing import Any

from django.contrib import admin
from django.db.models import QuerySet
from django.http import HttpRequest
from django.utils.html import format_html
from django.utils.safestring import SafeString
from django.utils.translation import gettext_lazy

from backwave_django.admin.base.pages import ReadOnlyAdmin
from backwave_django.admin.display import audit, cells
from backwave_django.jobs.ids import parse_id_or_none
from backwave_django.models import OperatorAction
lazy from backwave_django.admin.base.changelist import AuditLogChangeList, KeysetChangeList


class OperatorActionAdmin(ReadOnlyAdmin):
    """The audit log, newest first. You can search for a job's ID or a queue's name."""

    change_list_template = "admin/backwave/operatoraction/change_list.html"
    list_display = ("at_text", "actor_name", "source", "action", "what", "reason", "result_text")
    list_display_links = ("at_text",)
    search_fields = ("target",)
    fields = (
        "at",
        "actor_name",
        "source",
        "action",
        "target_kind",
        "target",
        "reason",
        "result",
        "before",
        "after",
    )

    def get_changelist(self, request: HttpRequest, **kwargs: Any) -> type[KeysetChangeList]:
        """Return the class of the list, which reads pages by key instead of by offset."""
        return AuditLogChangeList

    def get_search_results(
        self, request: HttpRequest, queryset: QuerySet[OperatorAction], search_term: str
    ) -> tuple[QuerySet[OperatorAction], bool]:
        """Return the entries whose target is exactly the search term, which an index can find."""
        term = search_term.strip()
        if not term:
            return queryset, False
        kinds = ("job", "failure", "queue", "pump", "limit_key", "schedule", "workflow", "job_type")
        targets = {search_term, term, str(parse_id_or_none(term) or term)}
        return queryset.filter(target_kind__in=kinds, target__in=targets), False

    @admin.display(description=gettext_lazy("when"))
    def at_text(self, entry: OperatorAction) -> SafeString | str:
        """Return the time of the entry."""
        return cells.relative_time_html(entry.at)

    @admin.display(description=gettext_lazy("target"))
    def what(self, entry: OperatorAction) -> SafeString | str:
        """Return an entry's target, with a link if that is jobs, a failure or a workflow."""
        text = audit.describe_target(entry)
        if entry.target_kind == "jobs":
            url = f"{self.url('changelist')}?part_of={entry.pk}"
        elif entry.target_kind == "failure":
            url = f"{self.url('changelist', model='failuregroup')}#failure-{entry.target}"
        elif entry.target_kind == "job" and entry.target:
            url = self.url("change", entry.target, model="job")
        elif getattr(entry, "workflow_name", None):
            url = self.url("change", entry.target, model="workflow")
        else:
            return text
        return format_html('<a href="{}">{}</a>', url, text)

    @admin.display(description=gettext_lazy("result"))
    def result_text(self, entry: OperatorAction) -> str:
        """Return an entry's result, with the number of jobs for each if they differ."""
        return audit.describe_result(entry)
