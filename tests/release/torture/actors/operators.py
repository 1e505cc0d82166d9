"""A simulated operator, who performs admin actions without pause."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any
from uuid import UUID

from django.db import connection, transaction
from django.db.models import QuerySet

import backwave_django as backwave
from backwave_django import operations
from backwave_django.core.actions import ActionAnswer, Actor
from backwave_django.core.lifecycle.states import REQUEUEABLE_STATES, TERMINAL_JOB_STATES
from backwave_django.models import Job, Pump
from backwave_django.monitor import database_clock
from tests.release.torture import jobs
from tests.release.torture.actors.enqueuers import is_backlog_below
from tests.release.torture.actors.loops import (
    OUTAGE_ERRORS,
    Random,
    StopCondition,
    choose_weighted,
    paced_rounds,
)
from tests.release.torture.journal import Journal

PAUSABLE_QUEUES = ("plain", "swing", "lazy")
TENANT_LIMIT_KEYS = ("torture.tenant-0", "torture.tenant-1", "torture.tenant-2")
#: The actor's name, which identifies this operator's rows in the audit log.
OPERATOR_NAME = "torturer"
SAVED_SCHEDULE = "torture-saved"


def save_schedule() -> None:
    """Save the same schedule again, as an application does each time a profile is saved.

    The audit of scheduled runs covers its jobs.
    """
    backwave.save_schedule(SAVED_SCHEDULE, every=1, job=jobs.tick, no_overlap=True)


class Operator:
    """One operator. Each action has a unique reason, and is written to the journal."""

    def __init__(self, name: str, rng: Random, *, backlog: int) -> None:
        self._name = name
        self._rng = rng
        self._backlog = backlog
        self._journal = Journal.current()
        self._number = 0
        self._action_weights: dict[Callable[[], None], float] = {
            self.cancel: 30,
            self.requeue: 25,
            self.rerun: 20,
            self.deny_or_ask_again: 20,
            self.run_now: 10,
            self.pause_and_resume: 12,
            self.limit_queue: 8,
            self.limit_key: 8,
            self.drain: 2,
            self.cancel_or_requeue_many: 5,
            save_schedule: 10,
            self.close_owner: 8,
        }

    def run(self, stop: StopCondition) -> None:
        """Act until told to stop."""
        self._stop = stop
        for _ in paced_rounds(stop, self._rng, max_pause=0.25):
            self._label = ""
            try:
                choose_weighted(self._rng, self._action_weights)()
            except OUTAGE_ERRORS as error:
                self._journal_failure(error)
            except Exception as error:
                self._journal_failure(error)
                self._journal.write("operator.broke", error=repr(error))

    def _journal_failure(self, error: Exception) -> None:
        if self._label:
            self._journal.write("operator.failed", label=self._label, error=repr(error))
        connection.close()

    def _perform_and_journal(
        self, action: str, targets: Sequence[object], operation: Callable[[Actor, Any], Any]
    ) -> Any:
        """Perform one action, and journal the request and the response."""
        self._number += 1
        self._label = f"{self._name}-{self._number}"
        actor = Actor(name=OPERATOR_NAME, source="code", reason=self._label)
        now = database_clock()
        names = [str(target) for target in targets]
        self._journal.write("operator.asked", label=self._label, action=action, targets=names)
        answer = operation(actor, now)
        if action == "set_limit" and not answer:
            names = []  # Nothing has changed, so the audit log must have no entry.
        results = (
            [job_result.result.value for job_result in answer] if isinstance(answer, tuple) else []
        )
        self._journal.write(
            "operator.answered", label=self._label, action=action, targets=names, results=results
        )
        return answer

    def _pick_job_ids(self, rows: QuerySet[Job], maximum: int) -> list[UUID]:
        ids = list(rows.order_by("-id").values_list("id", flat=True)[:300])
        return self._rng.sample(ids, min(len(ids), self._rng.randrange(1, maximum + 1)))

    def _perform_on_jobs(
        self,
        action: str,
        ids: Sequence[UUID],
        operation: Callable[..., tuple[ActionAnswer, ...]],
    ) -> None:
        if ids:
            self._perform_and_journal(
                action, ids, lambda actor, now: operation(ids, actor=actor, now=now)
            )

    def cancel(self) -> None:
        """Cancel some live jobs. Some will have ended by then."""
        ids = self._pick_job_ids(Job.objects.exclude(state__in=TERMINAL_JOB_STATES), 10)
        self._perform_on_jobs("cancel", ids, operations.cancel)

    def requeue(self) -> None:
        """Requeue some ended jobs."""
        if is_backlog_below(self._backlog):
            ids = self._pick_job_ids(Job.objects.filter(state__in=REQUEUEABLE_STATES), 8)
            self._perform_on_jobs("requeue", ids, operations.requeue)

    def rerun(self) -> None:
        """Rerun some succeeded jobs."""
        if is_backlog_below(self._backlog):
            names = [kind.wire_name for kind in (*jobs.JOB_TYPES, jobs.tick, jobs.reindex)]
            ids = self._pick_job_ids(Job.objects.filter(state="succeeded", wire_name__in=names), 8)
            self._perform_on_jobs(
                "rerun", ids, lambda ids, **how: tuple(operations.on_jobs("rerun", ids, **how))
            )

    def deny_or_ask_again(self) -> None:
        """Requeue denied jobs without their events. If there are none, deny a new job."""
        denied = Job.objects.filter(wire_name=jobs.approve.wire_name, state__in=REQUEUEABLE_STATES)
        if runs := dict(denied.values_list("id", "run")):
            self._perform_on_jobs("requeue", list(runs), partial(self._ask_again, runs))
            return
        self._number += 1
        label = f"{self._name}-{self._number}"
        self._journal.write("enqueue.asked", label=label, act="return")
        with transaction.atomic():
            handle = jobs.approve.options(tags={"label": label}, priority=100).enqueue()
            handle.send("approval", "no")
        self._journal.write("enqueue.committed", label=label, job=handle.id, created=True)

    def _ask_again(
        self, runs: dict[UUID, int], ids: Sequence[UUID], **how: Any
    ) -> tuple[ActionAnswer, ...]:
        answers = operations.requeue(ids, from_beginning=True, drop_events=True, **how)
        for job_id in (answer.job_id for answer in answers if answer.result.changed):
            self._journal.write("approval.dropped", job=job_id, run=runs[job_id])
        return answers

    def run_now(self) -> None:
        """Make some scheduled jobs due."""
        ids = self._pick_job_ids(Job.objects.filter(state="scheduled"), 8)
        self._perform_on_jobs("run_now", ids, operations.run_now)

    def cancel_or_requeue_many(self) -> None:
        """Cancel or requeue jobs in any state, like an operator who selects all."""
        ids = self._pick_job_ids(Job.objects.all(), 200)
        if is_backlog_below(self._backlog) and self._rng.random() < 0.5:
            self._perform_on_jobs("requeue", ids, operations.requeue)
        else:
            self._perform_on_jobs("cancel", ids, operations.cancel)

    def pause_and_resume(self) -> None:
        """Pause a queue for a moment."""
        queue = self._rng.choice(PAUSABLE_QUEUES)
        self._perform_and_journal(
            "pause", [queue], lambda a, now: operations.pause(queue, actor=a, now=now)
        )
        self._stop.pause(self._rng.uniform(0.2, 1.2))
        self._perform_and_journal(
            "resume", [queue], lambda a, now: operations.resume(queue, actor=a, now=now)
        )

    def close_owner(self) -> None:
        """Close a new owner that has work, and then enqueue more of it. Nobody reopens it."""
        if not is_backlog_below(self._backlog):
            return
        owner = f"customer-{self._name}-{self._number}"
        for _ in range(3):
            self._enqueue_owned(owner, delay=self._rng.uniform(0, 0.3))
        self._stop.pause(self._rng.uniform(0, 0.2))
        self._perform_and_journal(
            "close", [owner], lambda actor, _: operations.close_owner(owner, actor=actor)
        )
        self._journal.write("owner.late", job=self._enqueue_owned(owner))
        self._enqueue_owned(owner, even_if_closed=True)

    def _enqueue_owned(self, owner: str, **options: Any) -> UUID:
        self._number += 1
        label = f"{self._name}-{self._number}"
        self._journal.write("enqueue.asked", label=label, act="sleep")
        bound = jobs.work.options(tags={"label": label}, owner=owner, priority=100, **options)
        handle = bound.enqueue("sleep", 0.2)
        self._journal.write("enqueue.committed", label=label, job=handle.id, created=True)
        return handle.id

    def limit_queue(self) -> None:
        """Change the concurrency limit of a queue."""
        limit = self._rng.choice((None, 0, 1, 2, 5))
        self._perform_and_journal(
            "set_limit",
            ["swing"],
            lambda a, now: operations.set_limit("queue:swing", number=limit, actor=a, now=now),
        )

    def limit_key(self) -> None:
        """Change the concurrency limit of a key."""
        key, limit = self._rng.choice(TENANT_LIMIT_KEYS), self._rng.choice((None, 1, 3))
        self._perform_and_journal(
            "set_limit",
            [key],
            lambda a, now: operations.set_limit(key, number=limit, actor=a, now=now),
        )

    def drain(self) -> None:
        """Ask a pump to drain."""
        ids = list(Pump.objects.filter(stopped_at=None).values_list("id", flat=True))
        if ids:
            pump = self._rng.choice(ids)
            self._perform_and_journal(
                "drain", [pump], lambda a, now: operations.drain(pump, actor=a, now=now)
            )
