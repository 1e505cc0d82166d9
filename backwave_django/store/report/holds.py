"""Stores the holds that attempts have asked for; see ``core.limits.holds``.

A limit key has one row, with the end of its longest hold. The row also has the times of the key's
outage. The outcomes that wait for the end of an outage get its key, so that an operator who lifts
the hold can make their jobs due.
"""

from collections.abc import Sequence
from datetime import datetime
from typing import Final, NamedTuple

from backwave_django.core.lifecycle.outcomes import Outcome
from backwave_django.core.limits.holds import Outage, extend_outage, find_awaited_outage
from backwave_django.store.sql.session import Session
from backwave_django.store.sql.statements import Statement


class HoldRow(NamedTuple):
    """The times of a key's last hold."""

    until: datetime
    outage_began_at: datetime | None
    outage_until: datetime | None

    @property
    def outage(self) -> Outage | None:
        """The key's last outage, even if it is over."""
        if self.outage_began_at is None or self.outage_until is None:
            return None
        return Outage(self.outage_began_at, self.outage_until)


LOCK_HOLD: Final = Statement(
    "SELECT h.until, h.outage_began_at, h.outage_until FROM {hold} h"
    " WHERE h.key = %(key)s {lock:h}",
    HoldRow,
)
_UPSERT_HOLD: Final = Statement(
    """
INSERT INTO {hold} ({name:key}, job_id, until) VALUES (%(key)s, %(job)s, %(until)s)
{or_update:key}
  job_id = CASE WHEN {new:until} > {hold}.until THEN {new:job_id} ELSE {hold}.job_id END,
  until = CASE WHEN {new:until} > {hold}.until THEN {new:until} ELSE {hold}.until END
"""
)
_UPDATE_OUTAGE: Final = Statement(
    "UPDATE {hold} SET outage_began_at = %(began_at)s, outage_until = %(held_until)s"
    " WHERE {name:key} = %(key)s"
)
# The job is locked, and its ``run`` is that of the outcome that has just been recorded.
_MARK_OUTCOME: Final = Statement(
    "UPDATE {outcome} SET outage_key = %(key)s"
    " WHERE job_id = %(job)s AND run = (SELECT j.run FROM {job} j WHERE j.id = %(job)s)"
)


def save_holds(session: Session, applied: Sequence[Outcome]) -> None:
    """Store the holds that recorded outcomes request, in key order, which avoids deadlocks."""
    executor = session.executor
    # The jobs of one batch call make equal requests, of which one is enough.
    requests = {
        (hold, outcome.started_at, outcome.finished_at): (hold, outcome)
        for outcome in applied
        for hold in outcome.holds
    }
    for hold, outcome in sorted(requests.values(), key=lambda request: request[0].key):
        until = outcome.finished_at + hold.delay
        executor.execute(_UPSERT_HOLD, {"key": hold.key, "until": until, "job": outcome.job_id})
        if hold.is_outage:
            (row,) = executor.fetch(LOCK_HOLD, {"key": hold.key})
            outage = extend_outage(
                row.outage,
                started_at=outcome.started_at,
                finished_at=outcome.finished_at,
                until=until,
            )
            executor.execute(_UPDATE_OUTAGE, {"key": hold.key, **outage._asdict()})
    for outcome in applied:
        if key := find_awaited_outage(outcome.holds):
            executor.execute(_MARK_OUTCOME, {"key": key, "job": outcome.job_id})
