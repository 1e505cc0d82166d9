"""The action "Correct and run again". ``correction_form`` has its form."""

# Without this, defining the functions below would load the lazy names in their annotations.
from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy

from backwave_django import operations
from backwave_django.admin.base.actions import Action, ActionForm, ActionMessage
from backwave_django.core.errors import UsageError
from backwave_django.core.lifecycle.workflows import FAILED_STATES
from backwave_django.jobs.declare.registry import registry
lazy from backwave_django.admin.jobs.action_warnings import warn_jobs_cannot_start
lazy from backwave_django.admin.jobs.correction_form import CorrectionForm
lazy from backwave_django.admin.jobs.selection import JobSelection
lazy from backwave_django.store.dismissals import get_dismissal


def _is_offered(target: JobSelection) -> bool:
    """Return whether a job's page has the button. Its form explains any rarer refusal."""
    job = target.jobs[0]
    if job.state not in FAILED_STATES:
        return False
    job_type = registry.declared(job.wire_name)
    if job_type is None or not (job_type.schedulable and job_type.parameters.names):
        return False
    dismissal = get_dismissal(job)
    is_corrected = dismissal is not None and dismissal.corrected_as is not None
    return not is_corrected and bool(target.ids_of_open_owners)


def _build_form(*args: Any, **kwargs: Any) -> ActionForm:
    """Build the form. Naming its class in the action would load its module at startup."""
    return CorrectionForm(*args, **kwargs)


def _correct(
    target: JobSelection, values: Mapping[str, Any], **actor_and_now: Any
) -> ActionMessage:
    answer = operations.correct(
        target.job_ids[0],
        arguments=values["arguments"],
        repeat_work=values.get("repeat_work", False),
        **actor_and_now,
    )
    if answer.corrected_as is None:  # An error shows the form again, with what the user has typed.
        raise UsageError(answer.detail or _("the job no longer exists"))
    text = _("Enqueued this job with your corrections, and dismissed the failed one.")
    return ActionMessage(text, key=str(answer.corrected_as))


CORRECT: Final[Action[JobSelection]] = Action(
    name="correct",
    permission="dismiss_job",
    label=gettext_lazy("Correct and run again"),
    effect=gettext_lazy(
        "This enqueues a new job with the arguments below, and dismisses the failed job."
    ),
    applies_to=_is_offered,
    warnings=lambda target: warn_jobs_cannot_start(target),  # noqa: PLW0108 - loads it on demand
    form=_build_form,
    run=_correct,
)
