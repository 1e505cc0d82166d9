"""Schedules in a harness: which of them run, and from when they count."""

from __future__ import annotations

import sys

from msgspec.structs import replace

from backwave_django.core.schedules.schedule import ScheduleRow, SchedulesAnswer
from backwave_django.core.schedules.transitions import restart
from backwave_django.monitor.next_due import list_schedule_names
from backwave_django.store.schedules.rows import read_active_schedules, update_schedules
from backwave_django.store.store import DatabaseStore


class HarnessStore(DatabaseStore):
    """A store that shows its pump only the schedules that the test has chosen."""

    #: Names of schedules and wire names of their job types. ``None`` stands for all.
    chosen: frozenset[str] | None = None

    def load_schedules(self, *, after: str, limit: int) -> SchedulesAnswer:
        """Return the next of the chosen schedules."""
        if self.chosen is None:
            return super().load_schedules(after=after, limit=limit)
        rows = [row for row in self._active(after) if self.chosen & _names(row)][:limit]
        return SchedulesAnswer(schedules=tuple(rows), full=len(rows) == limit, clock=self.clock())

    def check_chosen(self) -> None:
        """Raise ``ValueError`` if the test has chosen a schedule that is not stored."""
        if not self.chosen:
            return
        stored = list_schedule_names(using=self.executor.using)
        for name in sorted(self.chosen.difference(*stored)):
            known = ", ".join(sorted(name for name, _wire_name in stored)) or "none"
            raise ValueError(f"schedules={name!r}: no such schedule; stored schedules: {known}")

    def restart_later_schedules(self) -> None:
        """Let schedules that were stored after the virtual time count from that time."""
        now = self.clock()
        later = [row for row in self._active() if row.created_at > now]
        update_schedules(self, [restart(replace(row, created_at=now), now=now) for row in later])

    def _active(self, after: str = "") -> list[ScheduleRow]:
        return read_active_schedules(self, after=after, limit=sys.maxsize)


def _names(row: ScheduleRow) -> set[str]:
    return {row.name, row.spec.wire_name}
