"""The stored state of alert checks: when the next is due, the open incidents and the outbox.

Many processes may try to check for alerts, and ``try_acquire_alert_check`` lets one of them do it.
The outbox has the notifications that are still to be sent. All of this state is in one row: the
``Notice`` whose ``cause`` is empty.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import datetime, timedelta
from typing import Final

import msgspec
from django.db.models import QuerySet

from backwave_django.conf import get_config
from backwave_django.core.incidents import AlertState
from backwave_django.jobs.records import Alert
from backwave_django.logs import SafeLogger
from backwave_django.models import Notice

logger = SafeLogger("backwave.store")

#: The least time between two checks. It is under a minute, or cron would skip every other run.
ALERT_CHECK_INTERVAL: Final = timedelta(seconds=50)
#: How long others wait for a check that does not end, because its process has died.
MAX_ALERT_CHECK_DURATION: Final = timedelta(minutes=5)
#: The stored time of the next check is this much later than the real one. That is its format,
#: which the processes of all releases must agree on.
_STORED_TIME_OFFSET: Final = timedelta(minutes=4)


def _query_notices() -> QuerySet[Notice]:
    return Notice.objects.using(get_config().database)


def _query_state_row() -> QuerySet[Notice]:
    return _query_notices().filter(cause="")


def _get_or_create_state_row(now: datetime) -> Notice:
    defaults = {"seen_at": now, "next_check_at": now + _STORED_TIME_OFFSET}
    return _query_notices().get_or_create(cause="", defaults=defaults)[0]


@contextmanager
def try_acquire_alert_check(*, late: timedelta, now: datetime) -> Iterator[bool]:
    """Yield whether the caller should check for alerts now.

    Only one of several concurrent callers gets true, and only if the check is overdue by ``late``.
    """
    stored_time = _get_or_create_state_row(now).next_check_at
    shifted_now = now + _STORED_TIME_OFFSET
    is_due = stored_time is None or stored_time + late <= shifted_now
    unchanged = _query_state_row().filter(next_check_at=stored_time)
    expires_at = shifted_now + MAX_ALERT_CHECK_DURATION
    # The update succeeds for only one of the callers that have read the same stored time.
    if not (is_due and unchanged.update(seen_at=now, next_check_at=expires_at)):
        yield False
        return
    try:
        yield True
    finally:
        still_ours = _query_state_row().filter(seen_at=now)
        still_ours.update(next_check_at=shifted_now + ALERT_CHECK_INTERVAL)


def read_alert_state() -> AlertState[Alert]:
    """Return the open incidents and the outbox."""
    return _decode_state(_query_state_row().values_list("state", flat=True).first())


def update_alert_state(
    change: Callable[[AlertState[Alert]], AlertState[Alert]], *, now: datetime
) -> AlertState[Alert]:
    """Store and return ``change(state)``. It is called again if another process was faster."""
    while True:
        stored = _get_or_create_state_row(now).state
        state = change(_decode_state(stored))
        encoded = msgspec.json.encode(state).decode()
        # The update matches no row if another process has changed the state since it was read.
        if encoded == stored or _query_state_row().filter(state=stored).update(state=encoded):
            return state


def _decode_state(stored: str | None) -> AlertState[Alert]:
    try:
        return msgspec.json.decode(stored or "{}", type=AlertState[Alert])
    except msgspec.DecodeError as error:
        logger.warning("the stored incidents are unreadable, and will be reported again: %s", error)
        return AlertState()
