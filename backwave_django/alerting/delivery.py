"""The delivery of reports to the recipient in ``BACKWAVE["ALERTS"]``, with a timeout.

The recipient is either ``ADMINS`` or a function of the project. It may hang, so each delivery runs
on a thread of its own.
"""

import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future, wait
from contextvars import copy_context
from datetime import datetime, timedelta
from inspect import isawaitable
from typing import Final

from asgiref.sync import async_to_sync
from django.db import connections
from django.utils.module_loading import import_string

from backwave_django.conf import get_alert_recipient
from backwave_django.conf.config import ADMINS
from backwave_django.core.incidents import DELIVERY_TIMEOUT, Report
from backwave_django.jobs.payload.annotations import get_function_parameters
from backwave_django.jobs.records import Alert

#: A thread cannot be killed. With this many hung calls, further ones are made less often.
_MAX_HUNG_CALLS: Final = 3
_RETRY_INTERVAL_WHILE_HUNG: Final = timedelta(hours=1)
#: When each call began that has timed out, and has not returned since.
_hung_calls: Final[dict[Future[None], datetime]] = {}


class DeliveryFailed(Exception):
    """The recipient of alerts has raised an exception, or has not responded in time."""


class DeliveryRefused(DeliveryFailed):
    """The project's function has raised an exception, perhaps because of only one alert."""


def deliver(
    reports: Sequence[Report[Alert]], *, on_delivered: Callable[[], object], now: datetime
) -> None:
    """Send ``reports`` as one message, and call ``on_delivered``. Raises ``DeliveryFailed``.

    If a delivery succeeds after its timeout, its thread still calls ``on_delivered``. Otherwise a
    slow recipient would get the same message forever.
    """
    hung_since = list(_hung_calls.values())
    if len(hung_since) >= _MAX_HUNG_CALLS and now - max(hung_since) < _RETRY_INTERVAL_WHILE_HUNG:
        raise DeliveryFailed(f"{len(hung_since)} earlier deliveries have not returned")
    call: Future[None] = Future()

    def finish_late(_call: Future[None]) -> None:
        del _hung_calls[call]
        if call.exception() is None:
            on_delivered()

    threading.Thread(
        target=copy_context().run,
        args=[_run_call, call, reports, now],
        name="backwave-alert-delivery",
        daemon=True,
    ).start()
    if not wait([call], DELIVERY_TIMEOUT.total_seconds()).done:
        _hung_calls[call] = now
        call.add_done_callback(finish_late)
        raise DeliveryFailed(f"no response within {DELIVERY_TIMEOUT.total_seconds():g} seconds")
    if (error := call.exception()) is not None:
        # Only a project's own function counts as refusing. An email to the admins just fails.
        error_class = DeliveryFailed if get_alert_recipient() == ADMINS else DeliveryRefused
        raise error_class(f"{type(error).__name__}: {error}") from error
    on_delivered()


def _run_call(call: Future[None], reports: Sequence[Report[Alert]], now: datetime) -> None:
    try:
        _send(reports, now)
    except BaseException as error:  # The project's function may even call sys.exit().
        call.set_exception(error)
    else:
        call.set_result(None)
    finally:
        connections.close_all()


def _send(reports: Sequence[Report[Alert]], now: datetime) -> None:
    # Importing the package ``mail`` declares its job type.
    from backwave_django.alerting.emails import mail_admins  # noqa: PLC0415
    from backwave_django.mail.backend import send_directly  # noqa: PLC0415

    send_directly.set(True)  # Mail bypasses the queue, which may be broken.
    recipient = get_alert_recipient()
    assert recipient is not None, "only projects with a recipient check"
    if recipient == ADMINS:
        mail_admins(reports, now=now)
        return
    function = import_string(recipient)
    alerts = [report.alert for report in reports if not report.is_resolved]
    # A function may page somebody whenever it is called. So it is told of resolved alerts only if
    # it has a parameter for them.
    if _has_resolved_parameter(function):
        resolved = [report.alert for report in reports if report.is_resolved]
        result = function(alerts, resolved=resolved)
    else:
        result = function(alerts) if alerts else None
    if isawaitable(result):
        async_to_sync(_await_fully)(result)


async def _await_fully(result: object) -> None:
    while isawaitable(result):
        result = await result


def _has_resolved_parameter(function: Callable[..., object]) -> bool:
    try:
        return any(each.name == "resolved" for each in get_function_parameters(function))
    except ValueError:  # Some compiled functions have no signature.
        return False
