"""The target and the result of an entry in the audit log, in words."""

from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from backwave_django.core.celery_names import readable_job_name
from backwave_django.models import OperatorAction
from backwave_django.monitor.formats import format_number


def describe_target(entry: OperatorAction) -> str:
    """Return what an action was about, such as "queue mail" or "120 jobs"."""
    if entry.target_kind == "jobs":
        # The entry of a bulk action has the number of jobs for each result.
        number = sum(entry.after.values())
        text = ngettext("%(count)s job", "%(count)s jobs", number)
        return text % {"count": format_number(number)}
    if entry.target_kind == "failure":
        return f"{_('failure')} {readable_job_name(entry.before['wire_name'])}"
    if entry.target_kind == "job":
        return f"{_('job')} {entry.target}" if entry.target else _("a deleted job")
    return f"{entry.target_kind} {entry.target}"


def describe_result(entry: OperatorAction) -> str:
    """Return an action's result. If its jobs had different results, this counts each."""
    if entry.target_kind == "jobs" and len(entry.after) > 1:
        counts = sorted(entry.after.items())
        return ", ".join(f"{format_number(count)} {result}" for result, count in counts)
    return _("duplicate") if entry.after.get("duplicate") else entry.result
