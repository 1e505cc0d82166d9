"""The lists of workflows and of the operator log, which are loaded when one is shown."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from backwave_django import monitor
from backwave_django.admin.base.changelist import KeysetChangeList

if TYPE_CHECKING:
    from django.db.models import QuerySet
    from django.http import HttpRequest

    from backwave_django.models import OperatorAction

#: The parameter that names an entry on many jobs, to list those of each job.
PART_OF: Final = "part_of"


class LogChangeList(KeysetChangeList):
    """Entries, newest first. An action on many jobs is one entry, which links to its parts."""

    own_params = (*KeysetChangeList.own_params, PART_OF)

    def get_queryset(
        self, request: HttpRequest, exclude_parameters: list[str | None] | None = None
    ) -> QuerySet[OperatorAction]:
        """Return whole actions, and also their parts if the request names a target or an entry."""
        rows: QuerySet[OperatorAction] = super().get_queryset(request, exclude_parameters)
        whole = self.params.get(PART_OF, "")
        if whole:
            return rows.filter(part_of=int(whole)) if whole.isdecimal() else rows.none()
        return rows if self.query.strip() else rows.filter(part_of__isnull=True)


class WorkflowChangeList(KeysetChangeList):
    """Newest first; the members of the workflows on the page are counted together."""

    def get_results(self, request: HttpRequest) -> None:
        """Read one page, and count the members of its workflows by state."""
        super().get_results(request)
        counts = monitor.member_counts([row.pk for row in self.page.rows])
        for row in self.page.rows:
            row.counts = counts.get(row.pk, {})
