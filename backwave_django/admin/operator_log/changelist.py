"""The list of the operator log, which is loaded when it is shown."""

from typing import Final

from django.db.models import QuerySet
from django.http import HttpRequest

from backwave_django.admin.base.changelist import KeysetChangeList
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
