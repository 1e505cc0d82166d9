"""``BACKWAVE["ALERTS"]``: report each problem once, when two checks in a row have seen it.

The check is not a job, because stopped pumps could not run it. Each ``runpumps`` command checks
once a minute. If none does, web processes take over.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import timedelta
from inspect import iscoroutinefunction
from socket import gethostname
from time import perf_counter
from typing import Final

import django
from asgiref.sync import async_to_sync
from django.conf import settings
from django.core import mail
from django.core.mail.backends.smtp import EmailBackend as SMTPBackend
from django.db import connections
from django.utils.module_loading import import_string
from django.utils.translation import gettext as _
from django.utils.translation import ngettext

from backwave_django import monitor
from backwave_django.conf import get_config
from backwave_django.conf.config import ADMINS
from backwave_django.core.errors import ConfigurationError
from backwave_django.core.strings import escape_control_chars
from backwave_django.jobs import ports
from backwave_django.jobs.records import Alert
from backwave_django.logs import SafeLogger
from backwave_django.monitor.database import (
    DATABASE_UNAVAILABLE_ERRORS,
    read_with_timeout,
    statement_timeout,
)
from backwave_django.monitor.health.alert_rules import new_alert
from backwave_django.store import notices

logger = SafeLogger("backwave")

#: How often a process polls whether an alert check is due.
ALERT_POLL_SECONDS: Final = 60.0
#: How overdue a check must be before a web process takes over.
WEB_TAKEOVER_DELAY: Final = timedelta(minutes=3)


def check_and_send_alerts(*, late: timedelta = timedelta(0)) -> None:
    """Send alerts for new problems, if the next check has been due for at least ``late``.

    If the delivery fails, the following check sends the alerts again.
    """
    now = ports.get_ports().now()
    with notices.try_acquire_alert_check(late=late, now=now) as is_elected:
        if not is_elected:
            return
        with statement_timeout():
            problems = monitor.problems_by_cause(clock=now)
        failure_times = {cause: problem.last_failed_at for cause, problem in problems.items()}
        if causes := notices.record_and_get_reportable_causes(failure_times, now=now):
            with notices.recording_delivery(causes, now=now):
                _send_alerts([problems[cause].alert for cause in causes])


def _send_alerts(alerts: list[Alert]) -> None:
    """Send alerts to the recipient in ``ALERTS``.

    Mail bypasses the queue, which may be broken.
    """
    from backwave_django.mail.backend import send_directly  # noqa: PLC0415

    recipient = get_config().alerts
    assert recipient is not None, "only projects with the setting check"
    send = _mail_admins if recipient == ADMINS else import_string(recipient)
    token = send_directly.set(True)
    try:
        (async_to_sync(send) if iscoroutinefunction(send) else send)(alerts)
    finally:
        send_directly.reset(token)


def _mail_admins(alerts: list[Alert]) -> None:
    """Email the alerts to ``ADMINS``.

    The connection gets a timeout, because an unresponsive mail server would block all later checks.
    """
    from backwave_django.mail import smtp  # noqa: PLC0415

    if not settings.ADMINS:
        raise ConfigurationError('BACKWAVE["ALERTS"] is "admins", but ADMINS is empty.')
    subject = ngettext(
        "Background jobs: %(count)d new problem",
        "Background jobs: %(count)d new problems",
        len(alerts),
    )
    body = "\n\n".join(
        f"{escape_control_chars(alert.text)}\n{escape_control_chars(alert.remedy)}"
        for alert in alerts
    )
    subject = f"{settings.EMAIL_SUBJECT_PREFIX}{subject % {'count': len(alerts)}}"
    admins = [admin[1] if isinstance(admin, list | tuple) else admin for admin in settings.ADMINS]
    has_mailers = django.VERSION >= (6, 1) and hasattr(settings, "MAILERS")
    backend = mail.mailers["default"] if has_mailers else mail.get_connection()
    if isinstance(backend, SMTPBackend) and getattr(backend, "timeout", None) is None:
        backend.timeout = smtp.TIMEOUT_SECONDS
    backend.send_messages([mail.EmailMessage(subject, body, settings.SERVER_EMAIL, admins)])


def _build_database_outage_alert(error: Exception) -> Alert:
    template = _("Pumps on %(host)s cannot use the database: %(error)s")
    params = {"host": gethostname(), "error": " ".join(str(error).split())}
    return new_alert(
        "database", template % params, _("Check the database. Pumps retry automatically.")
    )


class _OutageAwareAlertChecker:
    """The periodic alert check, with detection of database outages.

    An outage is reported once, without using the database.
    """

    def __init__(self) -> None:
        self._consecutive_failures = 0
        self._is_outage_reported = False

    def check_and_send_alerts(self) -> None:
        """Check for alerts.

        Reports an outage if the database is unavailable for the second check in a row.
        """
        try:
            read_with_timeout(
                bool
            )  # Without this, an unresponsive server would block the check forever.
            check_and_send_alerts()
        except DATABASE_UNAVAILABLE_ERRORS as error:
            self._consecutive_failures += 1
            if self._consecutive_failures > 1 and not self._is_outage_reported:
                _send_alerts([_build_database_outage_alert(error)])
                self._is_outage_reported = True
            raise
        self._consecutive_failures, self._is_outage_reported = 0, False


def _run_check_and_log_errors(run_check: Callable[[], None]) -> None:
    try:
        run_check()
    except Exception:
        logger.warning("could not check for alerts or report them, retrying", exc_info=True)
    finally:
        connections.close_all()


@contextmanager
def checking_alerts_in_background() -> Iterator[None]:
    """Check for alerts once a minute on a background thread, while the block runs."""
    stop_event, checker = threading.Event(), _OutageAwareAlertChecker()

    def run() -> None:
        while not stop_event.wait(ALERT_POLL_SECONDS):
            _run_check_and_log_errors(checker.check_and_send_alerts)

    threading.Thread(target=run, name="backwave-alerts", daemon=True).start()
    try:
        yield
    finally:
        stop_event.set()


def _check_if_pumps_have_not() -> None:
    """Check for alerts if the check is overdue, or is due and may confirm a problem."""
    late = timedelta(0) if notices.has_unreported_problem() else WEB_TAKEOVER_DELAY
    check_and_send_alerts(late=late)


class _AlertCheckReceiver:
    """A ``request_finished`` receiver that checks for alerts.

    The check runs on a background thread, at most once a minute.
    """

    next_poll_at = float("-inf")

    def __call__(self, sender: object, **_kwargs: object) -> None:
        # Django's test client sends the signal without a sender.
        if sender is not None and (now := perf_counter()) >= self.next_poll_at:
            self.next_poll_at = now + ALERT_POLL_SECONDS
            threading.Thread(
                target=_run_check_and_log_errors,
                args=(_check_if_pumps_have_not,),
                name="backwave-alerts",
                daemon=True,
            ).start()


check_alerts_after_request: Final = _AlertCheckReceiver()
