"""The differential test's rules for whole workflows, with an observer of one job type."""

from collections import Counter
from copy import replace
from itertools import count
from typing import Any
from uuid import UUID

from hypothesis import strategies as st
from hypothesis.stateful import precondition, rule

from backwave_django import models
from backwave_django.core.lifecycle.job import NewJob
from backwave_django.core.lifecycle.observers import EndedJob
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES, JobState
from backwave_django.core.lifecycle.workflows import NewWorkflow, RetryScope
from tests.conformance.differential.machine import JobMachine, new_jobs
from tests.support import builders as b

OBSERVED_JOB_TYPE = "shop.once"


class CountingObservers:
    """Observes one job type. An observer job's ID encodes the ended job and how often it ended."""

    def __init__(self) -> None:
        self.states: frozenset[JobState] = TERMINAL_JOB_STATES - {JobState.EXPIRED}
        self._ends: Counter[UUID] = Counter()

    def jobs(self, ended: EndedJob) -> tuple[NewJob, ...]:
        if ended.wire_name != OBSERVED_JOB_TYPE:
            return ()
        self._ends[ended.job_id] += 1
        number = 10**9 * self._ends[ended.job_id] + ended.job_id.int
        without_tags = replace(ended, tags="")
        return (b.new_job(number, wire_name="shop.other", payload=repr(without_tags), due_at=None),)


class WorkflowMachine(JobMachine):
    """Everything that ``JobMachine`` does, with observers and workflows."""

    def __init__(self) -> None:
        super().__init__()
        models.Workflow._default_manager.all()._raw_delete("default")
        self.workflow_ids: list[UUID] = []
        for tables in (self.store_pair.reference.tables, self.store_pair.database):
            tables.settings = replace(tables.settings, observers=CountingObservers())

    @rule(batch=st.lists(new_jobs, min_size=2, max_size=5))
    def start(self, batch: list[dict[str, Any]]) -> None:
        workflow_id = b.uid(500 + len(self.workflow_ids))
        jobs: list[NewJob] = []
        for options in batch:
            siblings = [job.id for job in jobs]
            jobs.append(replace(self.new_job(options, siblings), workflow=workflow_id))
        workflow = NewWorkflow(id=workflow_id, name="flow", steps={"first": jobs[0].id})
        self.store_pair.run_on_both(lambda store: store.start_workflow(workflow, jobs))
        self.track_new_jobs(job.id for job in jobs)
        self.workflow_ids.append(workflow_id)

    @precondition(lambda self: self.workflow_ids)
    @rule(pick=st.integers(0, 30))
    def cancel_flow(self, pick: int) -> None:
        flow = self.flow(pick)
        self.store_pair.run_on_both(lambda s: s.cancel_workflow(flow, actor=b.ACTOR, now=self.now))

    @precondition(lambda self: self.workflow_ids)
    @rule(pick=st.integers(0, 30), scope=st.sampled_from(RetryScope))
    def retry_flow(self, pick: int, scope: RetryScope) -> None:
        flow = self.flow(pick)
        self.store_pair.run_on_both(
            lambda s: s.retry_workflow(flow, scope=scope, actor=b.ACTOR, now=self.now)
        )

    @precondition(lambda self: self.workflow_ids)
    @rule(pick=st.integers(0, 30))
    def restart_flow(self, pick: int) -> None:
        flow, first = self.flow(pick), 100_000 + 100 * next(self.numbers)

        def restart(store: Any) -> Any:
            ids = count(first)
            return store.restart_workflow(
                flow, new_id=lambda: b.uid(next(ids)), actor=b.ACTOR, now=self.now
            )

        result = self.store_pair.run_on_both(restart)
        self.track_new_jobs(result.jobs)
        if result.restarted_as is not None:
            self.workflow_ids.append(result.restarted_as)

    def flow(self, pick: int) -> UUID:
        known = [*self.workflow_ids, b.uid(404)]
        return known[-1 - pick % len(known)]
