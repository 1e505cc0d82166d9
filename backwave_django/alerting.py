"""``BACKWAVE["ALERTS"]``: tells people once of each problem that lasts for two checks.

The check is not a job, because stopped pumps could not run it. Processes with pumps check each
minute, and web processes take over when they do not.
"""

from __future__ import annotations

import threading
from contextlib import contextmanager
from datetime import timedelta
from inspect import iscoroutinefunction
from time import perf_counter
from typing import TYPE_CHECKING, Final

from asgiref.sync import async_to_sync
from django.conf import settings
from django.core.mail import mail_admins
from django.db import connections
from django.utils.module_loading import import_string
from django.utils.translation import ngettext

from backwave_django import monitor
from backwave_django.conf import get_config
from backwave_django.conf.config import ADMINS
from backwave_django.core.errors import ConfigurationError
from backwave_django.core.texts import printable
from backwave_django.jobs import ports
from backwave_django.logs import SafeLogger
from backwave_django.store import notices

if TYPE_CHECKING:
    from collections.abc import Iterator

logger = SafeLogger("backwave")

#: How often a process looks whether a check is due.
LOOK_SECONDS: Final = 60.0
#: How late a check is before a web process takes over.
WEB_AFTER: Final = timedelta(minutes=3)


def check(*, late: timedelta = timedelta(0)) -> None:
    """Report the new problems, if a check is due. The next one repeats a delivery that raises."""
    now = ports.get_ports().now()
    with notices.turn_to_check(late=late, now=now) as is_elected:
        if is_elected:
            found = monitor.alerts_by_cause(clock=now)
            if new := notices.note(found, now=now):
                _deliver([found[cause] for cause in new])
                notices.mark_reported(new, now=now)


def _deliver(alerts: list[ports.Alert]) -> None:
    recipient = get_config().alerts
    assert recipient is not None, "only projects with the setting check"
    if recipient != ADMINS:
        function = import_string(recipient)
        (async_to_sync(function) if iscoroutinefunction(function) else function)(alerts)
        return
    if not settings.ADMINS:
        raise ConfigurationError('BACKWAVE["ALERTS"] is "admins", but ADMINS is empty.')
    from backwave_django.mail.backend import directly  # noqa: PLC0415 - Few checks send mail.

    subject = ngettext(
        "Background jobs: %(count)d new problem",
        "Background jobs: %(count)d new problems",
        len(alerts),
    )
    body = "\n\n".join(f"{printable(each.text)}\n{printable(each.remedy)}" for each in alerts)
    token = directly.set(True)
    try:
        mail_admins(subject % {"count": len(alerts)}, body)
    finally:
        directly.reset(token)


def _check_quietly(late: timedelta) -> None:
    try:
        check(late=late)
    except Exception:
        logger.warning("could not check for alerts or report them, retrying", exc_info=True)
    finally:
        connections.close_all()


@contextmanager
def checking() -> Iterator[None]:
    """Check each minute on a thread of its own, while the block runs."""
    ended = threading.Event()

    def run() -> None:
        while not ended.wait(LOOK_SECONDS):
            _check_quietly(timedelta(0))

    threading.Thread(target=run, name="backwave-alerts", daemon=True).start()
    try:
        yield
    finally:
        ended.set()


class _AfterRequests:
    """A receiver of ``request_finished`` that looks once a minute at most, on another thread."""

    next_look = float("-inf")

    def __call__(self, sender: object, **_: object) -> None:
        # Django's test client sends the signal without a sender.
        if sender is not None and (now := perf_counter()) >= self.next_look:
            self.next_look = now + LOOK_SECONDS
            threading.Thread(
                target=_check_quietly, args=(WEB_AFTER,), name="backwave-alerts", daemon=True
            ).start()


after_request: Final = _AfterRequests()
