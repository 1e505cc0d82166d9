"""What people may do to jobs."""

from __future__ import annotations

from itertools import chain
from typing import TYPE_CHECKING, Any, Final

from django import forms
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, ngettext, ngettext_lazy

from backwave_django import monitor, operations, trials
from backwave_django.admin.actions import Action, ActionForm, Told, unchanged
from backwave_django.admin.chosen import MOST_AT_ONCE, MOST_LISTED, SEARCH, Chosen
from backwave_django.core.contract import ActionResult
from backwave_django.core.states import TERMINAL, JobState
from backwave_django.core.texts import shell_word
from backwave_django.monitor.patience import TookTooLong, patience

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping, Sequence

    from django_stubs_ext import StrPromise

    from backwave_django.core.contract import ActionAnswer

#: Fields of forms that an operation wants to know.
_OPTIONS: Final = frozenset({"queue", "priority", "from_beginning"})
_WAITING: Final = ngettext_lazy(
    "If they succeed, %(count)s more job follows.",
    "If they succeed, %(count)s more jobs follow.",
    "number",
)
_DEPENDENTS: Final[dict[ActionResult, StrPromise]] = {
    ActionResult.DONE: ngettext_lazy(
        "%(count)s dependent job is waiting again.",
        "%(count)s dependent jobs are waiting again.",
        "number",
    ),
    ActionResult.CONFLICT: ngettext_lazy(
        "%(count)s dependent job stays cancelled, because another job has its unique key.",
        "%(count)s dependent jobs stay cancelled, because other jobs have their unique keys.",
        "number",
    ),
}
_REST: Final[dict[ActionResult, StrPromise]] = {
    ActionResult.REQUESTED: ngettext_lazy(
        "Asked %(count)s running job to stop.", "Asked %(count)s running jobs to stop.", "number"
    ),
    ActionResult.REFUSED: ngettext_lazy(
        "%(count)s job could not be changed.", "%(count)s jobs could not be changed.", "number"
    ),
    ActionResult.CONFLICT: ngettext_lazy(
        "Skipped %(count)s job, because another job has its unique key.",
        "Skipped %(count)s jobs, because other jobs have their unique keys.",
        "number",
    ),
    ActionResult.GONE: ngettext_lazy(
        "%(count)s job no longer exists.", "%(count)s jobs no longer exist.", "number"
    ),
}


class MoveForm(ActionForm):
    """The queue and the priority that jobs get."""

    queue = forms.ChoiceField(label=gettext_lazy("Queue"), required=False)
    priority = forms.IntegerField(
        label=gettext_lazy("Priority"),
        required=False,
        help_text=gettext_lazy("-100 to 100, high first. An empty field changes nothing."),
    )

    def __init__(self, data: Any, **about: Any) -> None:
        super().__init__(data, **about)
        pumps = monitor.pump_views(clock=monitor.database_clock(), gone=False)
        names = [(name, name) for name in sorted(monitor.known_queues(pumps))]
        queue = self.fields["queue"]
        assert isinstance(queue, forms.ChoiceField)
        queue.choices = [("", _("unchanged")), *names]


class RequeueForm(ActionForm):
    """How many jobs come back, and where those begin that have saved how far they came."""

    number = forms.ChoiceField(label=gettext_lazy("Jobs"), required=False)
    from_beginning = forms.BooleanField(
        label=gettext_lazy("Start from the beginning"),
        required=False,
        help_text=gettext_lazy(
            "Deletes the saved position and the stored answers. Otherwise, the jobs continue."
        ),
    )

    def __init__(self, data: Any, *, target: Chosen, **about: Any) -> None:
        super().__init__(data, target=target, **about)
        field = self.fields["number"]
        assert isinstance(field, forms.ChoiceField)
        few = _("%(count)d first, continue if they succeed") % {"count": monitor.TRIAL}
        field.choices = [("", _("all that match")), (str(monitor.TRIAL), few)]
        if target.selection is None or target.total <= monitor.TRIAL:
            del self.fields["number"]
        if target.selection is None and not monitor.have_saved(job.pk for job in target.jobs):
            del self.fields["from_beginning"]


