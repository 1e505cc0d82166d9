"""Selects the schedules that run in a harness, and aligns stored rows with its virtual time.

It also lets the harness handle closed owners.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime
from typing import Final, NamedTuple

from msgspec.structs import replace

from backwave_django.core.schedules.schedule import (
    DueSchedulesQuery,
    EnqueueRunsResult,
    ScheduleDecision,
    SchedulePage,
    ScheduleRow,
)
from backwave_django.core.schedules.transitions import plan_first_run
from backwave_django.jobs.declare.registry import registry
from backwave_django.jobs.schedules import deletion_listeners, schedules
from backwave_django.monitor.next_due import first_schedule_names, has_schedule
from backwave_django.store.owners.visits import read_next_visit_time
from backwave_django.store.schedules.rows import (
    SELECT_ALL_SCHEDULES,
    build_active_schedules_query,
    read_schedules,
    update_schedules,
)
from backwave_django.store.sql.statements import Statement
from backwave_django.testing.shortcuts import ShortcutStore
lazy from backwave_django.testing.walks import find_next_row_time, walk_inline

# A schedule that code has saved at run time has a ``shape``, and is read only when it is due. All
# other chosen schedules are always read.
_SELECT_CHOSEN_SCHEDULES: Final = build_active_schedules_query(
    "(s.name {any:chosen} OR s.wire_name {any:chosen}) AND (s.shape = '' OR s.next_at <= %(now)s)"
    " ORDER BY s.next_at, s.name"
)
# ``due_at = created_at`` means that the job was enqueued without a delay.
_BACKDATE_JOBS: Final = Statement(
    "UPDATE {job} SET due_at = %(now)s, created_at = %(now)s"
    " WHERE state IN ('scheduled', 'awaiting') AND due_at > %(now)s AND due_at = created_at"
)
_SELECT_UNFINISHED_JOB: Final = Statement(
    "SELECT 1 FROM {job} j WHERE j.state IN ('scheduled', 'awaiting', 'leased') LIMIT 1"
)
_SELECT_DELAYED_JOB: Final = Statement(
    "SELECT 1 FROM {job} j WHERE j.state IN ('scheduled', 'awaiting')"
    " AND (j.due_at <> j.created_at OR j.deadline IS NOT NULL) LIMIT 1"
)
_MAKE_VISITS_DUE: Final = Statement("UPDATE {closed_owner} SET visit_at = %(now)s")


class _ErasureRow(NamedTuple):
    erase_at: datetime


_SELECT_NEXT_ERASURE: Final = Statement(
    "SELECT erase_at FROM {closed_owner} WHERE erase_at > %(now)s ORDER BY erase_at LIMIT 1",
    _ErasureRow,
)


class HarnessStore(ShortcutStore):
    """The store of a test ``Harness``, which returns only the schedules that the test chose."""

    #: Names of schedules and job names of their job types. ``None`` stands for all.
    chosen: frozenset[str] | None = None
    #: The names that have matched a schedule, and so are not misspelt even if it is gone.
    _known_names: frozenset[str] = frozenset()

    def load_due_schedules(self, query: DueSchedulesQuery, *, now: datetime) -> SchedulePage:
        """Return the schedules that a pump should examine now, among those the test has chosen."""
        if self.chosen is None:
            return super().load_due_schedules(query, now=now)
        if not self.chosen:
            return SchedulePage(schedules=(), full=False, clock=self.clock())
        rows = read_schedules(self, _SELECT_CHOSEN_SCHEDULES, chosen=[*self.chosen], now=now)
        return SchedulePage(schedules=tuple(rows), full=False, clock=self.clock())

    def enqueue_runs(
        self, decisions: Sequence[ScheduleDecision], *, now: datetime
    ) -> EnqueueRunsResult:
        """Apply the decisions, but enqueue no walks, because ``walk_rows`` does their work."""
        return super().enqueue_runs([_without_walk(each) for each in decisions], now=now)

    def walk_rows(self) -> int:
        """Walk the chosen schedules with ``each``, and return how many jobs that has enqueued."""
        return walk_inline(self, self.chosen) if schedules.following_rows() else 0

    def find_next_row_time(self) -> datetime | None:
        """Return when a row of a chosen schedule next gets a run, or ``None``."""
        return find_next_row_time(self, self.chosen) if schedules.following_rows() else None

    def make_visits_due(self) -> bool:
        """Let the next pump visit all closed owners, which a real one may put off for a day.

        Return false if the last sweep has found no closed owner to visit. That runs no statement,
        so tests without owners pay nothing.
        """
        if read_next_visit_time(self) is None:
            return False
        self.executor.execute(_MAKE_VISITS_DUE, {"now": self.clock()})
        return True

    def find_next_erasure_time(self) -> datetime | None:
        """Return when an owner is next erased, or ``None``. This too goes by the last sweep."""
        if read_next_visit_time(self) is None:
            return None
        rows = self.executor.fetch(_SELECT_NEXT_ERASURE, {"now": self.clock()})
        return rows[0].erase_at if rows else None

    @contextmanager
    def watch_deletions(self) -> Iterator[None]:
        """Remember the names of the schedules that code deletes inside the block."""
        deletion_listeners.append(self._remember_name)
        try:
            yield
        finally:
            deletion_listeners.remove(self._remember_name)

    def _remember_name(self, name: str) -> None:
        self._known_names |= {name}

    def check_selected_schedules_exist(self) -> None:
        """Raise ``ValueError`` if a chosen schedule is misspelt, or is declared but not stored."""
        using = self.executor.using
        for name in sorted(set(self.chosen or ()) - self._known_names):
            if has_schedule(name, using=using):
                self._remember_name(name)
            elif not _is_job_type_without_declared_schedule(name):
                known = ", ".join(first_schedule_names(using=using)) or "none"
                raise ValueError(f"schedules={name!r}: no such schedule; stored schedules: {known}")

    def restart_schedules(self, *, only_later: bool) -> None:
        """Make schedules count from the virtual time, as if they had just been stored.

        With ``only_later``, those that were stored before that time stay as they are. A test's
        second harness passes that, so that it continues where the first has stopped.
        """
        now = self.clock()
        rows = read_schedules(self, SELECT_ALL_SCHEDULES)
        rows = [row for row in rows if row.created_at > now or not only_later]
        rows = [replace(row, created_at=now, resumed_at=None) for row in rows]
        update_schedules(self, [plan_first_run(row, now=now) for row in rows])

    def find_schedule_run_ahead(self) -> ScheduleRow | None:
        """Return a chosen schedule that has handled runs after the virtual time, if any has."""
        for row in read_schedules(self, SELECT_ALL_SCHEDULES):
            is_chosen = self.chosen is None or self.chosen & {row.name, row.spec.wire_name}
            if is_chosen and row.is_active and row.cursor and row.cursor > self.clock():
                return row
        return None

    def backdate_jobs(self) -> None:
        """Make jobs without a delay due, even if the virtual time is before their enqueue."""
        self.executor.execute(_BACKDATE_JOBS, {"now": self.clock()})

    def has_delayed_jobs(self) -> bool:
        """Return whether a waiting job has a delay, a due time or a deadline."""
        return bool(self.executor.fetch(_SELECT_DELAYED_JOB, {}))

    def has_unfinished_jobs(self) -> bool:
        """Return whether any job is waiting or running."""
        return bool(self.executor.fetch(_SELECT_UNFINISHED_JOB, {}))


def _without_walk(decision: ScheduleDecision) -> ScheduleDecision:
    if decision.expected_row.spec.is_walk:
        return replace(decision, scheduled_time=None, skipped=0)
    return decision


def _is_job_type_without_declared_schedule(name: str) -> bool:
    """Return whether ``name`` is a job type whose schedules can only come and go at run time."""
    is_job_type = registry.declared(name) is not None
    return is_job_type and all(spec.wire_name != name for spec in schedules.specs())
