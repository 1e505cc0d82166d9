"""The row class and the SQL that ``survey`` and ``partial_survey`` share.

Keyed jobs get other rows than plain ones.
"""

from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import NamedTuple

from backwave_django.store.claim.indexes import JOBS_BY_SHELF
from backwave_django.store.sql.blocking import MAY_QUEUE_START


class SurveyRow(NamedTuple):
    """A queue that is not paused, with one priority of its plain or its keyed jobs, if it has any.

    ``limited`` means that an operator has set a limit or a window. ``hours`` is that window. No due
    job is later than ``last_due``, which is ``None`` if none is due. ``next_due`` is the first due
    time in the future. ``any_type_pause`` means that some job type is paused, or still has jobs to
    get back from a pause. Shelved jobs count only in ``last_shelf``, the queue's highest shelf.
    ``began`` and ``clock`` are the server's time before and after it read the row.
    """

    name: str
    limited: bool
    hours: str | None
    last_shelf: int | None
    is_keyed: bool
    priority: int | None
    last_due: datetime | None
    next_due: datetime | None
    any_type_pause: bool
    clock: datetime
    began: datetime


def measure_cost(rows: Sequence[SurveyRow]) -> timedelta:
    """Return how long the server took to read the rows of one survey, without planning it."""
    return rows[-1].clock - min(row.began for row in rows) if rows else timedelta(0)


def last_shelf_sql(queue: str, *, first_shelf: str = "0") -> str:
    """Return the subquery for a queue's highest shelf, if it is at least ``first_shelf``."""
    return f"""(SELECT j.shelf FROM {JOBS_BY_SHELF}
    AND j.queue = {queue} AND j.shelf >= {first_shelf} ORDER BY j.shelf DESC LIMIT 1)"""  # noqa: S608 - constants


def served_queues_sql(*, first_shelf: str = "0") -> str:
    """Return the SELECT of those ``queues`` that are not paused."""
    return f"""
  SELECT {{clock}} AS began, s.value AS name, q."window" IS NOT NULL
      OR EXISTS (SELECT 1 FROM {{limit}} c WHERE c.key = {{key_of:s.value}}) AS limited,
    q."window" AS hours, {last_shelf_sql("s.value", first_shelf=first_shelf)} AS last_shelf
  FROM {{texts:queues}} LEFT JOIN {{queue}} q ON q.name = s.value
  WHERE {MAY_QUEUE_START}"""  # noqa: S608 - constants
