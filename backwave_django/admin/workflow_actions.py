"""What people may do to a workflow."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from django import forms
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext_lazy

from backwave_django import operations
from backwave_django.admin.actions import Action, ActionForm, Told, unchanged
from backwave_django.core.contract import ActionResult
from backwave_django.core.workflows import RetryScope, WorkflowStatus

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from django_stubs_ext import StrPromise

    from backwave_django.core.contract import WorkflowAnswer
    from backwave_django.monitor import WorkflowDetail

LIVE: Final = frozenset({WorkflowStatus.RUNNING, WorkflowStatus.FAILING})
_FAILED: Final = frozenset({WorkflowStatus.FAILED, WorkflowStatus.FAILING})


class RetryForm(ActionForm):
    """Which jobs a retry runs again, and why."""

    scope = forms.TypedChoiceField(
        label=gettext_lazy("Run again"),
        choices=[
            (RetryScope.FAILED.value, gettext_lazy("failed jobs, and jobs cancelled by them")),
            (
                RetryScope.FAILED_AND_BELOW.value,
                gettext_lazy("failed jobs and all jobs after them, successful ones included"),
            ),
        ],
        coerce=RetryScope,
        widget=forms.RadioSelect,
        initial=RetryScope.FAILED.value,
    )


def _running(operation: Callable[..., WorkflowAnswer], done: StrPromise) -> Callable[..., Told]:
    """Return what runs an operation; fields other than the reason are options of it."""

    def run(found: WorkflowDetail, values: Mapping[str, Any], **by: Any) -> Told:
        options = {name: value for name, value in values.items() if name != "reason"}
        answer = operation(found.record.id, **options, **by)
        if answer.jobs:
            text = done % {"count": len(answer.jobs)}
            return Told(text, key=str(answer.restarted_as or ""))
        if answer.result is ActionResult.GONE:
            return unchanged(_("the workflow no longer exists"))
        return unchanged(answer.detail)

    return run


ACTIONS: Final[tuple[Action[WorkflowDetail], ...]] = (
    Action(
        name="retry",
        permission="retry_workflow",
        label=gettext_lazy("Retry workflow"),
        effect=gettext_lazy(
            "The jobs run again with all attempts available, and wait for each other as before."
        ),
        applies_to=lambda found: found.status in _FAILED or found.stranded,
        form=RetryForm,
        reason_required=True,
        run=_running(
            operations.retry_workflow,
            ngettext_lazy("Requeued %(count)d job.", "Requeued %(count)d jobs.", "count"),
        ),
    ),
    Action(
        name="restart",
        permission="restart_workflow",
        label=gettext_lazy("Restart workflow"),
        effect=gettext_lazy(
            "All jobs are enqueued again, as a new workflow. This workflow does not change."
        ),
        applies_to=lambda found: found.status not in LIVE,
        reason_required=True,
        run=_running(
            operations.restart_workflow,
            ngettext_lazy("Enqueued %(count)d job.", "Enqueued %(count)d jobs.", "count"),
        ),
    ),
    Action(
        name="cancel",
        permission="cancel_workflow",
        label=gettext_lazy("Cancel workflow"),
        effect=gettext_lazy(
            "Waiting jobs never start. Running jobs get a stop request but may still finish."
        ),
        applies_to=lambda found: found.status in LIVE,
        reason_required=True,
        run=_running(
            operations.cancel_workflow,
            ngettext_lazy(
                "Cancelled %(count)d job, or asked it to stop.",
                "Cancelled %(count)d jobs, or asked them to stop.",
                "count",
            ),
        ),
        destructive=True,
    ),
)
