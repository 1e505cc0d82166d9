"""The stored state of alert checks: when the next is due, and which problems were reported."""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from datetime import datetime, timedelta
from hashlib import sha256
from typing import Final

from django.db.models import Q, QuerySet

from backwave_django.conf import get_config
from backwave_django.models import Notice

#: The least time between two checks. It is under a minute, or cron would skip every other run.
ALERT_CHECK_INTERVAL: Final = timedelta(seconds=50)
#: How long others wait for a check that does not end, because its process has died.
MAX_ALERT_CHECK_DURATION: Final = timedelta(minutes=5)
#: A problem counts as new if it was gone for this long, or has returned and lasted this long.
FORGET_ALERT_AFTER: Final = timedelta(minutes=15)
#: A failure that keeps happening is reported again, but no more often than this.
REPEAT_ALERT_AFTER: Final = timedelta(hours=1)
#: The key of the notice that exists while alerts cannot be delivered.
_FAILED_DELIVERY: Final = "failed delivery"


def _query_notices() -> QuerySet[Notice]:
    return Notice.objects.using(get_config().database)


@contextmanager
def try_acquire_alert_check(*, late: timedelta, now: datetime) -> Iterator[bool]:
    """Yield whether the caller should check for alerts now.

    Only one of several concurrent callers gets true, and only if the check is overdue by ``late``.
    """
    last, _created = _query_notices().get_or_create(
        cause="", defaults={"seen_at": now, "next_check_at": now}
    )
    election = _query_notices().filter(cause="")
    is_due = last.next_check_at is None or last.next_check_at + late <= now
    unchanged = election.filter(next_check_at=last.next_check_at)
    if not (is_due and unchanged.update(seen_at=now, next_check_at=now + MAX_ALERT_CHECK_DURATION)):
        yield False
        return
    try:
        missed = _query_notices().filter(seen_at__lt=last.seen_at).exclude(cause="")
        missed.filter(Q(reported_at=None) | Q(seen_at__lte=now - FORGET_ALERT_AFTER)).delete()
        missed.update(next_check_at=now + FORGET_ALERT_AFTER)
        yield True
    finally:
        election.filter(seen_at=now).update(next_check_at=now + ALERT_CHECK_INTERVAL)


def has_unreported_problem() -> bool:
    """Return whether a problem is waiting for its second check, or for its delivery."""
    return _query_notices().exclude(cause="").filter(reported_at=None).exists()


def record_and_get_reportable_causes(
    causes: Mapping[str, datetime | None], *, now: datetime
) -> list[str]:
    """Record the causes of alerts that this check sees. Return the causes to report now.

    A cause is reported when two checks in a row have seen it. If it goes away and returns before
    it is forgotten, it is reported again only if it stays. A failure comes with the time at which
    it last happened, and is also reported again if that is after its last report.
    """
    causes_by_key = {_hash_cause(cause): cause for cause in causes}
    known = _query_notices().filter(pk__in=causes_by_key)
    notices = known.in_bulk()
    known.update(seen_at=now)
    _query_notices().bulk_create(
        Notice(cause=key, seen_at=now) for key in causes_by_key.keys() - notices.keys()
    )
    return [
        cause
        for key, cause in causes_by_key.items()
        if key in notices and _is_report_due(notices[key], failed_at=causes[cause], now=now)
    ]


def _is_report_due(notice: Notice, *, failed_at: datetime | None, now: datetime) -> bool:
    if notice.reported_at is None:
        return True
    has_stayed = notice.next_check_at is not None and notice.next_check_at <= now
    has_failed_again = failed_at is not None and failed_at > notice.reported_at
    return has_stayed or (has_failed_again and notice.reported_at + REPEAT_ALERT_AFTER <= now)


@contextmanager
def recording_delivery(causes: Iterable[str], *, now: datetime) -> Iterator[None]:
    """Record that the block has reported these causes of alerts, or that it failed to."""
    try:
        yield
    except Exception:
        _query_notices().update_or_create(cause=_FAILED_DELIVERY, defaults={"seen_at": now})
        raise
    reported = _query_notices().filter(pk__in=[*map(_hash_cause, causes)])
    reported.update(reported_at=now, next_check_at=None)
    _query_notices().filter(cause=_FAILED_DELIVERY).delete()


def has_delivery_failed() -> bool:
    """Return whether alerts are waiting because their last delivery failed."""
    return _query_notices().filter(cause=_FAILED_DELIVERY).exists()


def _hash_cause(cause: str) -> str:
    return sha256(cause.encode(errors="replace")).hexdigest()
