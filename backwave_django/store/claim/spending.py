"""The store's side of ``ctx.spend`` and ``ctx.throttle``, which use up the rate of a limit key.

This module locks the limit keys, reads their buckets, and saves them again. In between,
``core.limits.throttling`` works out the answer to each job's request.
"""

from collections.abc import Callable, Collection, Sequence
from datetime import datetime
from typing import Final, NamedTuple

from backwave_django.core.limits.buckets import RateBucket, decode_starts
from backwave_django.core.limits.keys import LimitSpec, LimitTable
from backwave_django.core.limits.rates import parse_stored_rate
from backwave_django.core.limits.throttling import (
    CallRequest,
    RateAnswer,
    RateRequest,
    TokenRequest,
    answer_requests,
)
from backwave_django.store.claim.buckets import (
    BUCKETS_SQL,
    BUCKETS_WITHOUT_LATERAL_SQL,
    save_buckets,
)
from backwave_django.store.sql.deadlocks import retry_after_deadlock
from backwave_django.store.sql.faults import database_errors, is_lock_timeout
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement, fill_sql

type _Answers = dict[RateRequest, RateAnswer]


class _RateRow(NamedTuple):
    """One row of ``_RATES_SQL``, whose ``kind`` says what ``at`` means.

    It is when a ``bucket`` is full again, when a ``hold`` ends, or the time on the ``clock``. Only
    an operator's ``limit`` has no ``at``.
    """

    kind: str
    key: str
    at: datetime | None
    rate: str | None
    taken_at: datetime | None
    queue: str | None
    starts: str | None
    start_turn_at: datetime | None


_RATES_SQL: Final = """
SELECT 'bucket' AS kind, b.key, b.full_at AS at, b.rate, b.taken_at, b.queue, b.starts,
  b.start_turn_at
FROM {buckets}
UNION ALL
SELECT 'limit', c.key, NULL, c.rate, NULL, NULL, NULL, NULL FROM {limit} c
WHERE c.key {any:keys} AND c.source = 'operator'
UNION ALL
SELECT 'limit', c.key, NULL, c.rate, NULL, NULL, NULL, NULL FROM {limit} c
WHERE c.source = 'pattern'
UNION ALL
SELECT 'hold', h.key, h.until, NULL, NULL, NULL, NULL, NULL FROM {hold} h WHERE h.key {any:keys}
UNION ALL
SELECT 'clock', '', {clock}, NULL, NULL, NULL, NULL, NULL
"""
_SELECT_RATES: Final = Statement(
    fill_sql(_RATES_SQL, buckets=BUCKETS_SQL),
    _RateRow,
    without_lateral=fill_sql(_RATES_SQL, buckets=BUCKETS_WITHOUT_LATERAL_SQL),
)


class StoredRates(NamedTuple):
    """The buckets and holds of some requests, and the operators' ``chosen`` rates, at ``clock``."""

    buckets: dict[str, RateBucket]
    chosen: LimitTable
    holds: dict[str, datetime]
    clock: datetime


def read_rates(session: Session, requests: Collection[RateRequest]) -> StoredRates:
    """Read all that is needed to answer ``requests``, in one statement."""
    # Limits and holds are looked up by ``keys``, and the buckets by ``all_keys``.
    parameters = {
        "keys": sorted({request.key for request in requests}),
        "all_keys": sorted({request.bucket_key for request in requests}),
    }
    buckets = {}
    chosen = {}
    holds = {}
    clock = None
    for row in session.executor.fetch(_SELECT_RATES, parameters):
        if row.at is None:  # an operator's limit
            chosen[row.key] = LimitSpec(rate=parse_stored_rate(row.rate))
        elif row.kind == "bucket":
            starts = decode_starts(row.starts)
            buckets[row.key] = RateBucket(
                row.at, row.rate, row.taken_at, row.queue, starts, row.start_turn_at
            )
        elif row.kind == "hold":
            holds[row.key] = row.at
        else:
            clock = session.record_database_time(row.at)
    assert clock is not None
    return StoredRates(buckets, LimitTable(chosen), holds, clock)


@retry_after_deadlock
def try_spend(session: Session, list_requests: Callable[[], Sequence[RateRequest]]) -> _Answers:
    """Answer the requests of running jobs in one commit. The result omits those of busy keys.

    This tries up to three ways: a shortcut for a single key, a brief wait for the lock of the first
    key, and then only the keys that are free. ``list_requests`` is called again after a wait, so
    that requests that have arrived meanwhile share the commit.
    """
    executor = session.executor
    database = session.database
    # Claims wait in line for the lock of a busy key, so a mere try might never get it. Where the
    # database can, wait briefly for the first key too. That sets a lock timeout, which must not
    # stay behind in a test's transaction.
    if database.lock_limit_key_with_timeout and not executor.in_transaction:
        try:
            with executor.transaction():
                requests = list_requests()
                if answers := _try_answer_without_waiting(session, requests):
                    return answers
                first = requests[0].bucket_key
                executor.fetch(database.lock_limit_key_with_timeout, {"key": first})
                requests = list_requests()
                others = sorted({request.bucket_key for request in requests} - {first})
                locked = database.try_lock_limit_keys(executor, others) if others else set()
                return _answer_under_locks(session, requests, {first, *locked})
        except database_errors() as error:
            if not is_lock_timeout(error):
                raise
    # Waiting was impossible or has timed out, so answer only for the keys that are free right now.
    with executor.transaction():
        requests = list_requests()
        keys = sorted({request.bucket_key for request in requests})
        locked = database.try_lock_limit_keys(executor, keys)
        return _answer_under_locks(session, requests, locked) if locked else {}


def _try_answer_without_waiting(session: Session, requests: Sequence[RateRequest]) -> _Answers:
    """Answer the requests of a single key in two statements, or return ``{}`` if that fails.

    The first statement reads the bucket without a lock. The second replaces it, but only if the key
    is not locked, and the bucket is still as it was read.
    """
    key, *other_keys = {request.bucket_key for request in requests}
    # ``ctx.spend`` is usually called just as a claim has locked the key, so without a throttle
    # among the requests, this shortcut would rarely succeed.
    if other_keys or not any(isinstance(each, CallRequest | TokenRequest) for each in requests):
        return {}
    stored, chosen, holds, now = read_rates(session, requests)
    answers, changed = answer_requests(requests, stored, chosen=chosen, holds=holds, now=now)
    if not changed:
        return answers
    saved_at = session.database.try_replace_bucket(
        session, key, old=stored.get(key), new=changed[key], until=None
    )
    return {} if saved_at is None else answers


def _answer_under_locks(
    session: Session, requests: Sequence[RateRequest], locked: set[str]
) -> _Answers:
    """Answer the requests whose keys this transaction has ``locked``, and save their buckets."""
    requests = [request for request in requests if request.bucket_key in locked]
    stored, chosen, holds, now = read_rates(session, requests)
    answers, changed = answer_requests(requests, stored, chosen=chosen, holds=holds, now=now)
    save_buckets(session, changed)
    return answers
