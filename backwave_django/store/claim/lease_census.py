"""How a pump on PostgreSQL finds the leases among the many dead rows of a long transaction.

While any old transaction is open, the rows of ended leases stay in the table, and slow down each
count of running jobs. Limits need exact counts, so no shortcut may miss a lease.

A lease's ID therefore begins with the number of the transaction that has created it. A *census*
notes the transactions that have leases, and those that have not ended. Any lease that exists later
comes from one of these, or from a newer transaction, so a few ranges of the primary key contain
them all. That holds whatever the clocks say, and however old the census is. The random IDs of
earlier releases are in the last range.

A server may reuse numbers after a crash or a failover. Either ends all sessions, so a session that
has not taken a census does without the ranges.
"""

from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import Any, Final, NamedTuple
from uuid import UUID

from msgspec import field

from backwave_django.core.housekeeping import Pace
from backwave_django.store.claim.floors import MeasuredCost, SurveyPace, are_reads_slow
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement, fill_sql

#: The transaction's number has 20 hexadecimal digits, and the other 12 are random.
NEW_LEASE_ID_SQL: Final = """((SELECT lpad(to_hex(pg_current_xact_id()::text::bigint), 20, '0'))
    || right(gen_random_uuid()::text, 12))::uuid"""
_RANDOM_BITS: Final = 48
_LOWEST_ID: Final = UUID(int=0)
_HIGHEST_ID: Final = UUID(int=2**128 - 1)

#: The pause after a census is 400 times its cost, within the bounds of this ``Pace``.
_PACE: Final = Pace(400, min_pause=timedelta(milliseconds=250))
#: Behind a pooler, a pump's statements run in many sessions.
_MAX_SESSIONS: Final = 100

# Identifies a server session. Process IDs repeat after a restart, so the start time is included.
_SESSION_SQL: Final = "pg_backend_pid() || ' ' || date_part('epoch', pg_postmaster_start_time())"
# Defines ``leases``, the leases in the census's ranges of IDs. In a server session that has not
# taken a census (``is_session`` is false), one range covers all IDs instead.
_LEASES_IN_RANGES_SQL: Final = f"""
WITH known AS (SELECT {_SESSION_SQL} = ANY (%(sessions)s::text[]) AS is_session),
leases AS MATERIALIZED (
  SELECT l.* FROM (
    SELECT r.* FROM unnest(%(first_ids)s::uuid[], %(last_ids)s::uuid[]) AS r(first_id, last_id)
    WHERE (SELECT is_session FROM known)
    UNION ALL
    SELECT '{_LOWEST_ID}', '{_HIGHEST_ID}' WHERE NOT (SELECT is_session FROM known)) r
  CROSS JOIN LATERAL (
    SELECT l.id, l.job_id, l.queue, l.limit_key, l.pump_id, l.expires_at, l.cancel_requested,
      l.leader
    FROM {{lease}} l WHERE l.id BETWEEN r.first_id AND r.last_id OFFSET 0) l)
"""  # noqa: S608 - constants


class _CensusRow(NamedTuple):
    """The result of a census.

    ``transactions`` has the noted numbers, in hex and separated by spaces. No transaction from
    ``snapshot_xmax`` on had ended yet.
    """

    began: datetime
    transactions: str | None
    snapshot_xmax: int
    session: str
    ended: datetime


TAKE_CENSUS: Final = Statement(
    f"""{_LEASES_IN_RANGES_SQL}
SELECT {{clock}} AS began, (
    SELECT string_agg(t.number, ' ') FROM (
      SELECT replace(left(l.id::text, 23), '-', '') FROM leases l
      UNION SELECT to_hex(x::text::bigint) FROM pg_snapshot_xip(pg_current_snapshot()) x
      -- A snapshot does not list its own transaction.
      UNION SELECT to_hex(pg_current_xact_id_if_assigned()::text::bigint)) AS t(number)
  ) AS transactions,
  pg_snapshot_xmax(pg_current_snapshot())::text::bigint AS snapshot_xmax,
  {_SESSION_SQL} AS session, {{clock}} AS ended
""",  # noqa: S608 - constants
    _CensusRow,
)


class _Census(MeasuredCost):
    """The ranges of IDs that contain all leases, and the sessions in which that is certain."""

    first_ids: list[UUID] = field(default_factory=list)
    last_ids: list[UUID] = field(default_factory=list)
    sessions: list[str] = field(default_factory=list)
    taken_at: datetime | None = None

    @property
    def parameters(self) -> dict[str, object]:
        return {"first_ids": self.first_ids, "last_ids": self.last_ids, "sessions": self.sessions}

    def renew_if_due(self, session: Session, *, now: datetime) -> None:
        """Take a new census, unless the last one is recent.

        An old census is still correct, but its last range fills up with dead rows. ``abs`` keeps a
        clock that was set back from putting the renewal off.
        """
        if self.taken_at and abs(now - self.taken_at) < _PACE.pause_after(self.cost):
            return
        (row,) = session.executor.fetch(TAKE_CENSUS, self.parameters)
        numbers = {int(each, 16) for each in (row.transactions or "").split()}
        older = sorted(number for number in numbers if number < row.snapshot_xmax)
        # Each older transaction gets the range of IDs that begin with its number. One last range
        # covers all transactions from ``snapshot_xmax`` on.
        self.first_ids = [UUID(int=each << _RANDOM_BITS) for each in (*older, row.snapshot_xmax)]
        self.last_ids = [UUID(int=((each + 1) << _RANDOM_BITS) - 1) for each in older]
        self.last_ids.append(_HIGHEST_ID)
        self.sessions = list(dict.fromkeys((row.session, *self.sessions)))[:_MAX_SESSIONS]
        self.add_measurement(row.ended - row.began)
        self.taken_at = now


class LeaseQuery[R: tuple[Any, ...]]:
    """A SELECT in two forms with the same result. Its text calls the table ``{leases}``.

    ``of_table`` reads the table of leases as usual. ``of_ranges`` reads only the census's ranges of
    IDs, and falls back on the table in a server session that has not taken a census.
    """

    def __init__(self, text: str, rows: type[R], *, without_lateral: str = "") -> None:
        of_table, of_ranges = (fill_sql(text, leases=name) for name in ("{lease}", "leases"))
        self.of_table = Statement(
            of_table,
            rows,
            without_lateral=without_lateral and fill_sql(without_lateral, leases="{lease}"),
        )
        self.of_ranges = Statement(
            f"""{_LEASES_IN_RANGES_SQL}
SELECT * FROM ({of_ranges}) r WHERE (SELECT is_session FROM known)
UNION ALL
SELECT * FROM ({of_table}) t WHERE NOT (SELECT is_session FROM known)
""",  # noqa: S608 - constants
            rows,
        )

    def bind(
        self, session: Session, parameters: Mapping[str, object]
    ) -> tuple[Statement[R], Mapping[str, object]]:
        """Return the cheaper form, with its parameters. This may take a census first.

        The ranges are used only while the claim's surveys are slow, which suggests dead rows.
        """
        if not are_reads_slow(session):
            return self.of_table, parameters
        census = session.get_state(_Census)
        pace = session.get_state(SurveyPace)
        census.renew_if_due(session, now=session.last_clock or pace.measured_at)
        # The ranges cover all keys and pumps, and earlier releases fill the last one with dead
        # leases. A census reads the same ranges, so its cost is theirs. If that is high, both in
        # itself and compared with a survey, the index of one key or pump is the better way.
        if census.cost > max(session.tuning.slow_census, pace.cost / 4):
            return self.of_table, parameters
        return self.of_ranges, {**parameters, **census.parameters}
