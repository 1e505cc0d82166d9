"""The email that tells ``ADMINS`` of new and resolved problems."""

from collections.abc import Iterator, Sequence
from datetime import datetime
from typing import Final

from django.conf import settings
from django.core import mail
from django.core.mail.backends.base import BaseEmailBackend
from django.core.mail.backends.smtp import EmailBackend as SMTPBackend
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from backwave_django.core.errors import ConfigurationError
from backwave_django.core.incidents import Report
from backwave_django.core.strings import escape_control_chars
from backwave_django.jobs.records import Alert
from backwave_django.logs import find_admin_email_handlers
from backwave_django.mail import smtp
from backwave_django.monitor.formats import format_instant
from backwave_django.monitor.health.alert_rules import shorten_alerts

_MAX_TYPES_IN_SUBJECT: Final = 3


def mail_admins(reports: Sequence[Report[Alert]], *, now: datetime) -> None:
    """Send one email with all ``reports``."""
    if not settings.ADMINS:
        raise ConfigurationError('BACKWAVE["ALERTS"] is "admins", but ADMINS is empty.')
    new = [report.alert for report in reports if not report.is_resolved]
    resolved = [report.alert for report in reports if report.is_resolved]
    lines = list(_iter_body_lines(new, resolved))
    if (created_at := reports[0].created_at) < now:
        text = _("This email is late. The first attempt to send it was %(when)s.")
        lines = [text % {"when": format_instant(created_at, now=now)}, "", *lines]
    subject = escape_control_chars(_build_subject(reports))
    message = mail.EmailMessage(
        f"{settings.EMAIL_SUBJECT_PREFIX}{subject}",
        "\n".join(map(escape_control_chars, lines)),
        settings.SERVER_EMAIL,
        # An entry of ADMINS is either an address or a pair of a name and an address.
        [admin[1] if isinstance(admin, list | tuple) else admin for admin in settings.ADMINS],
    )
    backend = _open_backend_of_error_emails()
    if isinstance(backend, SMTPBackend) and getattr(backend, "timeout", None) is None:
        backend.timeout = smtp.TIMEOUT_SECONDS
    if backend.send_messages([message]) == 0:  # Some backends return None after a success.
        raise OSError("the email backend has sent nothing: turn off its fail_silently to see why")


def _open_backend_of_error_emails() -> BaseEmailBackend:
    """Return the backend that ``LOGGING`` names for emails to the admins, or else the default."""
    handlers = find_admin_email_handlers("backwave") + find_admin_email_handlers("django.request")
    if hasattr(settings, "MAILERS"):
        aliases = (handler.using for handler in handlers if handler.using)  # type: ignore[attr-defined]
        return mail.mailers[next(aliases, "default")]
    paths = (handler.email_backend for handler in handlers if handler.email_backend)
    return mail.get_connection(next(paths, None))


def _build_subject(reports: Sequence[Report[Alert]]) -> str:
    new = [report for report in reports if not report.is_resolved]
    counted = new or reports
    if new:
        subject = ngettext(
            "Background jobs: %(count)d new problem",
            "Background jobs: %(count)d new problems",
            len(counted),
        )
    else:
        subject = ngettext(
            "Background jobs: %(count)d problem resolved",
            "Background jobs: %(count)d problems resolved",
            len(counted),
        )
    subject %= {"count": len(counted)}
    names = sorted({name for report in counted for name in report.job_types})
    if len(names) > _MAX_TYPES_IN_SUBJECT:
        names[_MAX_TYPES_IN_SUBJECT:] = ["…"]
    return f"{subject} ({', '.join(names)})" if names else subject


def _iter_body_lines(new: Sequence[Alert], resolved: Sequence[Alert]) -> Iterator[str]:
    for alert in shorten_alerts(new):
        yield from (alert.text, alert.remedy, "")
    if resolved:
        yield ngettext(
            "This alert no longer applies:", "These alerts no longer apply:", len(resolved)
        )
        yield from (f"> {alert.text}" for alert in shorten_alerts(resolved))
