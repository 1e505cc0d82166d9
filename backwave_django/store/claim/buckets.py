"""The rows of rate buckets.

Each claim under a rate updates one, so on PostgreSQL, a long transaction leaves a row with many
dead versions. Newer versions mostly come later in the index, so these statements read it backwards,
and stop at the first visible one. They compare the key with ``>=`` and ``<=``, because with an
equality, the planner would drop the order.
"""

from collections.abc import Mapping
from typing import Final

from backwave_django.core.limits.buckets import RateBucket, encode_starts
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement

#: The buckets ``b`` of the parameter ``all_keys``, as what follows FROM. ``{texts:all_keys}`` is a
#: table ``s`` with one key per row, in ``s.value``.
BUCKETS_SQL: Final = """{texts:all_keys} CROSS JOIN LATERAL (
  SELECT * FROM {bucket} n WHERE n.key >= s.value AND n.key <= s.value
  ORDER BY n.key DESC LIMIT 1) b"""
BUCKETS_WITHOUT_LATERAL_SQL: Final = "{bucket} b WHERE b.key {any:all_keys}"

# PostgreSQL updates the row at the address (``ctid``) that the backward read has found, and inserts
# one only if there is none. The other databases use a plain upsert.
_SAVE_BUCKET: Final = Statement(
    """
WITH updated AS (
  UPDATE {bucket} SET (full_at, rate, taken_at, queue, starts, start_turn_at) = \
({instant:full_at}, %(rate)s::text, {instant:taken_at}, %(queue)s::text, %(starts)s::text, \
{instant:start_turn_at})
  WHERE ctid = (
  SELECT n.ctid FROM {bucket} n WHERE n.key >= %(key)s::text AND n.key <= %(key)s::text
  ORDER BY n.key DESC LIMIT 1) RETURNING 1)
INSERT INTO {bucket} ({name:key}, full_at, rate, taken_at, queue, starts, start_turn_at)
SELECT %(key)s::text, {instant:full_at}, %(rate)s::text, {instant:taken_at}, %(queue)s::text, \
%(starts)s::text, {instant:start_turn_at} WHERE NOT EXISTS (SELECT FROM updated)
{or_update:key} full_at = {new:full_at}, rate = {new:rate}, taken_at = {new:taken_at},
  queue = {new:queue}, starts = {new:starts}, start_turn_at = {new:start_turn_at}
""",
    without_lateral="""
INSERT INTO {bucket} ({name:key}, full_at, rate, taken_at, queue, starts, start_turn_at)
VALUES (%(key)s, %(full_at)s, %(rate)s, %(taken_at)s, %(queue)s, %(starts)s, %(start_turn_at)s)
{or_update:key} full_at = {new:full_at}, rate = {new:rate}, taken_at = {new:taken_at},
  queue = {new:queue}, starts = {new:starts}, start_turn_at = {new:start_turn_at}
""",
)


def save_buckets(session: Session, changed: Mapping[str, RateBucket]) -> None:
    """Store the buckets of keys that this transaction has locked."""
    rows = [build_bucket_row(key, bucket) for key, bucket in changed.items()]
    session.executor.execute_many(_SAVE_BUCKET, rows)


def build_bucket_row(key: str, bucket: RateBucket) -> dict[str, object]:
    """Return the parameters with which a bucket is stored."""
    return {**bucket._asdict(), "key": key, "starts": encode_starts(bucket.starts)}
