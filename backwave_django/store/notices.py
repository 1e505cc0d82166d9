"""The stored state of alert checks: when the next is due, and which problems were reported."""

from collections.abc import Iterable, Iterator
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


def record_and_get_reportable_causes(causes: Iterable[str], *, now: datetime) -> list[str]:
    """Record the causes of alerts that this check sees. Return the causes to report now.

    A cause is reported once, when two checks in a row have seen it. If it goes away and returns
    before it is forgotten, it is reported again only if it stays.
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
        if key in notices and _is_report_due(notices[key], now=now)
    ]


def _is_report_due(notice: Notice, *, now: datetime) -> bool:
    has_stayed = notice.next_check_at is not None and notice.next_check_at <= now
    return notice.reported_at is None or has_stayed


def mark_reported(causes: Iterable[str], *, now: datetime) -> None:
    """Record that these causes of alerts were reported."""
    reported = _query_notices().filter(pk__in=[*map(_hash_cause, causes)])
    reported.update(reported_at=now, next_check_at=None)


def _hash_cause(cause: str) -> str:
    return sha256(cause.encode(errors="replace")).hexdigest()
