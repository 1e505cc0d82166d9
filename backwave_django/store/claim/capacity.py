"""The limits of keys and their use: running jobs, buckets, holds and reservations.

A key's *capacity* is its limit together with its current use.

The keepers of a kept limit are counted under its slot key; see ``core.limits.kept``.
"""

from collections.abc import Collection, Mapping
from datetime import datetime
from typing import Final, NamedTuple
from uuid import UUID

from backwave_django.core.limits import buckets
from backwave_django.core.limits.buckets import RateBucket
from backwave_django.core.limits.capacity import Capacity
from backwave_django.core.limits.holds import Outage
from backwave_django.core.limits.kept import keys_needed_to_start
from backwave_django.core.limits.keys import (
    JOINED_KEYS_RANGE,
    DeclaredLimits,
    EffectiveLimit,
    LimitSpec,
    LimitTable,
    is_joined_key,
    parse_queue_key,
    parse_slot_key,
    resolve_limit,
    slot_key,
)
from backwave_django.core.limits.rates import Rate, UnreadableRate, parse_stored_rate
from backwave_django.logs import SafeLogger
from backwave_django.store.claim.buckets import BUCKETS_SQL, BUCKETS_WITHOUT_LATERAL_SQL
from backwave_django.store.claim.lease_census import LeaseQuery
from backwave_django.store.claim.reservations import read_reservations
from backwave_django.store.claim.survey import log_invalid_value_once
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import fill_sql

logger = SafeLogger("backwave.store")

#: The rates that were warned of. A pattern's rate differs for all its keys, but one is enough.
reported_rate_conflicts: set[tuple[Rate, Rate]] = set()


class _LimitUsageRow(NamedTuple):
    """A fact about a key. What the shared columns mean depends on ``kind``:

    - ``limit``: ``number`` is the concurrency limit that an operator has set.
    - ``lease``, ``joined``: ``number`` counts the running jobs with one key, or with a joined key.
    - ``keeper``, ``sleeper``: ``number`` counts the running, or the waiting, jobs that keep a slot.
    - ``reservation``: ``at`` is its end.
    - ``hold``: ``at`` is its end. If it belongs to an outage, which is a series of holds, then
      ``other_at`` is when the outage began, and ``taken_at`` is when its last hold ends.
    - ``bucket``: ``at`` is its ``full_at``, and ``other_at`` is its ``start_turn_at``.
    """

    kind: str
    key: str
    number: int | None
    at: datetime | None
    queue: str | None
    rate: str | None
    taken_at: datetime | None
    starts: str | None
    job_id: UUID | None
    other_at: datetime | None


