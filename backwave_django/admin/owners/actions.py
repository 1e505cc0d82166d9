"""The admin's actions on the rows that own jobs: close, reopen and erase."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final

from django import forms
from django.db.models import Model
from django.utils.html import format_html, format_html_join
from django.utils.safestring import SafeString
from django.utils.translation import gettext as _
from django.utils.translation import gettext_lazy, pgettext_lazy
from msgspec import Struct

from backwave_django import monitor, operations
from backwave_django.admin.base.actions import Action, ActionForm, ActionMessage
from backwave_django.admin.display.links import format_link
from backwave_django.jobs.enqueue.owners import NOBODY, owned_by
from backwave_django.jobs.records import OwnerStatus
from backwave_django.monitor.formats import format_number

#: How many owners the message after an action names. It must fit into a cookie.
_MAX_NAMED: Final = 5


class OwnerRow(Struct, frozen=True):
    """A row of the project, with its status as an owner.

    ``jobs_url`` is the URL of its jobs, or empty if the user may not see those.
    """

    row: Model
    status: OwnerStatus
    jobs_url: str


type Owners = Sequence[OwnerRow]


class EraseForm(ActionForm):
    """The form that asks when to erase, and why."""

    after = forms.ChoiceField(
        label=pgettext_lazy("verb, followed by when", "Erase"),
        choices=[
            ("0 seconds", gettext_lazy("now")),
            ("1 day", gettext_lazy("in 1 day")),
            ("7 days", gettext_lazy("in 7 days")),
            ("30 days", gettext_lazy("in 30 days")),
        ],
        initial="1 day",
        help_text=gettext_lazy("Until then, “Allow jobs” calls the erasure off."),
    )


def _describe_closed(owner: OwnerRow, _status: OwnerStatus) -> str:
    text = _("Closed %(name)s. Workers are cancelling its jobs.") % {"name": owner.row}
    return _add_link(text, _("Show jobs"), owner.jobs_url)


def _describe_erased(owner: OwnerRow, status: OwnerStatus) -> str:
    text = monitor.describe_owner_status(status, name=str(owner.row))
    return _add_link(text, _("Show jobs"), owner.jobs_url)


def _describe_reopened(owner: OwnerRow, _status: OwnerStatus) -> str:
    text = _(
        "Reopened %(name)s. Cancelled jobs stay cancelled until you requeue them, or retry their "
        "workflow."
    )
    url = owner.jobs_url and f"{owner.jobs_url}&state=cancelled"
    return _add_link(text % {"name": owner.row}, _("Show cancelled jobs"), url)


def _add_link(text: str, label: str, url: str) -> str:
    return format_html("{} {}", text, format_link(label, url)) if url else text


def _describe_unchanged(owner: OwnerRow) -> str:
    status = monitor.describe_owner_status(owner.status, name=str(owner.row))
    return _("Nothing was changed: %(status)s") % {"status": status}


def _join_results(texts: Sequence[str], *, unchanged_count: int) -> SafeString:
    """Return one message with the first ``texts``, and the numbers of the others.

    Each text is about one owner. The last ``unchanged_count`` are about the unchanged ones.
    """
    sentences = list(texts[:_MAX_NAMED])
    more_unchanged = min(len(texts) - len(sentences), unchanged_count)
    more_changed = len(texts) - len(sentences) - more_unchanged
    if more_changed:
        sentences.append(_("Others changed: %(count)s.") % {"count": format_number(more_changed)})
    if more_unchanged:
        text = _("Others that needed no change: %(count)s.")
        sentences.append(text % {"count": format_number(more_unchanged)})
    return format_html_join(" ", "{}", ((sentence,) for sentence in sentences))


def _make_owner_action(
    operation: Callable[..., OwnerStatus],
    states: frozenset[str],
    describe: Callable[[OwnerRow, OwnerStatus], str],
    **action_fields: Any,
) -> Action[Owners]:
    """Build the admin action for an ``operation``, which changes the owners in ``states``."""

    def run(owners: Owners, values: Mapping[str, Any], **actor_and_now: Any) -> ActionMessage:
        options = {name: value for name, value in values.items() if name != "reason"}
        changed = []
        unchanged = []
        for owner in owners:
            if owner.status.state not in states:
                unchanged.append(_describe_unchanged(owner))
                continue
            # A middleware may have put the request into this owner's ``owned_by`` block, inside
            # which the owner cannot be closed.
            with owned_by(NOBODY):
                status = operation(owner.status.owner, **options, **actor_and_now)
            changed.append(describe(owner, status))
        text = _join_results([*changed, *unchanged], unchanged_count=len(unchanged))
        return ActionMessage(text, changed=bool(changed))

    def warn_of_unchanged(owners: Owners) -> Iterator[str]:
        count = sum(owner.status.state not in states for owner in owners)
        if 0 < count < len(owners):
            yield _("The action does not apply to %(count)d of these.") % {"count": count}

    return Action(
        run=run,
        applies_to=lambda owners: any(owner.status.state in states for owner in owners),
        warnings=warn_of_unchanged,
        plural=action_fields["label"],
        reason_required=True,
        **action_fields,
    )


_ACTIONS: Final = (
    _make_owner_action(
        operations.close_owner,
        frozenset({"open"}),
        _describe_closed,
        name="close-owner",
        permission="close_owner",
        label=gettext_lazy("Stop jobs"),
        effect=gettext_lazy(
            "This closes the owner. Its waiting jobs are cancelled, its running jobs are asked to "
            "stop, and its schedules skip their runs. Cleanups and jobs with even_if_closed still "
            "run."
        ),
        destructive=True,
    ),
    _make_owner_action(
        operations.reopen_owner,
        frozenset({"closed", "erasing", "erased"}),
        _describe_reopened,
        name="reopen-owner",
        permission="close_owner",
        label=gettext_lazy("Allow jobs"),
        effect=gettext_lazy(
            "This reopens the owner, and calls off its erasure. Its new jobs run again. Cancelled "
            "jobs stay cancelled until you requeue them."
        ),
    ),
    _make_owner_action(
        operations.erase_owner,
        frozenset({"open", "closed", "erasing"}),
        _describe_erased,
        name="erase-owner",
        permission="erase_owner",
        label=gettext_lazy("Erase jobs"),
        effect=gettext_lazy(
            "This closes the owner now. At the time that you choose, workers delete its jobs with "
            "their arguments, outputs and logs, and its schedules. You cannot undo that. Your own "
            "rows stay. So do jobs without an owner, even if they have this owner's data."
        ),
        form=EraseForm,
        destructive=True,
    ),
)
ACTION_BY_NAME: Final = {action.name: action for action in _ACTIONS}
