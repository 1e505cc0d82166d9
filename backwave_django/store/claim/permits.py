"""Grants the permits that jobs under a strict rate need just before their function is called.

A strict rate has two buckets; see ``core.limits.permits``. One counts the job's admission. The
other counts the call of the job's function. If a call comes much later than expected, its admission
is *postponed* to match, so that the next job is not leased too early. An *application* is one job's
request for a permit.

``core.limits.permits`` makes the decisions. This module locks, reads and writes the buckets.
"""

from collections.abc import Sequence
from datetime import datetime
from typing import Final, NamedTuple

from msgspec import Struct, field
from msgspec.structs import replace

from backwave_django.core.limits import permits
from backwave_django.core.limits.buckets import RateBucket, decode_starts
from backwave_django.core.limits.permits import PermitRequest, PermitResult
from backwave_django.core.limits.refunds import Charge, refund_charges
from backwave_django.store.claim.buckets import (
    BUCKETS_SQL,
    BUCKETS_WITHOUT_LATERAL_SQL,
    save_buckets,
)
from backwave_django.store.limit_changes import record_limit_change
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement


class _BucketRow(NamedTuple):
    key: str
    full_at: datetime
    rate: str | None
    taken_at: datetime | None
    queue: str | None
    starts: str | None
    clock: datetime


_SELECT_SQL: Final = (
    "SELECT b.key, b.full_at, b.rate, b.taken_at, b.queue, b.starts, {clock} AS clock FROM "
)
_SELECT_BUCKETS: Final = Statement(
    _SELECT_SQL + BUCKETS_SQL, _BucketRow, without_lateral=_SELECT_SQL + BUCKETS_WITHOUT_LATERAL_SQL
)


class _LastCounts(Struct):
    """The buckets as this pump's last request has left them."""

    buckets: dict[str, RateBucket] = field(default_factory=dict)
    #: Whether no other pump had changed them between this pump's last two requests.
    were_untouched: bool = False


def grant_permits(session: Session, request: PermitRequest, *, now: datetime) -> PermitResult:
    """Count the calls that their strict rates allow; see ``Store.grant_permits``."""
    busy_refunds = _refund(session, request.refunds, now=now) if request.refunds else ()
    if not request.applications:
        return PermitResult(
            permits={}, retry_at={}, clock=session.clock(), busy_refunds=busy_refunds
        )
    result = _try_count_calls_without_reading(session, request, now=now)
    return replace(result or _count_calls(session, request, now=now), busy_refunds=busy_refunds)


def _refund(session: Session, charges: Sequence[Charge], *, now: datetime) -> tuple[Charge, ...]:
    """Refund all of ``charges``, or return them if another transaction has one of their keys."""
    keys = sorted({charge.bucket_key for charge in charges})
    with session.executor.transaction():
        if len(session.database.try_lock_limit_keys(session.executor, keys)) < len(keys):
            return tuple(charges)
        save_buckets(session, refund_charges(charges, _read_buckets(session, keys), now=now))
        for key in sorted({charge.limit_key for charge in charges}):
            record_limit_change(session, key)
    return ()


def _try_count_calls_without_reading(
    session: Session, request: PermitRequest, *, now: datetime
) -> PermitResult | None:
    """Grant permits from the cached bucket, in one round trip instead of five.

    This guesses that the bucket is still as this pump has left it, and writes the new one only if
    that is true. It is tried only for a single bucket, and only if the guess held last time.

    Return ``None`` if the caller must lock and read the bucket instead. Nothing is counted then.
    """
    last = session.get_state(_LastCounts)
    (key, *other_keys) = request.bucket_keys
    if other_keys or not (last.were_untouched and key in last.buckets):
        return None
    result, changed = permits.grant_permits(request, last.buckets, now=now, clock=now)
    # Leave it to ``_count_calls`` if nothing was granted, or if an admission must be postponed,
    # which writes a second bucket.
    if not changed or permits.find_late_admissions(request, result):
        return None
    # The permits were computed without the database's clock, and allow ``delivery_time`` to reach
    # their jobs. So the write is also refused if it arrives later than that.
    clock = session.database.try_replace_bucket(
        session, key, old=last.buckets[key], new=changed[key], until=now + request.delivery_time
    )
    if clock is None:
        return None
    last.buckets = changed
    return replace(result, clock=clock)


def _count_calls(session: Session, request: PermitRequest, *, now: datetime) -> PermitResult:
    """Lock and read the buckets, and grant what they allow. Grant nothing if a key is locked."""
    executor = session.executor
    keys = request.bucket_keys
    with executor.transaction():
        if len(session.database.try_lock_limit_keys(executor, keys)) < len(keys):
            return PermitResult(permits={}, retry_at={}, clock=session.clock())
        rows = executor.fetch(_SELECT_BUCKETS, {"all_keys": keys})
        stored = _decode_buckets(rows)
        clock = session.record_database_time(rows[-1].clock) if rows else session.clock()
        result, changed = permits.grant_permits(request, stored, now=now, clock=clock)
        last = session.get_state(_LastCounts)
        last.were_untouched = stored == last.buckets
        last.buckets = stored | changed
        if late := permits.find_late_admissions(request, result):
            # If a claim has one of the keys, the next late call postpones an admission instead.
            limit_keys = sorted({each.rate.limit_key for each in late})
            locked = session.database.try_lock_limit_keys(executor, limit_keys)
            stored = _read_buckets(session, sorted(locked))
            changed |= permits.postpone_admissions(late, stored, now=max(now, clock))
        save_buckets(session, changed)
    return result


def _read_buckets(session: Session, keys: list[str]) -> dict[str, RateBucket]:
    return _decode_buckets(session.executor.fetch(_SELECT_BUCKETS, {"all_keys": keys}))


def _decode_buckets(rows: Sequence[_BucketRow]) -> dict[str, RateBucket]:
    return {
        row.key: RateBucket(
            row.full_at, row.rate, row.taken_at, row.queue, decode_starts(row.starts)
        )
        for row in rows
    }
