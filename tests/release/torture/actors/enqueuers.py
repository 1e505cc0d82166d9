"""Client processes that enqueue single jobs, bulks and graphs, and roll some of them back."""

import os
import traceback
import uuid
from collections.abc import Callable, Sequence
from datetime import timedelta
from typing import Any, NoReturn

from django.db import connection, transaction

import backwave_django as backwave
from backwave_django.core.errors import UnknownParent
from backwave_django.core.lifecycle.job import EdgeMode, IfDuplicate, NewJob
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES
from backwave_django.jobs.ids import new_id
from backwave_django.models import Job
from backwave_django.store import default_store
from tests.release.torture import jobs
from tests.release.torture.actors.loops import (
    OUTAGE_ERRORS,
    Random,
    StopCondition,
    call_unless_outage,
    choose_weighted,
    paced_rounds,
    random_stream,
)
from tests.release.torture.journal import Journal

#: Each prefix of a unique key has one policy, so that the audit knows what must hold.
POLICY_BY_KEY_PREFIX = {
    "after-failure": IfDuplicate.ALLOW_AFTER_FAILURE,
    "reject": IfDuplicate.REJECT,
    "replace": IfDuplicate.REPLACE,
}
BEHAVIOUR_WEIGHTS = dict(
    zip(jobs.BEHAVIOURS, (30, 14, 8, 6, 8, 3, 3, 4, 3, 8, 4, 4, 8, 4), strict=True),
    refuse=2,
)
QUEUES = ("plain", "plain", "capped", "swing", "lazy")
#: The job names and payloads of jobs that no job type can run.
UNRUNNABLE_JOBS = (
    ("torture.never_heard_of", '{"args":[],"kwargs":{}}'),
    ("torture.work", '{"args":[],"kwargs":{"no_such":1}}'),
    ("torture.work", '{"args":'),
)

Handle = backwave.JobHandle[Any]


def is_backlog_below(backlog: int) -> bool:
    """Tell whether fewer than ``backlog`` jobs are live, so that the pumps can finish them all."""
    live = call_unless_outage(lambda: Job.objects.exclude(state__in=TERMINAL_JOB_STATES).count())
    return live is not None and live < backlog


class RolledBack(Exception):
    """Raised to leave a transaction without committing it."""