class DeleteForm(ActionForm):
    """The number of jobs, typed, so that nobody deletes more than they expect."""

    number = forms.IntegerField(label=gettext_lazy("Number of jobs"))

    def __init__(self, data: Any, *, target: Chosen, **about: Any) -> None:
        super().__init__(data, target=target, **about)
        self._number = min(target.among(TERMINAL), MOST_AT_ONCE)
        text = _("Type %(number)d to confirm how many jobs you delete.")
        self.fields["number"].help_text = text % {"number": self._number}
        if self._number == 1:
            del self.fields["number"]

    def clean_number(self) -> None:
        """Refuse any other number. Raises ``ValidationError``."""
        if self.cleaned_data["number"] != self._number:
            text = _("The action would delete %(number)d jobs.")
            raise forms.ValidationError(text % {"number": self._number})


def _counted(text: StrPromise | str, number: int) -> str:
    return text % {"number": number, "count": f"{number:,}"}


def _told(
    done: StrPromise, answers: Sequence[ActionAnswer], *, chosen: Chosen, waiting: int = 0
) -> Told:
    """Return what came of an action, each result with its count. ``waiting`` follow a trial."""
    if len(answers) == 1 and answers[0].detail and not answers[0].result.changed:
        return unchanged(answers[0].detail)
    if not answers:
        return unchanged(_("no job matches any more"))
    counts = operations.tally(answers)
    texts = [_counted(done, counts.pop(ActionResult.DONE))] if ActionResult.DONE in counts else []
    texts += [_counted(_REST[result], number) for result, number in counts.items()]
    dependents = operations.tally(operations.dependents_of(answers))
    texts += [_counted(_DEPENDENTS[result], number) for result, number in dependents.items()]
    if waiting:
        texts.append(_counted(_WAITING, waiting))
    if len(answers) + waiting < chosen.total:
        texts.append(_("More jobs match: repeat the action to continue."))
    return Told(" ".join(texts), changed=any(answer.result.changed for answer in answers))


def _blocked(chosen: Chosen) -> Iterator[str]:
    """Yield why jobs would go on waiting in their queues."""
    for view in monitor.queue_views(clock=monitor.database_clock(), names=chosen.queues()):
        if view.paused and view.switches is not None:
            yield monitor.paused_text(view.switches, clock=view.clock)
        elif not view.pumps:
            yield _("No running pump serves queue %(queue)s.") % {"queue": view.name}


def _left_out(chosen: Chosen) -> Iterator[str]:
    """Yield which jobs of a list a requeue leaves alone, see ``operations.states_meant``."""
    # A cancelled job counts as dealt with, so no failure has one.
    if chosen.selection is not None and not {"state", "fingerprint"} & {*chosen.by}:
        yield _("Cancelled jobs are not included. To requeue them, choose their tab first.")


def _dependents(chosen: Chosen) -> Iterator[str]:
    """Yield how many other jobs a requeue takes along."""
    if chosen.selection is not None and not any(kind.is_parent for kind in chosen.kinds):
        return
    try:
        with patience():
            number = operations.count_dependents(chosen.ids())
    except TookTooLong:
        yield _("Dependent jobs that were cancelled as a result are requeued too.")
        return
    if number:
        text = ngettext(
            "%(count)s dependent job was cancelled as a result. It is requeued too.",
            "%(count)s dependent jobs were cancelled as a result. They are requeued too.",
            number,
        )
        yield _counted(text, number)


def _unended(chosen: Chosen) -> Iterator[str]:
    """Yield that jobs of a list stay as long as they have not ended."""
    if chosen.selection is not None and "state" not in chosen.by:
        yield _("Jobs that have not ended are not included. To delete them, cancel them first.")


def _running(chosen: Chosen) -> Iterator[str]:
    """Yield how many of the jobs an action can only ask to stop."""
    running = chosen.among(frozenset({JobState.LEASED}))
    if running:
        text = ngettext("%(count)d job is running.", "%(count)d jobs are running.", running)
        yield text % {"count": running}


