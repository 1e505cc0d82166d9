"""The description of a sleep, event or gather at which a job has paused."""

from datetime import datetime

from django.utils.translation import gettext as _

from backwave_django.core.lifecycle.checkpoints import Wait, WaitKind
from backwave_django.monitor.formats import format_instant


def describe_wait(wait: Wait, clock: datetime) -> str:
    """Return a sentence or two that say what a job is waiting for, and until when."""
    if wait.until is None:
        text = _("The job is waiting at “%(name)s” for the jobs that it gathers.")
    elif wait.kind is WaitKind.EVENT:
        text = _("The job is waiting for the event “%(name)s”. The wait times out %(time)s.")
    else:
        text = _("The job is sleeping at “%(name)s”. It continues %(time)s.")
    return text % {"name": wait.name, "time": format_instant(wait.until or clock, now=clock)}