class Enqueuer:
    """One client. It writes each request and each response to the journal."""

    def __init__(
        self, name: str, rng: Random, *, backlog: int, with_fatal_jobs: bool = False
    ) -> None:
        self._name = name
        self._rng = rng
        self._backlog = backlog
        self._journal = Journal.current()
        self._number = 0
        self._recent_job_ids: list[uuid.UUID] = []
        self._waiting_job_ids: list[uuid.UUID] = []
        self._waiting_labels: set[str] = set()
        self._scenario_weights: dict[Callable[[], None], float] = {
            self.enqueue_single: 35,
            self.enqueue_bulk: 15,
            self.enqueue_in_transaction: 12,
            self.enqueue_and_roll_back: 10,
            self.enqueue_and_roll_back_savepoint: 4,
            self.enqueue_graph: 14,
            self.enqueue_late_child: 6,
            self.enqueue_workflow: 3,
            self.enqueue_unrunnable: 1.5,
            self.enqueue_in_line: 6,
            self.enqueue_debounced: 8,
            self.send_event: 6,
            self.enqueue_overrunning: 8,
            self.enqueue_items: 5,
            **({self.enqueue_fatal: 0.5} if with_fatal_jobs else {}),
        }

    def run(self, stop: StopCondition) -> None:
        """Enqueue until told to stop. Enqueue nothing while the backlog is full."""
        for _ in paced_rounds(stop, self._rng, max_pause=0.08):
            if not is_backlog_below(self._backlog):
                continue
            self._pending_labels: list[str] = []
            try:
                choose_weighted(self._rng, self._scenario_weights)()
            except UnknownParent:
                self._journal_pending(
                    "refused"
                )  # it was rolled back, or its commit was never confirmed
            except OUTAGE_ERRORS as error:
                self._journal_pending("unknown", error=repr(error))
                connection.close()
            except Exception as error:
                self._journal_pending("unknown", error=repr(error))
                self._journal.write("enqueue.broke", error=traceback.format_exc())
                connection.close()

    def _journal_pending(self, result: str, **extra: object) -> None:
        for label in self._pending_labels:
            self._journal.write(f"enqueue.{result}", label=label, **extra)

    def _journal_request(self, **details: object) -> str:
        """Journal a request before it is made, and return the new label of its job."""
        self._number += 1
        label = f"{self._name}-{self._number}"
        self._journal.write("enqueue.asked", label=label, **details)
        self._pending_labels.append(label)
        return label

    def _journal_commit(self, label: str, handle: Handle) -> None:
        self._pending_labels.remove(label)
        self._journal.write("enqueue.committed", label=label, job=handle.id, created=handle.created)
        self._recent_job_ids = [*self._recent_job_ids[-50:], handle.id]
        if label in self._waiting_labels:
            self._waiting_job_ids = [*self._waiting_job_ids[-8:], handle.id]

    def _draw_options(self, *, keyed: bool = True) -> dict[str, Any]:
        """Draw the options of one job. A tenth of the jobs get a unique key."""
        rng, options = self._rng, dict[str, Any]()
        if rng.random() < 0.2:
            options["delay"] = timedelta(seconds=rng.uniform(0, 2))
        if rng.random() < 0.15:
            options["deadline"] = timedelta(seconds=rng.choice((0.05, 0.5, 3.0)))
        if rng.random() < 0.3:
            options["priority"] = rng.choice((-100, -1, 1, 100))
        if keyed and rng.random() < 0.1:
            policy = rng.choice(list(POLICY_BY_KEY_PREFIX))
            options |= {
                "unique": f"{policy}-{rng.randrange(40)}",
                "if_duplicate": POLICY_BY_KEY_PREFIX[policy],
            }
        return options

    def _draw_job(
        self, **extra: Any
    ) -> tuple[str, backwave.BoundOptions[..., Any], tuple[Any, ...]]:
        """Draw a job. Return its label, its job type with options, and its arguments."""
        rng = self._rng
        act = choose_weighted(rng, BEHAVIOUR_WEIGHTS)
        options = self._draw_options()
        # A key always goes to the same job type, because any other would be refused.
        chooser = random_stream(0, options["unique"]) if "unique" in options else rng
        job_type = chooser.choice(jobs.JOB_TYPES)
        options |= extra
        if job_type in {jobs.work, jobs.once}:
            options["queue"] = rng.choice(QUEUES)
        label = self._journal_request(act=act, unique=options.get("unique"))
        if act == "wait":
            self._waiting_labels.add(label)
        seconds = round(rng.uniform(0.01, 0.25), 3)
        return label, job_type.options(tags={"label": label}, **options), (act, seconds)

    def _enqueue_random_jobs(self, count: int = 1, **extra: Any) -> list[tuple[str, Handle]]:
        drawn = [self._draw_job(**extra) for _ in range(count)]
        return [(label, bound.enqueue(*args)) for label, bound, args in drawn]

    def _journal_commits(self, enqueued: Sequence[tuple[str, Handle]]) -> None:
        for label, handle in enqueued:
            self._journal_commit(label, handle)

    def enqueue_single(self) -> None:
        """Enqueue one job outside of a transaction."""
        self._journal_commits(self._enqueue_random_jobs())

    def enqueue_overrunning(self) -> None:
        """Enqueue an exclusive job whose function outlasts its timeout and its retry's delay."""
        label = self._journal_request(act="sleep")
        options = {"timeout": 0.1, "retry": jobs.TWICE, "priority": 100, "tags": {"label": label}}
        bound = jobs.work.options(unique=f"reject-{label}", if_duplicate="reject", **options)
        self._journal_commit(label, bound.enqueue("sleep", 1.2))

    def enqueue_items(self) -> None:
        """Enqueue jobs of a batch for two shops. A few items fail, or spoil their call."""
        weights = {"return": 20, "reject": 1, "fail": 1, "flaky": 1, "give_up": 1}
        for _ in range(self._rng.randint(2, 12)):
            shop, act = self._rng.randrange(2), choose_weighted(self._rng, weights)
            label = self._journal_request(act=act)
            bound = jobs.index.options(tags={"label": label})
            self._journal_commit(label, bound.enqueue([(shop, act)], shop))

    def enqueue_bulk(self) -> None:
        """Enqueue many jobs in one statement."""
        act, options = (
            choose_weighted(self._rng, BEHAVIOUR_WEIGHTS),
            self._draw_options(keyed=False),
        )
        count = self._rng.choice((2, 5, 20, 60))
        # The label is an option, and options apply to the whole bulk. So all its jobs share one.
        label = self._journal_request(act=act, bulk=count)
        bound = jobs.work.options(tags={"label": label}, queue=self._rng.choice(QUEUES), **options)
        handles = bound.enqueue_many([(act, 0.02)] * count)
        self._pending_labels.remove(label)
        ids = [handle.id for handle in handles]
        self._journal.write("enqueue.committed", label=label, jobs=ids, created=True)

    def enqueue_in_transaction(self) -> None:
        """Enqueue some jobs in a transaction that commits."""
        with transaction.atomic():
            enqueued = self._enqueue_random_jobs(self._rng.randrange(2, 6))
        self._journal_commits(enqueued)

    def enqueue_and_roll_back(self) -> None:
        """Enqueue some jobs in a transaction that is rolled back."""
        try:
            with transaction.atomic():
                self._enqueue_random_jobs(self._rng.randrange(1, 5))
                _roll_back()
        except RolledBack:
            self._journal_pending("rolled_back")

    def enqueue_and_roll_back_savepoint(self) -> None:
        """Enqueue some jobs outside, and some inside, a savepoint that is rolled back."""
        with transaction.atomic():
            kept = self._enqueue_random_jobs(2)
            inside = len(self._pending_labels)
            try:
                with transaction.atomic():
                    self._enqueue_random_jobs(2)
                    _roll_back()
            except RolledBack:
                lost, self._pending_labels = (
                    self._pending_labels[inside:],
                    self._pending_labels[:inside],
                )
            # If the savepoint could not be rolled back, Django rolls back everything, silently.
            if transaction.get_rollback():
                lost, kept, self._pending_labels = [*lost, *self._pending_labels], [], []
        for label in lost:
            self._journal.write("enqueue.rolled_back", label=label)
        self._journal_commits(kept)

    def enqueue_graph(self) -> None:
        """Enqueue parents, children and grandchildren, one by one in a transaction."""
        with transaction.atomic():
            enqueued = self._enqueue_random_jobs(self._rng.randrange(1, 4))
            for _ in range(self._rng.randrange(1, 5)):
                parents = self._rng.sample(enqueued, min(len(enqueued), self._rng.randrange(1, 3)))
                enqueued += self._enqueue_child([handle.id for _label, handle in parents])
        self._journal_commits(enqueued)

    def enqueue_late_child(self) -> None:
        """Enqueue a child of jobs that were committed earlier, and may be ending right now."""
        if self._recent_job_ids:
            count = min(len(self._recent_job_ids), self._rng.randrange(1, 3))
            self._journal_commits(
                self._enqueue_child(self._rng.sample(self._recent_job_ids, count))
            )

    def _enqueue_child(self, parents: Sequence[uuid.UUID]) -> list[tuple[str, Handle]]:
        mode = self._rng.choice((EdgeMode.ON_SUCCESS, EdgeMode.ON_SUCCESS, EdgeMode.ON_ANY))
        return self._enqueue_random_jobs(after=list(parents), after_mode=mode)

    def enqueue_workflow(self) -> None:
        """Enqueue a chain of jobs as one named workflow."""
        enqueued: list[tuple[str, Handle]] = []
        with backwave.workflow("torture") as flow:
            for _ in range(3):
                act = choose_weighted(self._rng, BEHAVIOUR_WEIGHTS)
                label = self._journal_request(act=act)
                bound = jobs.work.options(tags={"label": label})
                enqueued.append(
                    (label, flow.add(bound.s(act, 0.02), after=[h for _t, h in enqueued[-1:]]))
                )
        for label, handle in enqueued:
            self._pending_labels.remove(label)
            self._journal.write("enqueue.committed", label=label, job=handle.id, created=True)

    def enqueue_in_line(self) -> None:
        """Enqueue a job that waits in line under a key that all clients use."""
        key = f"line-{self._rng.randrange(6)}"
        ((label, handle),) = self._enqueue_random_jobs(
            unique=key, if_duplicate=IfDuplicate.WAIT, delay=0
        )
        self._journal_commit(label, handle)

    def enqueue_debounced(self) -> None:
        """Enqueue under this process's debounced key. The next change may replace its label."""
        label, key = self._journal_request(act="change"), f"change-{os.getpid()}"
        handle = jobs.reindex.options(tags={"label": label}).enqueue(key, self._number)
        self._pending_labels.remove(label)
        self._journal.write("change.committed", key=key, number=self._number, job=handle.id)

    def send_event(self) -> None:
        """Send an event to a job that waits for it, has waited, or will wait."""
        if self._waiting_job_ids:
            job_id, self._number = self._rng.choice(self._waiting_job_ids), self._number + 1
            value = f"{self._name}-{self._number}"
            result = backwave.JobHandle(job_id).send("go", value).result
            self._journal.write("event.sent", job=job_id, value=value, result=result)

    def enqueue_fatal(self) -> None:
        """Enqueue a job that kills any process that runs it."""
        label = self._journal_request(act="die")
        self._journal_commit(label, jobs.fatal.options(tags={"label": label}).enqueue())

    def enqueue_unrunnable(self) -> None:
        """Insert a job with an unknown type, wrong arguments or a broken payload."""
        wire_name, payload = self._rng.choice(UNRUNNABLE_JOBS)
        label = self._journal_request(act="raw")
        job = NewJob(
            id=new_id(),
            wire_name=wire_name,
            queue="plain",
            payload=payload,
            tags=f'{{"label": "{label}"}}',
        )
        (answer,) = default_store().enqueue([job])
        self._journal_commit(label, backwave.JobHandle(answer.id, created=answer.created))


def _roll_back() -> NoReturn:
    raise RolledBack