# One statement reads holds and leases, because a report writes a hold when it frees a slot.
# Patterns are few, and read with the keys.
_LIMIT_USAGE_SQL: Final = """
SELECT 'hold' AS kind, h.key, 0 AS number, h.until AS at, NULL AS queue, NULL AS rate,
  h.outage_until AS taken_at, NULL AS starts, h.job_id, h.outage_began_at AS other_at
FROM {hold} h WHERE h.key {any:keys}
UNION ALL
SELECT 'bucket', b.key, 0, b.full_at, b.queue, b.rate, b.taken_at, b.starts, NULL, b.start_turn_at
FROM {buckets}
UNION ALL
SELECT 'limit', c.key, c."limit", NULL, NULL, c.rate, NULL, NULL, NULL, NULL FROM {limit} c
WHERE c.key {any:all_keys} AND c.source = 'operator'
UNION ALL
SELECT 'limit', c.key, c."limit", NULL, NULL, c.rate, NULL, NULL, NULL, NULL FROM {limit} c
WHERE c.source = 'pattern'
UNION ALL
SELECT 'reservation', r.key, 0, r.until, NULL, NULL, NULL, NULL, NULL, NULL FROM {reservation} r
WHERE r.key {any:keys}
UNION ALL
SELECT 'lease', {key_of:l.queue}, count(*), NULL, l.queue, NULL, NULL, NULL, NULL, NULL
FROM {leases} l WHERE l.queue {any:queues} AND l.leader IS NULL GROUP BY l.queue
UNION ALL
SELECT 'lease', l.limit_key, count(*), NULL, l.queue, NULL, NULL, NULL, NULL, NULL FROM {leases} l
WHERE l.limit_key {any:keys} AND l.limit_key IS NOT NULL GROUP BY l.limit_key, l.queue
UNION ALL
SELECT 'joined', l.limit_key, count(*), NULL, l.queue, NULL, NULL, NULL, NULL, NULL FROM {leases} l
WHERE l.limit_key > %(low)s AND l.limit_key < %(high)s AND l.limit_key IS NOT NULL
GROUP BY l.limit_key, l.queue
"""
SELECT_LIMIT_USAGE: Final = LeaseQuery(
    fill_sql(_LIMIT_USAGE_SQL, buckets=BUCKETS_SQL),
    _LimitUsageRow,
    without_lateral=fill_sql(_LIMIT_USAGE_SQL, buckets=BUCKETS_WITHOUT_LATERAL_SQL),
)
# A claimed job counts under the slot key by its lease until it becomes a keeper, and by its
# ``kept_key`` afterwards. One statement reads both, so that such a job is counted exactly once.
_WITH_KEEPERS_SQL: Final = (
    _LIMIT_USAGE_SQL
    + """UNION ALL
SELECT CASE WHEN j.state = 'leased' THEN 'keeper' ELSE 'sleeper' END, j.kept_key, count(*), NULL,
  j.queue, NULL, NULL, NULL, NULL, NULL
FROM {job} j{index:backwave_job_kept}
WHERE j.state IN ('scheduled', 'awaiting', 'leased') AND j.kept_key {any:kept_keys}
  AND j.kept_key IS NOT NULL
GROUP BY j.state, j.kept_key, j.queue
"""
)
SELECT_LIMIT_USAGE_WITH_KEEPERS: Final = LeaseQuery(
    fill_sql(_WITH_KEEPERS_SQL, buckets=BUCKETS_SQL),
    _LimitUsageRow,
    without_lateral=fill_sql(_WITH_KEEPERS_SQL, buckets=BUCKETS_WITHOUT_LATERAL_SQL),
)


class LimitUsage:
    """The stored limits of some keys and their use, read in one statement."""

    def __init__(self, session: Session, keys: Collection[str]) -> None:
        queues = {key: parse_queue_key(key) for key in keys}
        kept_keys = list(filter(None, map(parse_slot_key, keys)))
        # A queue's own limit is stored under a key too, but its running jobs are counted by queue.
        # A slot key has the limit of the kept key that it is made from.
        parameters = {
            "all_keys": [*keys, *kept_keys],
            "queues": [queue for queue in queues.values() if queue is not None],
            "keys": [key for key, queue in queues.items() if queue is None],
            **dict(zip(("low", "high"), JOINED_KEYS_RANGE, strict=True)),
        }
        self._keys = keys
        query = SELECT_LIMIT_USAGE
        if kept_keys:
            query = SELECT_LIMIT_USAGE_WITH_KEEPERS
            parameters["kept_keys"] = kept_keys
        self._rows = session.executor.fetch(*query.bind(session, parameters))
        #: The limits that operators have set for these keys, and for any pattern.
        self.operator_limits = LimitTable(
            {
                row.key: LimitSpec(row.number, parse_stored_rate(row.rate))
                for row in self._rows
                if row.kind == "limit"
            }
        )

    def resolve_limits(self, declared: LimitTable) -> dict[str, EffectiveLimit]:
        """Return the limit that applies to each key."""
        chosen = self.operator_limits
        return {key: resolve_limit(key, chosen=chosen, declared=declared) for key in self._keys}

    def build_capacities(
        self, limits: Mapping[str, EffectiveLimit], *, now: datetime
    ) -> dict[str, Capacity]:
        """Return each key's limit and use, without its reservation."""
        capacities = {
            key: Capacity(effective.limit, now, effective.overridden, effective.is_rate_by_operator)
            for key, effective in limits.items()
        }
        for row in self._rows:
            _add_usage_to_capacities(capacities, row, now=now)
        return capacities

    def list_reserved_keys(self, *, now: datetime) -> list[str]:
        """Return the keys whose reservations have not expired."""
        return [
            row.key for row in self._rows if row.kind == "reservation" and row.at and row.at > now
        ]

    def get_last_holds(self) -> dict[str, tuple[datetime, UUID]]:
        """Return the end of each key's last hold, even if it is over, and the job that began it."""
        # Only the rows of holds have a ``job_id``.
        return {row.key: (row.at, row.job_id) for row in self._rows if row.at and row.job_id}


