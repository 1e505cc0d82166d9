"""The target and the result of an entry in the audit log, in words."""

from collections.abc import Iterable
from datetime import datetime
from uuid import UUID

from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from backwave_django.conf import get_config
from backwave_django.core.celery_names import readable_job_name
from backwave_django.models import OperatorAction, Workflow
from backwave_django.monitor.formats import format_instant, format_number
lazy from backwave_django.store.dismissals import Dismissal


def prefetch_workflow_names(entries: Iterable[OperatorAction]) -> None:
    """Let ``describe_target`` name the workflows of these entries. This takes one statement."""
    about_workflows = [entry for entry in entries if entry.target_kind == "workflow"]
    workflows = Workflow.objects.using(get_config().database).values_list("pk", "name")
    names = dict(workflows.filter(pk__in={entry.target for entry in about_workflows}))
    for entry in about_workflows:
        vars(entry)["workflow_name"] = names.get(UUID(entry.target))


def describe_target(entry: OperatorAction) -> str:
    """Return what an action was about, such as "queue mail" or "120 jobs"."""
    if entry.target_kind == "jobs":
        # The entry of a bulk action has the number of jobs for each result.
        number = sum(entry.after.values())
        text = ngettext("%(count)s job", "%(count)s jobs", number)
        return text % {"count": format_number(number)}
    if entry.target_kind == "failure":
        return _("failure %(type)s") % {"type": readable_job_name(entry.before["wire_name"])}
    if entry.target_kind == "job":
        return _("job %(job)s") % {"job": entry.target} if entry.target else _("a deleted job")
    if name := getattr(entry, "workflow_name", None):
        return _("workflow %(name)s") % {"name": f"{name} (…{entry.target[-4:]})"}
    return f"{entry.target_kind} {entry.target}"


def describe_dismissal(dismissal: Dismissal, *, clock: datetime) -> str:
    """Return who has dismissed or corrected a job, when and why."""
    if dismissal.corrected_as is None:
        text = _("%(who)s dismissed this job %(when)s.")
    else:
        text = _("%(who)s corrected this job %(when)s. Job %(job)s has taken its place.")
    when = format_instant(dismissal.at, now=clock)
    text %= {"who": dismissal.actor_name, "when": when, "job": dismissal.corrected_as}
    return f"{text} “{dismissal.reason}”" if dismissal.reason else text


def describe_result(entry: OperatorAction) -> str:
    """Return an action's result. If its jobs had different results, this counts each."""
    if entry.target_kind == "jobs" and len(entry.after) > 1:
        counts = sorted(entry.after.items())
        return ", ".join(f"{format_number(count)} {result}" for result, count in counts)
    return _("duplicate") if entry.after.get("duplicate") else entry.result
