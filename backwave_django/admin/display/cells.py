"""Pieces of HTML that several pages show. Data is always escaped."""

from datetime import datetime, timedelta
from typing import Final

from django.utils import timezone
from django.utils.formats import date_format, number_format
from django.utils.html import format_html
from django.utils.safestring import SafeString
from django.utils.translation import gettext as _

from backwave_django import monitor
from backwave_django.core.bounds import UNTIL_RESUMED
from backwave_django.core.lifecycle.retries import MAX_ATTEMPTS
from backwave_django.core.lifecycle.states import JobState
from backwave_django.models import Job
from backwave_django.monitor.formats import format_approximate_duration, format_duration
lazy from backwave_django.store.dismissals import is_dismissed

_RETRYING: Final = "retrying"
#: An icon for each state, so that colour is not the only cue.
STATE_ICONS: Final[dict[str, str]] = {
    JobState.SCHEDULED: "◷",
    _RETRYING: "↻",
    JobState.AWAITING: "◌",
    JobState.LEASED: "▶",
    JobState.SUCCEEDED: "✔",
    JobState.DEAD_LETTERED: "✖",
    JobState.QUARANTINED: "⚠",
    JobState.EXPIRED: "⧖",
    JobState.CANCELLED: "⊘",
}
PUMP_STATUS_ICONS: Final[dict[str, str]] = {
    "live": "●",
    "late": "◐",
    "degraded": "◑",
    "draining": "▽",
    "halted": "✖",
    "stopped": "■",
    "gone": "○",
}
EMPTY_CELL: Final = "-"


def badge(kind: str, icon: str, label: object) -> SafeString:
    """Return the HTML of a coloured badge with an icon.

    ``kind`` selects its CSS class.
    """
    html = '<span class="bw-badge bw-{}"><span aria-hidden="true">{}</span> {}</span>'
    return format_html(html, kind, icon, label)


def state_badge(state: str, label: str = "") -> SafeString:
    """Return the HTML badge of a job state.

    ``label`` replaces the state's usual label.
    """
    shown_label = label or monitor.state_label(state)
    return badge(state.replace("_", "-"), STATE_ICONS.get(state, ""), shown_label)


def job_badge(job: Job, *, now: datetime | None = None, waiting: str = "") -> SafeString:
    """Return the badge of a job's state. A string in ``waiting`` replaces the state's label.

    A job that waits for its next attempt after a failure shows as retrying, as in the list's tabs.
    """
    is_delayed = job.state == JobState.SCHEDULED and job.due_at > (now or timezone.now())
    # A job has a fingerprint while its last attempt is a failure.
    if is_delayed and job.fingerprint is not None:
        return state_badge(_RETRYING, _("retrying"))
    # A caller that has not read the column gets the plain state, instead of a query for each job.
    if "dismissed_ending" not in job.get_deferred_fields() and is_dismissed(job):
        label = _("%(state)s, dismissed") % {"state": monitor.state_label(job.state)}
        return badge("dismissed", STATE_ICONS[job.state], label)
    return state_badge(job.state, waiting)


def pump_status_badge(view: monitor.PumpView) -> SafeString:
    """Return the HTML badge of a pump's state, such as "running" or "halted"."""
    kind = "gone" if view.was_killed else view.liveness
    return badge(f"pulse-{kind}", PUMP_STATUS_ICONS[kind], view.label)


def relative_time_html(moment: datetime | None, *, now: datetime | None = None) -> SafeString | str:
    """Return a ``<time>`` element with a relative time, such as "3 min ago".

    Its tooltip is the exact time.
    """
    if moment is None:
        return EMPTY_CELL
    if moment == UNTIL_RESUMED:
        return _("when its type is resumed")
    reference_time = now or timezone.now()
    distance = format_approximate_duration(abs(moment - reference_time))
    text = _("in %(span)s") if moment > reference_time else _("%(span)s ago")
    html = '<time datetime="{}" title="{}">{}</time>'
    return format_html(
        html, moment.isoformat(), format_exact_time(moment), text % {"span": distance}
    )


def format_short_duration(length: timedelta | None) -> str:
    """Return a duration, rounded for display."""
    if length is None:
        return EMPTY_CELL
    if length >= timedelta(seconds=1):
        return format_duration(length)
    return _("%(count)s ms") % {
        "count": _format_two_significant_digits(length / timedelta(milliseconds=1))
    }


def format_percentage(part: int, total: int) -> str:
    """Return ``part`` as a percentage of ``total``."""
    return f"{_format_two_significant_digits(100 * part / total)} %" if total else EMPTY_CELL


def _format_two_significant_digits(number: float) -> str:
    """Return a number with two significant digits."""
    # The second format turns the "1.2e+02" of the first into "120".
    return number_format(f"{float(f'{number:.2g}'):g}")


def format_exact_time(moment: datetime) -> str:
    """Format a time to the second, in the user's time zone.

    The time in UTC is appended if it differs.
    """
    local_time = monitor.to_local_time(moment)
    text = date_format(local_time, "Y-m-d H:i:s T")
    if not local_time.utcoffset():
        return text
    return f"{text}, {moment:%Y-%m-%d %H:%M:%S} UTC"


def format_attempt_number(job: Job) -> str:
    """Return a job's current attempt and its maximum, such as ``2/5``.

    A waiting job shows ``next: 5/5``, so that its last attempt does not look used up.
    """
    if not job.run:
        return EMPTY_CELL
    # ``spent`` counts the failed attempts, so one that runs, waits or has succeeded is the next.
    ended_without_success = job.terminal_at is not None and job.state != JobState.SUCCEEDED
    number = job.spent if ended_without_success else job.spent + 1
    has_last_attempt_failed = job.spent and job.fingerprint
    if job.state == JobState.CANCELLED and not has_last_attempt_failed:
        number += 1  # It was cancelled during an attempt, which ``spent`` does not count.
    text = f"{number}/{job.max_attempts}" if _is_maximum_relevant(job) else str(number)
    is_waiting = job.terminal_at is None and job.state != JobState.LEASED
    return _("next: %(attempt)s") % {"attempt": text} if is_waiting else text


def _is_maximum_relevant(job: Job) -> bool:
    """Return whether to show a job's maximum number of attempts.

    It is left out where it would mislead: ``1/8`` suggests more attempts, even if the job gave up.
    """
    if not job.max_attempts or job.max_attempts >= MAX_ATTEMPTS:
        return False
    if job.spent >= job.max_attempts:
        return True  # It has used all of its attempts.
    if job.at_most_once:
        # Such a job is retried only if it asks for that, with ``retry_on`` or ``RetryAfter``.
        return job.spent > 0 and job.terminal_at is None
    # A job that is dead-lettered with attempts left will not use them.
    return job.state != JobState.DEAD_LETTERED
