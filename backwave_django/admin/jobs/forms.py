"""The forms on the confirmation pages of actions on jobs.

``target.selection`` is ``None`` if the user picked the jobs one by one, and is set if they chose
all jobs that match some conditions. Each form removes the fields that do not apply to its jobs.
"""

from typing import Any, Final

from django import forms
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext

from backwave_django import monitor, operations
from backwave_django.admin.base.actions import ActionForm
from backwave_django.admin.jobs.selection import JobSelection
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES
from backwave_django.monitor.formats import format_number


class _PartsForm(ActionForm):
    """A form that asks whether ``action`` includes the jobs that the chosen jobs have gathered."""

    action: str
    command_fields: tuple[str, ...] = ("with_parts",)
    with_parts = forms.BooleanField(
        label=gettext_lazy("Include their parts"),
        required=False,
        help_text=gettext_lazy("Parts are the jobs that a job has gathered, at any depth."),
    )

    def __init__(self, data: Any, *, target: JobSelection, **kwargs: Any) -> None:
        super().__init__(data, target=target, **kwargs)
        if target.selection is not None:
            return  # The parts of matching jobs are not counted, so the general label stays.
        if count := len(target.find_parts(self.action)):
            label = self.get_parts_label(count) % {"count": format_number(count)}
            self.fields["with_parts"].label = label
        else:
            del self.fields["with_parts"]

    def get_parts_label(self, count: int) -> str:
        """Return the label of the checkbox, with a placeholder for the number of parts."""
        return ngettext("Include %(count)s part", "Include %(count)s parts", count)


class RunNowForm(_PartsForm):
    """The form that asks whether the parts of the chosen jobs become due too."""

    action = "run_now"


class MoveToQueueForm(_PartsForm):
    """The form that asks for the new queue and priority of jobs."""

    action = "move"
    queue = forms.ChoiceField(label=gettext_lazy("Queue"), required=False)
    priority = forms.IntegerField(
        label=gettext_lazy("Priority"),
        required=False,
        help_text=gettext_lazy(
            "From -100 to 100; higher runs first. Leave it empty to keep the current priority."
        ),
    )

    def __init__(self, data: Any, **kwargs: Any) -> None:
        super().__init__(data, **kwargs)
        pumps = monitor.read_pump_views(clock=monitor.database_clock(), gone=False)
        names = [(name, name) for name in sorted(monitor.known_queues(pumps))]
        queue = self.fields["queue"]
        assert isinstance(queue, forms.ChoiceField)
        queue.choices = [("", _("unchanged")), *names]

    def get_initial_values(self, target: JobSelection) -> dict[str, Any]:
        """Return the values of the move that this one continues, if there is one."""
        return dict(target.move_progress.values) if target.move_progress else {}


class RequeueForm(_PartsForm):
    """The form that asks how many jobs to requeue, and where jobs with saved steps start."""

    action = "requeue"
    command_fields = (
        "with_parts",
        "with_gatherers",
        "from_beginning",
        "from_step",
        "drop_events",
        "repeat_succeeded",
        "include_dismissed",
    )
    #: Offers a trial requeue, in which the other jobs follow only if the first few succeed.
    number = forms.ChoiceField(label=gettext_lazy("Jobs"), required=False)
    with_gatherers = forms.BooleanField(
        label=gettext_lazy("Include the jobs that died of these parts"),
        required=False,
        help_text=gettext_lazy(
            "They resume where they left off. If their cleanups have run, requeue them separately, "
            "from the beginning."
        ),
    )
    from_beginning = forms.BooleanField(
        label=gettext_lazy("Start from the beginning"),
        required=False,
        help_text=gettext_lazy(
            "Discards the progress that the jobs have saved, so that they repeat all their steps. "
            "Otherwise, the jobs resume where they left off."
        ),
    )
    from_step = forms.ChoiceField(
        label=gettext_lazy("Start from step"),
        required=False,
        help_text=gettext_lazy("The job repeats this step and all later ones."),
    )
    drop_events = forms.NullBooleanField(
        label=gettext_lazy("Events received"),
        required=False,
        help_text=gettext_lazy(
            "If steps are repeated, a kept event, such as an approval, also applies to their new "
            "results. A dropped event must be sent again."
        ),
    )
    repeat_succeeded = forms.BooleanField(
        label=gettext_lazy("Repeat succeeded"),
        required=False,
        help_text=gettext_lazy(
            "Also requeues jobs whose unique key has since succeeded in another job. "
            "Their work is then done twice."
        ),
    )
    include_dismissed = forms.BooleanField(
        label=gettext_lazy("Requeue although dismissed"),
        help_text=gettext_lazy("The job runs with its original arguments."),
    )

    def __init__(self, data: Any, *, target: JobSelection, **kwargs: Any) -> None:
        super().__init__(data, target=target, **kwargs)
        if not _may_skip_succeeded_duplicates(target):
            del self.fields["repeat_succeeded"]
        if not (target.is_single_job and target.dismissed_count):
            del self.fields["include_dismissed"]
        if not target.gatherers:
            del self.fields["with_gatherers"]
        self._offer_trial(target)
        self._offer_starting_points(target)

    def _offer_trial(self, target: JobSelection) -> None:
        """Offer a trial, if the jobs were chosen by conditions and are more than a trial takes."""
        field = self.fields["number"]
        assert isinstance(field, forms.ChoiceField)
        trial_label = _("%(count)d first, continue if they succeed") % {
            "count": monitor.TRIAL_REQUEUE_SIZE
        }
        field.choices = [
            ("", _("all matching jobs")),
            (str(monitor.TRIAL_REQUEUE_SIZE), trial_label),
        ]
        field.help_text = _("The first jobs are those with the most common error message.")
        if target.selection is None or target.total <= monitor.TRIAL_REQUEUE_SIZE:
            del self.fields["number"]

    def _offer_starting_points(self, target: JobSelection) -> None:
        """Keep the fields about earlier work only if the jobs have done such work.

        Starting over needs saved progress, and choosing a step also needs a single job. Only jobs
        with saved progress are checked for gathered parts and for received events.
        """
        if not _has_saved_progress(target):
            del self.fields["from_beginning"]
        has_steps = "from_beginning" in self.fields
        names = target.step_names if has_steps and target.is_single_job else []
        _offer_steps(self, names, default=_("resume where it left off"))
        # These are the three values of Django's ``NullBooleanSelect``, with clearer labels.
        self.fields["drop_events"].widget.choices = [
            ("unknown", "---------"),
            ("true", _("drop them, and wait again")),
            ("false", _("keep them")),
        ]
        ids = target.job_ids if has_steps else []
        if not monitor.has_any_parts(ids):
            self.fields.pop("with_parts", None)
        if not monitor.has_any_events(ids):
            del self.fields["drop_events"]

    def clean_drop_events(self) -> bool:
        """Raise ``ValidationError`` if steps are repeated without a decision about the events."""
        values = self.cleaned_data
        repeats_steps = values.get("from_beginning") or values.get("from_step")
        if repeats_steps and values["drop_events"] is None:
            raise forms.ValidationError(_("Choose whether to keep or drop the events."))
        if values["drop_events"] and not repeats_steps:
            raise forms.ValidationError(_("To drop events, also choose where to start."))
        return bool(values["drop_events"])


