"""The rows of rate buckets.

Each claim under a rate updates one, so on PostgreSQL, a long transaction leaves a row with many
dead versions. Newer versions mostly come later in the index, so these statements read it backwards,
and stop at the first visible one.
"""

from collections.abc import Mapping
from datetime import datetime
from typing import Final

from backwave_django.core.limits.buckets import RateBucket, encode_starts
from backwave_django.store.sql.session import ClockRow, Session
from backwave_django.store.sql.statements import Statement


def _find_bucket_sql(columns: str, key: str) -> str:
    # With an equality, the planner would drop the order.
    return f"""(
  SELECT {columns} FROM {{bucket}} n WHERE n.key >= {key} AND n.key <= {key}
  ORDER BY n.key DESC LIMIT 1)"""  # noqa: S608 - constants


#: The buckets ``b`` of the parameter ``all_keys``, as what follows FROM.
BUCKETS_SQL: Final = f"{{texts:all_keys}} CROSS JOIN LATERAL {_find_bucket_sql('*', 's.value')} b"
BUCKETS_WITHOUT_LATERAL_SQL: Final = "{bucket} b WHERE b.key {any:all_keys}"

_INSERT_SQL: Final = "INSERT INTO {bucket} ({name:key}, full_at, rate, taken_at, queue, starts)"
_OR_UPDATE_SQL: Final = """
{or_update:key} full_at = {new:full_at}, rate = {new:rate}, taken_at = {new:taken_at},
  queue = {new:queue}, starts = {new:starts}"""
_TYPED_VALUES_SQL: Final = (
    "{instant:full_at}, %(rate)s::text, {instant:taken_at}, %(queue)s::text, %(starts)s::text"
)
_SAVE_BUCKET: Final = Statement(
    f"""
WITH updated AS (
  UPDATE {{bucket}} SET (full_at, rate, taken_at, queue, starts) = ({_TYPED_VALUES_SQL})
  WHERE ctid = {_find_bucket_sql("n.ctid", "%(key)s::text")} RETURNING 1)
{_INSERT_SQL}
SELECT %(key)s::text, {_TYPED_VALUES_SQL} WHERE NOT EXISTS (SELECT FROM updated){_OR_UPDATE_SQL}
""",  # noqa: S608 - constants
    without_lateral=f"""
{_INSERT_SQL}
VALUES (%(key)s, %(full_at)s, %(rate)s, %(taken_at)s, %(queue)s, %(starts)s){_OR_UPDATE_SQL}
""",
)
# If another writer commits between this statement's start and its lock, PostgreSQL checks the
# conditions again on that writer's version of the row.
_REPLACE_BUCKET: Final = Statement(
    f"""
UPDATE {{bucket}} SET (full_at, rate, taken_at, queue, starts) = ({_TYPED_VALUES_SQL})
WHERE ctid = {_find_bucket_sql("n.ctid", "%(key)s::text")}
  AND rate = %(old_rate)s::text AND starts = %(old_starts)s::text
  AND {{clock}} <= {{instant:until}} AND EXISTS (SELECT FROM {{locked:keys}})
RETURNING {{clock}} AS clock
""",  # noqa: S608 - constants
    ClockRow,
)


def save_buckets(session: Session, changed: Mapping[str, RateBucket]) -> None:
    """Store the buckets of keys that this transaction has locked."""
    rows = [_build_row(key, bucket) for key, bucket in changed.items()]
    session.executor.execute_many(_SAVE_BUCKET, rows)


def try_replace_bucket(
    session: Session, key: str, *, old: RateBucket, new: RateBucket, until: datetime
) -> datetime | None:
    """Lock a strict rate's key and replace its bucket in one statement, on PostgreSQL.

    Return the database's time. Return ``None`` and change nothing if the key is busy, if its bucket
    is no longer ``old``, or if ``until`` has passed.
    """
    expected = {"old_rate": old.rate, "old_starts": encode_starts(old.starts), "until": until}
    parameters = {**_build_row(key, new), **expected, "keys": [key]}
    rows = session.executor.fetch(_REPLACE_BUCKET, parameters)
    return session.record_database_time(rows[0].clock) if rows else None


def _build_row(key: str, bucket: RateBucket) -> dict[str, object]:
    return {**bucket._asdict(), "key": key, "starts": encode_starts(bucket.starts)}
