"""The owner's section on the page of a project's row, and the confirmation pages of its actions."""

from collections.abc import Sequence
from datetime import datetime
from typing import Any, Final

from django.contrib import messages
from django.contrib.admin.helpers import ACTION_CHECKBOX_NAME
from django.contrib.admin.utils import quote, unquote
from django.core.exceptions import PermissionDenied
from django.db.models import Model, QuerySet
from django.http import Http404, HttpRequest, HttpResponse
from django.urls import reverse
from django.utils.html import format_html
from django.utils.http import urlencode
from django.utils.safestring import SafeString
from django.utils.translation import gettext as _

from backwave_django import monitor, operations
from backwave_django.admin.base.actions import Button, ConfirmationDetails, RowActionsAdmin
from backwave_django.admin.base.permissions import has_perm
from backwave_django.admin.display import cells
from backwave_django.admin.display.links import link_ids
from backwave_django.admin.owners.actions import ACTION_BY_NAME, OwnerRow, Owners
from backwave_django.core.errors import InvalidOption
from backwave_django.models import Job
from backwave_django.monitor.owners import count_owned_jobs

#: An action is limited because its confirmation page names each owner, and counts its jobs.
MAX_OWNERS_PER_ACTION: Final = 100


class OwnerPages(RowActionsAdmin):
    """The pages that one request needs for a ``model_admin`` with ``BackwaveOwnerAdminMixin``.

    No site registers this admin. It only lets the project's admin use our confirmation page.
    """

    def __init__(self, model_admin: Any, request: HttpRequest) -> None:
        super().__init__(model_admin.model, model_admin.admin_site)
        self._model_admin = model_admin
        self._request = request
        self._sees_jobs = has_perm(request, "view_job") and self.admin_site.is_registered(Job)
        #: Where the user has come from, and the form fields that select the same rows again.
        self._back_url = ""
        self._hidden: Sequence[tuple[str, object]] = ()

    def url(self, page: str, *keys: Any, model: str = "") -> str:
        """Return the URL of a page of Backwave's ``model``, or by default of the project's."""
        if model:
            return super().url(page, *keys, model=model)
        name = f"admin:{self.opts.app_label}_{self.opts.model_name}_{page}"
        return reverse(name, args=[quote(key) for key in keys], current_app=self.admin_site.name)

    def build_section(self, row: Model) -> dict[str, Any] | None:
        """Return the template context for a row's page, or ``None`` if there is nothing to show."""
        permitted = [
            action
            for action in ACTION_BY_NAME.values()
            if has_perm(self._request, action.permission)
        ]
        if not (permitted or self._sees_jobs):
            return None
        try:
            owner = self._read_owner(row)
        except InvalidOption:  # its key is too long for it to own a job
            return None
        return {
            "status": self._describe_status(owner),
            # An ``OwnerStatus`` compares equal to its state.
            "erase_at": owner.status == "erasing"
            and owner.status.erase_at
            and cells.format_exact_time(owner.status.erase_at),
            "counts": _describe_job_counts(owner),
            "jobs_url": owner.jobs_url,
            "buttons": [
                Button(
                    action.label,
                    self.url("backwave_owner", row.pk, action.name),
                    str(row),
                    action.destructive,
                )
                for action in permitted
                if action.applies_to([owner])
            ],
        }

    def act_on_row(self, name: str, object_id: str) -> HttpResponse:
        """Show the confirmation page for one row, or run the confirmed action."""
        if name not in ACTION_BY_NAME:
            raise Http404
        if not has_perm(self._request, ACTION_BY_NAME[name].permission):
            raise PermissionDenied
        row = self._model_admin.get_object(self._request, unquote(object_id))
        if not self._model_admin.has_view_or_change_permission(self._request, row):
            raise PermissionDenied
        if row is None:
            raise Http404
        self._back_url = self.row_url(row.pk)
        try:
            return self._confirm_or_run(name, [row])
        except InvalidOption:  # The row can't be an owner, so its page has no such button.
            raise Http404 from None

    def act_on_rows(self, name: str, selected: QuerySet[Any]) -> HttpResponse | None:
        """Like ``act_on_row``, for the rows selected in the list. ``None`` shows the list again."""
        request = self._request
        rows = list(selected[: MAX_OWNERS_PER_ACTION + 1])
        if len(rows) > MAX_OWNERS_PER_ACTION:
            text = _("Nothing was changed: select at most %(most)d rows.")
            messages.warning(request, text % {"most": MAX_OWNERS_PER_ACTION})
            return None
        if not all(self._model_admin.has_view_or_change_permission(request, row) for row in rows):
            raise PermissionDenied
        self._back_url = request.get_full_path()
        self._hidden = [(ACTION_CHECKBOX_NAME, row.pk) for row in rows]
        try:
            return self._confirm_or_run(name, rows)
        except InvalidOption as error:
            messages.warning(request, _("Nothing was changed: %(why)s.") % {"why": error})
            return None

    def _confirm_or_run(self, name: str, rows: Sequence[Model]) -> HttpResponse:
        def respond() -> HttpResponse:
            return self.confirm_or_run_action(
                self._request,
                ACTION_BY_NAME[name],
                [self._read_owner(row) for row in rows],
                newest_audit_id=0,  # No conflicts are looked for. An action reads each status anew.
                now=monitor.database_clock(),
            )

        return self.respond_once(self._request, respond)

    def describe_target(self, target: Owners, *, clock: datetime) -> ConfirmationDetails:
        """Describe each owner for the confirmation page: its status, and its number of jobs."""
        facts = [
            format_html("{} {}", self._describe_status(owner), _describe_job_counts(owner))
            for owner in target
        ]
        return ConfirmationDetails(facts=facts, hidden=self._hidden, back_url=self._back_url)

    def _read_owner(self, row: Model) -> OwnerRow:
        status = operations.owner_status(self._model_admin.get_backwave_owner(row))
        jobs_url = ""
        if self._sees_jobs:
            jobs_url = f"{self.url('changelist', model='job')}?{urlencode({'owner': status.owner})}"
        return OwnerRow(row, status, jobs_url)

    def _describe_status(self, owner: OwnerRow) -> SafeString:
        """Return an owner's status, with a link to the job that holds up its erasure."""

        def get_url(job_id: str) -> str:
            is_obstacle = self._sees_jobs and job_id in owner.status.obstacle
            return self.url("change", job_id, model="job") if is_obstacle else ""

        return link_ids(monitor.describe_owner_status(owner.status, name=str(owner.row)), get_url)


def _describe_job_counts(owner: OwnerRow) -> str:
    unfinished, finished = count_owned_jobs(owner.status.owner)
    text = _("Jobs: %(unfinished)s unfinished, %(finished)s finished.")
    return text % {"unfinished": unfinished, "finished": finished}
