"""The differential test's rules for schedules, in addition to those for their jobs."""

from collections.abc import Callable
from datetime import timedelta
from typing import Any
from uuid import UUID

from hypothesis import strategies as st
from hypothesis.stateful import initialize, rule

from backwave_django.core.actions import ScheduleActionResult
from backwave_django.core.contract import Store
from backwave_django.core.schedules.rules import ScheduleRule
from backwave_django.core.schedules.schedule import (
    CatchUp,
    DueSchedulesQuery,
    ScheduleDecision,
    ScheduleSpec,
    decide_schedule_run,
)
from tests.conformance.differential.machine import DifferentialMachine
from tests.support import builders as b

DUE_SCHEDULES_QUERY = DueSchedulesQuery(limit=10, known=())
names = st.sampled_from(("Tidy", "nightly", "tidy"))
specs = st.builds(
    lambda name, rule, **options: b.schedule_spec(name, rule=rule, **options),
    names,
    st.sampled_from(
        (
            *(ScheduleRule(every_seconds=seconds) for seconds in (1.0, 60.0, 3600.0)),
            *(
                ScheduleRule(cron="*/5 * * * *"),
                ScheduleRule(cron="30 2 * * *", timezone="Europe/Zurich"),
            ),
        )
    ),
    catch_up=st.sampled_from(CatchUp),
    no_overlap=st.booleans(),
    priority=st.sampled_from((0, 50)),
    tags=st.sampled_from(("{}", '{"a": "1"}')),
)


class ScheduleMachine(DifferentialMachine):
    """Declares, runs, edits and pauses schedules, while their jobs are claimed and reported."""

    def __init__(self) -> None:
        super().__init__()
        self.earlier: list[ScheduleDecision] = []

    @initialize(declared=st.lists(specs, min_size=1, max_size=3, unique_by=lambda s: s.name))
    def begin(self, declared: list[ScheduleSpec]) -> None:
        """Declare some schedules, so that runs are due from the first step on."""
        self.declare_all(declared, only_missing=False)

    @rule(
        declared=st.lists(specs, max_size=3, unique_by=lambda s: s.name),
        only_missing=st.booleans(),
    )
    def declare(self, declared: list[ScheduleSpec], *, only_missing: bool) -> None:
        self.declare_all(declared, only_missing=only_missing)

    def declare_all(self, declared: list[ScheduleSpec], *, only_missing: bool) -> None:
        self.store_pair.run_on_both(
            lambda store: store.declare_schedules(
                declared, owner="shop", only_missing=only_missing, now=self.now
            )
        )

    @rule(span=st.sampled_from((b.SECOND, b.MINUTE, b.HOUR, b.DAY)), late=st.booleans())
    def run_due_schedules(self, span: timedelta, *, late: bool) -> None:
        """Load due schedules and enqueue their runs. A ``late`` pump applies outdated decisions."""
        self.store_pair.pass_time(span)
        loaded = self.store_pair.run_on_both(
            lambda store: store.load_due_schedules(DUE_SCHEDULES_QUERY, now=self.now),
            lambda page: (
                set(page.schedules),
                page.next_at,
                page.has_non_runtime_schedules,
            ),
        )
        candidates = [
            decide_schedule_run(schedule, now=self.now)
            for schedule in sorted(loaded.schedules, key=lambda row: row.name)
        ]
        decisions = [decision for decision in candidates if decision is not None]
        if late:
            decisions, self.earlier = self.earlier, decisions
        self.track_new_jobs(self.store_pair.enqueue_runs(decisions))

    @rule(which=st.integers(0, 7), name=names, spec=specs)
    def run_operator_action(self, which: int, name: str, spec: ScheduleSpec) -> None:
        audit: dict[str, Any] = {"actor": b.ACTOR, "now": self.now}
        actions: tuple[Callable[[Store], ScheduleActionResult], ...] = (
            lambda store: store.save_schedule(spec, **audit),
            lambda store: store.delete_schedule(name, **audit),
            lambda store: store.trigger_schedule(name, **audit),
            lambda store: store.pause_schedule(name, **audit),
            lambda store: store.resume_schedule(name, **audit),
            lambda store: store.acknowledge_schedule(name, **audit),
            lambda store: store.save_runtime_schedule(spec, owner="saved", now=self.now),
            lambda store: store.delete_runtime_schedule(name, owner="saved"),
        )
        job_ids: list[UUID] = self.store_pair.run_schedule_action(actions[which])
        self.track_new_jobs(job_ids)