def load_capacities(
    session: Session, declared: DeclaredLimits, keys: Collection[str], *, now: datetime
) -> dict[str, Capacity]:
    """Return each key's limit and use; see ``ClaimTables.load_capacities``."""
    usage = LimitUsage(session, keys)
    limits = usage.resolve_limits(declared.limits)
    capacities = usage.build_capacities(limits, now=now)
    for key, capacity in capacities.items():
        if isinstance(rate := capacity.limit.rate, UnreadableRate):
            log_invalid_value_once(
                f"nothing starts under {key}", f"rate {rate.text!r}", rate.problem
            )
        elif rate and (previous := capacity.find_rate_with_forgotten_starts()):
            _warn_of_rate_conflict(key, previous, rate)
    reserved = usage.list_reserved_keys(now=now)
    for key, reservation in read_reservations(session, reserved, now=now).items():
        capacities[key].reservation = reservation
    return capacities


def _warn_of_rate_conflict(key: str, stored: Rate, rate: Rate) -> None:
    """Warn that pumps with the ``stored`` rate will find some of their starts forgotten."""
    if (stored, rate) in reported_rate_conflicts:
        return
    reported_rate_conflicts.add((stored, rate))
    logger.warning(
        "the limit %r was last used with the rate %s, but this worker declares %s, which "
        "remembers only %d recent starts; while workers with both rates are running, they can "
        "exceed them, so finish the deploy or set one rate with backwave_limit",
        key,
        stored,
        rate,
        rate.number,
    )


def _add_keepers(capacity: Capacity, row: _LimitUsageRow) -> None:
    """Count the jobs that keep a slot. The sleepers among them occupy it too."""
    capacity.running += row.number or 0
    capacity.queues.add(row.queue or "")
    if row.kind == "sleeper":
        capacity.sleeping += row.number or 0


def _add_usage_to_capacities(
    capacities: Mapping[str, Capacity], row: _LimitUsageRow, *, now: datetime
) -> None:
    """Add a row's usage to the capacities of its keys.

    The row describes running jobs, keepers, a rate bucket or a hold.
    """
    # The statement finds joined keys by a range, which may also contain ordinary keys. A job with a
    # joined key counts under each of the keys in it.
    if row.kind == "lease" or (row.kind == "joined" and is_joined_key(row.key)):
        for key in keys_needed_to_start(row.key) if row.kind == "joined" else (row.key,):
            if capacity := capacities.get(key):
                capacity.running += row.number or 0
                capacity.queues.add(row.queue or "")
    elif row.kind in {"keeper", "sleeper"}:
        _add_keepers(capacities[slot_key(row.key)], row)
    elif row.kind == "bucket" and row.at:
        starts = buckets.decode_starts(row.starts)
        capacities[row.key].bucket = RateBucket(
            row.at, row.rate, row.taken_at, row.queue, starts, row.other_at
        )
    elif row.kind == "hold" and row.at:
        if row.at > now:
            capacities[row.key].held_until = row.at
        if row.other_at and row.taken_at:
            outage = Outage(row.other_at, row.taken_at)
            if outage.is_under_way(now=now):
                capacities[row.key].outage = outage
