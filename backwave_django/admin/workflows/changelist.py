"""The list of workflows, which is loaded when it is shown."""

from django.http import HttpRequest

from backwave_django import monitor
from backwave_django.admin.base.changelist import KeysetChangeList


class WorkflowChangeList(KeysetChangeList):
    """Newest first; the members of the workflows on the page are counted together."""

    def get_results(self, request: HttpRequest) -> None:
        """Read one page, and count the members of its workflows by state."""
        super().get_results(request)
        counts = monitor.member_counts([row.pk for row in self.page.rows])
        for row in self.page.rows:
            row.counts = counts.get(row.pk, {})
