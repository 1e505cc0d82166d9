"""``BACKWAVE["ALERTS"]``: report each problem once, when two checks in a row have seen it.

The check is not a job, because stopped pumps could not run it. Each ``runpumps`` command checks
once a minute. If none does, web processes take over.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import timedelta
from functools import partial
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
from backwave_django.core.texts import printable
from backwave_django.jobs import ports
from backwave_django.logs import SafeLogger
from backwave_django.monitor.database import NO_ANSWER, read_in_time, statement_timeout
from backwave_django.monitor.health.findings import new_alert
from backwave_django.store import notices

logger = SafeLogger("backwave")

#: How often a process looks whether a check is due.
LOOK_SECONDS: Final = 60.0
#: How late a check is before a web process takes over.
WEB_AFTER: Final = timedelta(minutes=3)


def check(*, late: timedelta = timedelta(0)) -> None:
    """Send alerts for new problems, if the next check has been due for at least ``late``.

    If the delivery fails, the following check sends the alerts again.
    """
    now = ports.get_ports().now()
    with notices.turn_to_check(late=late, now=now) as is_elected:
        if is_elected:
            with statement_timeout():
                found = monitor.alerts_by_cause(clock=now)
            if new := notices.note(found, now=now):
                _deliver([found[cause] for cause in new])
                notices.mark_reported(new, now=now)


def _deliver(alerts: list[ports.Alert]) -> None:
    """Send alerts to the recipient in ``ALERTS``. Mail bypasses the queue, which may be broken."""
    from backwave_django.mail.backend import directly  # noqa: PLC0415

    recipient = get_config().alerts
    assert recipient is not None, "only projects with the setting check"
    function = _mail_admins if recipient == ADMINS else import_string(recipient)
    token = directly.set(True)
    try:
        (async_to_sync(function) if iscoroutinefunction(function) else function)(alerts)
    finally:
        directly.reset(token)


def _mail_admins(alerts: list[ports.Alert]) -> None:
    """Mail ``ADMINS`` with a timeout, because a silent mail server would block all later checks."""
    from backwave_django.mail import smtp  # noqa: PLC0415

    if not settings.ADMINS:
        raise ConfigurationError('BACKWAVE["ALERTS"] is "admins", but ADMINS is empty.')
    subject = ngettext(
        "Background jobs: %(count)d new problem",
        "Background jobs: %(count)d new problems",
        len(alerts),
    )
    body = "\n\n".join(f"{printable(each.text)}\n{printable(each.remedy)}" for each in alerts)
    subject = f"{settings.EMAIL_SUBJECT_PREFIX}{subject % {'count': len(alerts)}}"
    admins = [each[1] if isinstance(each, list | tuple) else each for each in settings.ADMINS]
    has_mailers = django.VERSION >= (6, 1) and hasattr(settings, "MAILERS")
    backend = mail.mailers["default"] if has_mailers else mail.get_connection()
    if isinstance(backend, SMTPBackend) and getattr(backend, "timeout", None) is None:
        backend.timeout = smtp.TIMEOUT_SECONDS
    backend.send_messages([mail.EmailMessage(subject, body, settings.SERVER_EMAIL, admins)])


def _database_alert(error: Exception) -> ports.Alert:
    text = _("Pumps on %(host)s cannot use the database: %(error)s")
    words = {"host": gethostname(), "error": " ".join(str(error).split())}
    return new_alert("database", text % words, _("Check the database. Pumps retry automatically."))


class _Outage:
    """Runs the periodic alert check, and reports a database outage once, without the database."""

    def __init__(self) -> None:
        self._checks = 0
        self._is_reported = False

    def check(self) -> None:
        """Check for alerts. Report an outage when the database fails the second check in a row."""
        try:
            read_in_time(bool)  # Without this, a silent server would hold up the check forever.
            check()
        except NO_ANSWER as error:
            self._checks += 1
            if self._checks > 1 and not self._is_reported:
                _deliver([_database_alert(error)])
                self._is_reported = True
            raise
        self._checks, self._is_reported = 0, False


def _quietly(look: Callable[[], None]) -> None:
    try:
        look()
    except Exception:
        logger.warning("could not check for alerts or report them, retrying", exc_info=True)
    finally:
        connections.close_all()


@contextmanager
def checking() -> Iterator[None]:
    """Check for alerts once a minute on a background thread, while the block runs."""
    ended, outage = threading.Event(), _Outage()

    def run() -> None:
        while not ended.wait(LOOK_SECONDS):
            _quietly(outage.check)

    threading.Thread(target=run, name="backwave-alerts", daemon=True).start()
    try:
        yield
    finally:
        ended.set()


class _AfterRequests:
    """A ``request_finished`` receiver that checks for alerts on a thread, at most once a minute."""

    next_look = float("-inf")

    def __call__(self, sender: object, **_named: object) -> None:
        # Django's test client sends the signal without a sender.
        if sender is not None and (now := perf_counter()) >= self.next_look:
            self.next_look = now + LOOK_SECONDS
            look = partial(check, late=WEB_AFTER)
            threading.Thread(
                target=_quietly, args=(look,), name="backwave-alerts", daemon=True
            ).start()


after_request: Final = _AfterRequests()
