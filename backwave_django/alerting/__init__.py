"""``BACKWAVE["ALERTS"]``: check for problems, and report them as ``core.incidents`` decides.

The check is not a job, because stopped pumps could not run it. Each ``runpumps`` command checks
once a minute, and before a planned exit. If none does, web processes take over, but only if the
setting names a recipient.

A *report* tells the recipient that a problem has begun or is over. It stays in the *outbox*, which
is part of the stored alert state, until it has been delivered. All processes share that state, and
elect one of themselves for each check. A problem is *confirmed* once two checks have seen it.
"""

import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import takewhile
from socket import gethostname
from time import perf_counter
from typing import Final

from django.core import mail
from django.db import connections
from django.utils import timezone
from django.utils.translation import gettext as _
from msgspec.structs import replace

from backwave_django import monitor
from backwave_django.alerting.delivery import DeliveryFailed, DeliveryRefused, deliver
from backwave_django.core import incidents
from backwave_django.core.incidents import AlertState, Fact, Problem, Report
from backwave_django.core.strings import make_storable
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
from backwave_django.store.sql.time_limits import StatementTimeout

logger = SafeLogger("backwave")

#: How often a process polls whether an alert check is due.
ALERT_POLL_SECONDS: Final = 60.0
#: How overdue a check must be before a web process takes over.
WEB_TAKEOVER_DELAY: Final = timedelta(minutes=3)


def check_and_send_alerts(*, late: timedelta = timedelta(0), is_last: bool = False) -> None:
    """Report what has changed, if the next check has been due for at least ``late``.

    ``is_last`` says that this process will not check again. Raises ``DeliveryFailed``. The
    following check then tries again.
    """
    now = ports.get_ports().now()
    update_state = partial(notices.update_alert_state, now=now)
    with notices.try_acquire_alert_check(late=late, now=now) as is_elected:
        if not is_elected:
            return
        with statement_timeout():
            problems, unresolved = monitor.find_problems(clock=now)
        checked = update_state(
            lambda state: incidents.apply_check(
                state, problems, unresolved=unresolved, is_last=is_last, now=now
            )
        )
        if not checked.outbox:
            return
        try:
            _deliver_from_outbox(checked.outbox, now)
        except DeliveryFailed as error:
            update_state(lambda state: replace(state, has_delivery_failed=True))
            keeps_refusing = isinstance(error, DeliveryRefused) and checked.has_delivery_failed
            if not keeps_refusing or len(checked.outbox) == 1:
                raise
            # The delivery has failed before, and one of several reports may be to blame.
            _deliver_singly(incidents.list_reports_to_try_singly(checked), now)


def _deliver_from_outbox(reports: Sequence[Report[Alert]], now: datetime) -> None:
    remove = partial(incidents.mark_delivered, reports=reports)
    deliver(reports, on_delivered=lambda: notices.update_alert_state(remove, now=now), now=now)


def _deliver_singly(reports: Sequence[Report[Alert]], now: datetime) -> None:
    """Deliver reports one by one, so that one that is always refused cannot block the others.

    This stops at the first failure, because the recipient may simply be down.
    """
    stop_at = perf_counter() + incidents.DELIVERY_TIMEOUT.total_seconds()
    for report in takewhile(lambda _report: perf_counter() < stop_at, reports):
        try:
            _deliver_from_outbox([report], now)
        except DeliveryFailed:
            notices.update_alert_state(partial(incidents.mark_refused, fact=report.fact), now=now)
            raise


def _build_database_outage_alert(error: Exception) -> Alert:
    template = _("Pumps on %(host)s cannot use the database: %(error)s")
    reason = _("It does not respond.") if isinstance(error, StatementTimeout) else str(error)
    params = {"host": gethostname(), "error": make_storable(" ".join(reason.split()))}
    return new_alert(
        "database", template % params, _("Check the database. Pumps retry automatically.")
    )


class _OutageAwareAlertChecker:
    """The periodic alert check, with detection of database outages.

    The incident of an outage is kept in memory. Once the database is back, it is handed over to the
    stored state with any undelivered report, so that only one process reports its end.
    """

    def __init__(self) -> None:
        self._outage: AlertState[Alert] = AlertState()

    def check_and_send_alerts(self) -> None:
        """Check for alerts, or report that the database is unavailable."""
        now = timezone.now().astimezone(UTC)  # The database's clock may be out of reach.
        try:
            # Ping the server with a timeout first. If it hangs, the check would block forever.
            read_with_timeout(bool)
            if self._outage.last_seen:  # The previous check found the database unavailable.
                merge = partial(incidents.merge_states, other=self._outage)
                notices.update_alert_state(merge, now=now)
            check_and_send_alerts()
        except DATABASE_UNAVAILABLE_ERRORS as error:
            self._report_outage(error, now)
            raise
        except DeliveryFailed:
            self._record_available_database(now)
            raise
        self._record_available_database(now)

    def _report_outage(self, error: Exception, now: datetime) -> None:
        problem = Problem(Fact("database", is_severe=True), _build_database_outage_alert(error))
        self._outage = incidents.apply_check(self._outage, [problem], now=now)
        if reports := self._outage.outbox:
            deliver(reports, on_delivered=partial(self._mark_delivered, reports), now=now)

    def _mark_delivered(self, reports: Sequence[Report[Alert]]) -> None:
        self._outage = incidents.mark_delivered(self._outage, reports)

    def _record_available_database(self, now: datetime) -> None:
        """Record a check without an outage, and leave all reporting to the stored state."""
        self._outage = replace(incidents.apply_check(self._outage, [], now=now), outbox=())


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
    stop_event = threading.Event()
    checker = _OutageAwareAlertChecker()

    def run() -> None:
        while not stop_event.wait(ALERT_POLL_SECONDS):
            _run_check_and_log_errors(checker.check_and_send_alerts)

    threading.Thread(target=run, name="backwave-alerts", daemon=True).start()
    try:
        yield
    finally:
        stop_event.set()


def check_alerts_before_exit() -> None:
    """Check for alerts in a worker that stops by itself, perhaps before its first minute is up."""
    if hasattr(mail, "outbox"):  # A test that runs a worker expects only the mail of its jobs.
        return

    def check() -> None:
        read_with_timeout(bool)  # A ping, because a server that hangs would block the check.
        check_and_send_alerts(is_last=True)

    # The check closes the connections of its thread, and the caller may still need its own.
    thread = threading.Thread(
        target=_run_check_and_log_errors, args=(check,), name="backwave-alerts", daemon=True
    )
    thread.start()
    thread.join()


def _check_from_web_process() -> None:
    """Check for alerts if the check is overdue, or is due and may confirm or deliver something."""
    state = notices.read_alert_state()
    is_urgent = state.has_unconfirmed_problem or state.outbox
    check_and_send_alerts(late=timedelta(0) if is_urgent else WEB_TAKEOVER_DELAY)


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
                args=(_check_from_web_process,),
                name="backwave-alerts",
                daemon=True,
            ).start()


check_alerts_after_request: Final = _AlertCheckReceiver()
