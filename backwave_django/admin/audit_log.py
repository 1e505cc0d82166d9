"""The read-only pages of the audit log."""

from typing import Any

from django.contrib import admin
from django.db.models import QuerySet
from django.http import HttpRequest
from django.utils.html import format_html
from django.utils.http import urlencode
from django.utils.safestring import SafeString
from django.utils.translation import gettext_lazy

from backwave_django.admin.base.pages import ReadOnlyAdmin
from backwave_django.admin.display import audit, cells
from backwave_django.models import OperatorAction
lazy from backwave_django.admin.base.changelist import AuditLogChangeList, KeysetChangeList


class OperatorActionAdmin(ReadOnlyAdmin):
    """The audit log, newest first. You can search for a target, a person or a reason."""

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
        """Return the rows unchanged, because ``AuditLogChangeList`` applies the search itself."""
        return queryset, False

    @admin.display(description=gettext_lazy("when"))
    def at_text(self, entry: OperatorAction) -> SafeString | str:
        """Return the time of the entry."""
        return cells.relative_time_html(entry.at)

    @admin.display(description=gettext_lazy("target"))
    def what(self, entry: OperatorAction) -> SafeString | str:
        """Return an entry's target, with a link if that has a page or a list of jobs."""
        text = audit.describe_target(entry)
        if entry.target_kind == "jobs":
            url = f"{self.url('changelist')}?part_of={entry.pk}"
        elif entry.target_kind == "failure":
            url = f"{self.url('changelist', model='failuregroup')}#failure-{entry.target}"
        elif entry.target_kind == "job" and entry.target:
            url = self.url("change", entry.target, model="job")
        elif entry.target_kind == "owner":
            url = f"{self.url('changelist', model='job')}?{urlencode({'owner': entry.target})}"
        elif getattr(entry, "workflow_name", None):
            url = self.url("change", entry.target, model="workflow")
        else:
            return text
        return format_html('<a href="{}">{}</a>', url, text)

    @admin.display(description=gettext_lazy("result"))
    def result_text(self, entry: OperatorAction) -> str:
        """Return an entry's result, with the number of jobs for each if they differ."""
        return audit.describe_result(entry)
