"""The jobs that are in the right state for an action, but that it would not change.

One request acts on a limited number of jobs, so the user may have to repeat an action. Unless such
jobs are left out, they inflate its count, and each repetition takes the same first jobs again.
"""

from collections.abc import Mapping
from datetime import datetime
from typing import Any, Final

from django.db.models import Q
from django.http import HttpRequest

lazy from backwave_django.monitor.jobs.open_waits import has_open_wait_condition

_SESSION_KEY: Final = "backwave-unfinished-move"


def run_now_skips(*, now: datetime) -> Q:
    """Match the jobs that are due already, or that would only go on waiting."""
    return Q(due_at__lte=now) | has_open_wait_condition()


def move_skips(*, queue: str | None, priority: int | None) -> Q:
    """Match the jobs that already have this queue and priority. ``None`` stands for any."""
    stored = {"queue": queue, "priority": None if priority is None else -priority}
    return Q(**{column: value for column, value in stored.items() if value is not None})


class MoveProgress:
    """The queue and priority of a user's last move in this list, if more jobs were left to move.

    A confirmation page counts its jobs before the user has chosen the new queue and priority. So
    the session remembers the last ones, and the next page leaves out the jobs that have them.
    """

    def __init__(self, request: HttpRequest) -> None:
        self._session = request.session
        self._list_url = request.get_full_path()

    @property
    def values(self) -> Mapping[str, Any]:
        """The ``queue`` and the ``priority``, or nothing if no move is unfinished."""
        list_url, values = self._session.get(_SESSION_KEY, ("", {}))
        return values if list_url == self._list_url else {}

    def record(self, *, queue: str | None, priority: int | None, has_more: bool) -> None:
        """Remember a move until it has reached all jobs."""
        if has_more:
            self._session[_SESSION_KEY] = (self._list_url, {"queue": queue, "priority": priority})
        else:
            self._session.pop(_SESSION_KEY, None)
