"""The rows of rate buckets.

Each claim under a rate updates one, so on PostgreSQL, a long transaction leaves a row with many
dead versions. Newer versions mostly come later in the index, so these statements read it backwards,
and stop at the first visible one.

A *bucket* records how much of one limit key's rate is used up; see ``RateBucket``.
"""

from collections.abc import Mapping
from typing import Final

from backwave_django.core.limits.buckets import RateBucket, encode_starts
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement


def find_bucket_sql(columns: str, key: str) -> str:
    """Return PostgreSQL's subquery for these columns of one bucket ``n``."""
    # With an equality, the planner would drop the order.
    return f"""(
  SELECT {columns} FROM {{bucket}} n WHERE n.key >= {key} AND n.key <= {key}
  ORDER BY n.key DESC LIMIT 1)"""  # noqa: S608 - constants


#: The buckets ``b`` of the parameter ``all_keys``, as what follows FROM.
BUCKETS_SQL: Final = f"{{texts:all_keys}} CROSS JOIN LATERAL {find_bucket_sql('*', 's.value')} b"
BUCKETS_WITHOUT_LATERAL_SQL: Final = "{bucket} b WHERE b.key {any:all_keys}"

_INSERT_SQL: Final = "INSERT INTO {bucket} ({name:key}, full_at, rate, taken_at, queue, starts)"
_OR_UPDATE_SQL: Final = """
{or_update:key} full_at = {new:full_at}, rate = {new:rate}, taken_at = {new:taken_at},
  queue = {new:queue}, starts = {new:starts}"""
BUCKET_VALUES_SQL: Final = (
    "{instant:full_at}, %(rate)s::text, {instant:taken_at}, %(queue)s::text, %(starts)s::text"
)
# PostgreSQL updates the row at the address (``ctid``) that the backward read has found, and inserts
# one only if there is none. The other databases use a plain upsert.
_SAVE_BUCKET: Final = Statement(
    f"""
WITH updated AS (
  UPDATE {{bucket}} SET (full_at, rate, taken_at, queue, starts) = ({BUCKET_VALUES_SQL})
  WHERE ctid = {find_bucket_sql("n.ctid", "%(key)s::text")} RETURNING 1)
{_INSERT_SQL}
SELECT %(key)s::text, {BUCKET_VALUES_SQL} WHERE NOT EXISTS (SELECT FROM updated){_OR_UPDATE_SQL}
""",  # noqa: S608 - constants
    without_lateral=f"""
{_INSERT_SQL}
VALUES (%(key)s, %(full_at)s, %(rate)s, %(taken_at)s, %(queue)s, %(starts)s){_OR_UPDATE_SQL}
""",
)


def save_buckets(session: Session, changed: Mapping[str, RateBucket]) -> None:
    """Store the buckets of keys that this transaction has locked."""
    rows = [build_bucket_row(key, bucket) for key, bucket in changed.items()]
    session.executor.execute_many(_SAVE_BUCKET, rows)


def build_bucket_row(key: str, bucket: RateBucket) -> dict[str, object]:
    """Return the parameters with which a bucket is stored."""
    return {**bucket._asdict(), "key": key, "starts": encode_starts(bucket.starts)}