class RerunForm(ActionForm):
    """The form that asks at which step the reruns start."""

    command_fields = ("from_step",)
    from_step = forms.ChoiceField(
        label=gettext_lazy("Start from step"),
        required=False,
        help_text=gettext_lazy(
            "The new job keeps the results of earlier steps, and waits again for later events. "
            "A job without this step is not rerun."
        ),
    )

    def __init__(self, data: Any, *, target: JobSelection, **kwargs: Any) -> None:
        super().__init__(data, target=target, **kwargs)
        # A step that was chosen must not be ignored because its job has been deleted since.
        chosen = [data["from_step"]] if data and data.get("from_step") else []
        _offer_steps(self, target.step_names or chosen, default=_("the beginning"))


def _offer_steps(form: ActionForm, names: list[str], *, default: str) -> None:
    """Fill ``from_step`` with ``names``, or remove it. ``default`` labels the empty choice."""
    field = form.fields["from_step"]
    assert isinstance(field, forms.ChoiceField)
    field.choices = [("", default), *((name, name) for name in names)]
    if not names:
        del form.fields["from_step"]


def _may_skip_succeeded_duplicates(target: JobSelection) -> bool:
    """Return whether to offer "Repeat succeeded", which is only for requeues of many jobs.

    A requeue skips a job if its unique key has since succeeded in another job. The chosen jobs are
    checked for that. Their dependents are not, so any dependent counts as one that may be skipped.
    """
    if target.is_single_job:
        return False
    if target.succeeded_duplicate_count:
        return True
    if target.selection is None:
        return bool(operations.count_dependents(target.job_ids))
    return any(kind.is_parent for kind in target.kinds)


def _has_saved_progress(target: JobSelection) -> bool:
    if target.selection is None:
        return monitor.has_any_saved_progress(job.pk for job in target.jobs)
    return any(kind.has_saved for kind in target.kinds)


class CancelForm(_PartsForm):
    """The form that asks whether to also cancel the jobs that the chosen jobs are gathering."""

    action = "cancel"

    def get_initial_values(self, target: JobSelection) -> dict[str, Any]:
        """Include the parts by default, if the page can say how many there are."""
        return {"with_parts": target.selection is None}

    def get_parts_label(self, count: int) -> str:
        """Return the label of the checkbox, with a placeholder for the number of parts."""
        return ngettext(
            "Also cancel %(count)s gathered job", "Also cancel %(count)s gathered jobs", count
        )


class DeleteForm(_PartsForm):
    """The form that confirms a deletion.

    Users type the number of jobs, so that they delete no more than they expect.
    """

    action = "delete"
    number = forms.IntegerField(label=gettext_lazy("Number of jobs"))

    def __init__(self, data: Any, *, target: JobSelection, **kwargs: Any) -> None:
        super().__init__(data, target=target, **kwargs)
        # Only finished jobs are deleted, and not those that unfinished jobs still need.
        self._expected_count = target.count_in_states(TERMINAL_JOB_STATES) - target.needed_count
        text = _("Type %(number)d to confirm how many jobs will be deleted.")
        self.fields["number"].help_text = text % {"number": self._expected_count}
        if self._expected_count <= 1:
            del self.fields["number"]

    def clean_number(self) -> None:
        """Raise ``ValidationError`` unless the user typed the number of jobs to be deleted."""
        if self.cleaned_data["number"] != self._expected_count:
            text = _("The action would delete %(number)d jobs.")
            raise forms.ValidationError(text % {"number": self._expected_count})


FORM_BY_ACTION: Final[dict[str, type[ActionForm]]] = {
    "cancel": CancelForm,
    "delete": DeleteForm,
    "dismiss": ActionForm,
    "move": MoveToQueueForm,
    "requeue": RequeueForm,
    "rerun": RerunForm,
    "run_now": RunNowForm,
}