def _command(name: str, chosen: Chosen, *more: str) -> str:
    """Return the command that does the same, if one can say it in a line."""
    ids = [str(job.pk) for job in chosen.jobs] if chosen.selection is None else []
    if len(ids) > MOST_LISTED or SEARCH in chosen.by or not (ids or chosen.by):
        return ""
    options = (
        f"--{option.replace('_', '-')}={shell_word(text)}" for option, text in chosen.by.items()
    )
    return " ".join([name, *ids, *options, *more])


def _action(
    name: str,
    done: StrPromise,
    *warnings: Callable[[Chosen], Iterator[str]],
    **declared: Any,
) -> Action[Chosen]:
    """Return the action that does the operation ``name`` to jobs."""
    states = operations.STATES[name]

    def run(chosen: Chosen, values: Mapping[str, Any], **by: Any) -> Told:
        options: Any = {
            key: None if values[key] == "" else values[key] for key in _OPTIONS & {*values}
        }
        selected = None if chosen.selection is None else chosen.by
        if name == "requeue" and values.get("number"):
            first, waiting = trials.begin(list(chosen.ids()), chosen=chosen.by, **options, **by)
            return _told(done, first, chosen=chosen, waiting=waiting)
        answers = operations.on_jobs(name, chosen.ids(), chosen=selected, **options, **by)
        return _told(done, tuple(answers), chosen=chosen)

    def warned(chosen: Chosen) -> Iterator[str]:
        rest = chosen.total - chosen.among(states)
        if 0 < rest < chosen.total:
            text = ngettext(
                "The action does not apply to %(count)d of the jobs.",
                "The action does not apply to %(count)d of the jobs.",
                rest,
            )
            yield text % {"count": rest}
        yield from chain.from_iterable(warning(chosen) for warning in warnings)

    return Action(
        name=name,
        run=run,
        applies_to=lambda chosen: bool(chosen.among(states)),
        warnings=warned,
        **declared,
    )


ACTIONS: Final = (
    _action(
        "requeue",
        ngettext_lazy("Requeued %(count)s job.", "Requeued %(count)s jobs.", "number"),
        _dependents,
        _left_out,
        _blocked,
        permission="requeue_job",
        label=gettext_lazy("Requeue job"),
        plural=gettext_lazy("Requeue jobs"),
        effect=gettext_lazy("Requeued jobs run again with all attempts available."),
        command=lambda chosen: _command("backwave_requeue", chosen),
        form=RequeueForm,
    ),
    _action(
        "cancel",
        ngettext_lazy("Cancelled %(count)s job.", "Cancelled %(count)s jobs.", "number"),
        _running,
        permission="cancel_job",
        label=gettext_lazy("Cancel job"),
        plural=gettext_lazy("Cancel jobs"),
        effect=gettext_lazy(
            "Waiting jobs never start. Running jobs get a stop request but may still finish."
        ),
        command=lambda chosen: _command("backwave_cancel", chosen),
        destructive=True,
    ),
    _action(
        "run_now",
        ngettext_lazy("%(count)s job is due now.", "%(count)s jobs are due now.", "number"),
        _blocked,
        permission="run_job_now",
        label=gettext_lazy("Run job now"),
        plural=gettext_lazy("Run jobs now"),
        effect=gettext_lazy("The jobs are due now, and wait their turn in their queue."),
    ),
    _action(
        "move",
        ngettext_lazy("Changed %(count)s job.", "Changed %(count)s jobs.", "number"),
        permission="move_job",
        label=gettext_lazy("Change queue or priority"),
        plural=gettext_lazy("Change queue or priority"),
        effect=gettext_lazy("Waiting jobs get the queue and the priority that you choose."),
        form=MoveForm,
    ),
    _action(
        "delete",
        ngettext_lazy("Deleted %(count)s job.", "Deleted %(count)s jobs.", "number"),
        _unended,
        permission="delete_job",
        label=gettext_lazy("Delete job"),
        plural=gettext_lazy("Delete jobs"),
        effect=gettext_lazy(
            "You cannot undo this. The jobs are deleted with their arguments, outputs, attempts "
            "and log lines. The operator log keeps who deleted them, when and why."
        ),
        command=lambda chosen: _command(
            "backwave_delete", chosen, *([f"--number={chosen.total}"] if chosen.selection else [])
        ),
        form=DeleteForm,
        reason_required=True,
        destructive=True,
    ),
)
