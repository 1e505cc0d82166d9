"""The state machine that drives a database store and the reference store through one sequence.

Hypothesis chooses the rules and their arguments. Each choice is valid whatever came before, so a
sequence stays valid when it is shrunk.
"""

from collections.abc import Callable, Iterable
from datetime import datetime, timedelta
from itertools import count
from typing import Any, ClassVar
from uuid import UUID

from django.db import connection
from hypothesis import strategies as st
from hypothesis.stateful import (
    RuleBasedStateMachine,
    initialize,
    invariant,
    precondition,
    rule,
)

from backwave_django import models
from backwave_django.core.contract import ClaimRequest, Store
from backwave_django.core.lifecycle.checkpoints import Checkpoint, FailureCounts
from backwave_django.core.lifecycle.job import LINE_POLICIES, EdgeMode, IfDuplicate, NewJob
from backwave_django.core.lifecycle.leases import PumpHealth, PumpStatus
from backwave_django.core.lifecycle.outcomes import UnroutableReason
from backwave_django.core.lifecycle.retries import Retry, RetryPolicies
from backwave_django.core.lifecycle.states import Cause
from backwave_django.core.limits.keys import DeclaredLimits, LimitChange, LimitSpec, LimitTable
from backwave_django.core.limits.rates import Rate
from backwave_django.core.store_settings import StoreSettings
from backwave_django.models.owner import ClosedOwner
from backwave_django.store.sql.executor import Executor
from tests.conformance.differential.store_pair import (
    LeasePair,
    MakeOutcome,
    StorePair,
    action_summaries,
    sweep_summary,
)
from tests.support import builders as b

TICK = timedelta(microseconds=1)
SPANS = (TICK, b.SECOND, 10 * b.SECOND, 30 * b.SECOND, b.MINUTE, 5 * b.MINUTE, b.HOUR, 8 * b.DAY)
PUMPS = (b.PUMP, b.OTHER_PUMP)
RETRIES = RetryPolicies(
    default=Retry(max_attempts=2, initial=b.SECOND, multiplier=2.0, jitter=0.5),
    own={"shop.once": b.ONCE},
    at_most_once=frozenset({"shop.once"}),
)

spans = st.sampled_from((timedelta(0), *SPANS))
maybe_spans = st.none() | spans
queues = st.sampled_from(("default", "mail"))
queue_lists = st.sampled_from((("default",), ("mail",), ("default", "mail"), ("mail", "default")))
keys = st.sampled_from((None, None, None, "Key", "key", "key:1"))
shares = st.sampled_from(("", "", "acme", "Acme", "z"))
RATES = ("1/second", "2/3 seconds", "7/minute", "2/minute strict")
rates = st.none() | st.sampled_from(RATES).map(Rate.parse)
limit_targets = st.sampled_from(
    ("Key", "key", "key:1", "key*", "k*", "*", "queue:default", "queue:default", "queue:mail")
)
windows = st.none() | st.sampled_from(
    ("always", "00:00-00:01 UTC", "00:30-01:30 UTC", "Sun-Tue 23:00-12:00; Wed 01:00-02:00 UTC")
)
pumps = st.sampled_from(PUMPS)
pick_lists = st.lists(st.integers(0, 30), max_size=4)
nonempty_picks = st.lists(st.integers(0, 30), min_size=1, max_size=3)
small_limits = st.sampled_from((1, 2, 100))
concurrency_limits = st.none() | st.integers(0, 3)

new_jobs = st.fixed_dictionaries(
    {},
    optional={
        "wire_name": st.sampled_from(("shop.once", "shop.other")),
        "queue": queues,
        "priority": st.sampled_from((-100, -1, 1, 100)),
        "due_in": maybe_spans,
        "deadline_in": spans,
        "limit_key": keys,
        "share": shares,
        "unique_key": st.sampled_from(("Receipt", "receipt")),
        "if_duplicate": st.sampled_from(
            [mode for mode in IfDuplicate if mode not in LINE_POLICIES]
        ),
        "parents": st.lists(st.tuples(st.integers(0, 30), st.sampled_from(EdgeMode)), max_size=2),
        "tags": st.sampled_from(('{"a":"1"}', '{"b":"é"}')),
        "payload_version": st.just(2),
        "workflow": st.just(b.uid(500)),
        "own_retry": st.sampled_from((b.ONCE.encode(), b.RETRY.encode())),
        "own_attempts": st.integers(1, 3),
        "own_timeout_seconds": st.sampled_from((0.1, 60.0)),
        "about": st.just("shop.order:1"),
        "early_id": st.just(value=True),
    },
)
outcome_kinds = st.sampled_from(
    (
        *("succeeded", "failed", "failed_for_good", "timed_out", "gave_up", "output_refused"),
        *("crashed", "crashed_again", "interrupted", "blamed"),
        *("cancelled", "asked_to", "snoozed", "released", "undecodable"),
        *("unknown_type", "newer_version", "arguments"),
    )
)


def clear_tables() -> None:
    """Empty the tables before a sequence, which is cheaper than a flush."""
    for model in (
        *(models.Job, models.Lease, models.Outcome, models.Dependency, models.SettleQueue),
        *(models.Queue, models.Limit, models.Bucket, models.Pump, models.OperatorAction),
        *(models.Schedule, models.Checkpoint, ClosedOwner),
    ):
        model._default_manager.all()._raw_delete(connection.alias)


class DifferentialMachine(RuleBasedStateMachine):
    """Each rule runs one operation on both stores. Their visible state is compared after each."""

    make_executor: ClassVar[Callable[[], Executor]]

    def __init__(self) -> None:
        super().__init__()
        clear_tables()
        self.store_pair = StorePair(type(self).make_executor(), StoreSettings())
        self.numbers = count(1)
        self.ids: list[UUID] = []
        self.declared: dict[UUID, DeclaredLimits] = {}

    def teardown(self) -> None:
        self.store_pair.database.close()

    @invariant()
    def nothing_differs(self) -> None:
        self.store_pair.compare()

    @property
    def now(self) -> datetime:
        return self.store_pair.now

    def jobs(self, picks: list[int]) -> list[UUID]:
        """Pick among the IDs of the enqueued jobs, and one ID that does not exist."""
        known = [*self.ids, b.uid(404)]
        return [known[-1 - pick % len(known)] for pick in picks]

    def leases(self, picks: list[int]) -> list[LeasePair]:
        """Pick distinct leases, counting from the latest. Some of them have ended."""
        pairs = self.store_pair.pairs[::-1]
        return [pairs[index] for index in dict.fromkeys(pick % len(pairs) for pick in picks)]

    @precondition(lambda self: self.store_pair.reference.tables.by_state["succeeded"])
    @rule(pick=st.integers(0, 30), from_step=st.sampled_from((None, None, "yes")))
    def rerun(self, pick: int, from_step: str | None) -> None:
        succeeded = sorted(self.store_pair.reference.tables.by_state["succeeded"])
        job_id, ids = (
            succeeded[pick % len(succeeded)],
            [b.uid(next(self.numbers)) for _ in range(2)],
        )
        options = {"from_step": from_step, "actor": b.ACTOR, "now": self.now}
        (answer,) = self.store_pair.run_on_both(
            lambda store: store.rerun([job_id], new_id=iter(ids).__next__, **options)
        )
        self.track_new_jobs([answer.rerun_as] if answer.rerun_as else [])

    def track_new_jobs(self, job_ids: Iterable[UUID]) -> None:
        """Remember those of the new jobs that were inserted."""
        self.ids += [
            job_id for job_id in job_ids if job_id in self.store_pair.reference.tables.jobs
        ]

    def pick_outcomes(
        self, picks: list[int], kinds: list[str]
    ) -> list[tuple[LeasePair, MakeOutcome]]:
        return [
            (pair, self.outcome_builder(kind))
            for pair, kind in zip(self.leases(picks), kinds, strict=False)
        ]

    def outcome_builder(self, kind: str) -> MakeOutcome:
        at, later = self.now, self.now + b.SECOND
        if kind in set(UnroutableReason):
            return lambda job: b.unroutable(job, at=at, why=UnroutableReason(kind))
        makers: dict[str, MakeOutcome] = {
            "succeeded": lambda job: b.succeeded(job, at=at, output="[1]", tags='{"a":"2"}'),
            "failed": lambda job: b.failed(
                job, at=at, due_at=later, tags='{"c":"3"}', log="x", output='"half"'
            ),
            "failed_for_good": lambda job: b.failed(job, at=at),
            "timed_out": lambda job: b.timed_out(job, at=at, due_at=later),
            "gave_up": lambda job: b.gave_up(job, at=at),
            "crashed": lambda job: b.crashed(job, at=at),
            "crashed_again": lambda job: b.crashed(job, at=at, due_at=at),
            "output_refused": lambda job: b.output_refused(job, at=at, output="[2]"),
            "cancelled": lambda job: b.cancelled(job, at=at),
            "asked_to": lambda job: b.cancelled(job, at=at, cause=Cause.OPERATOR),
            "snoozed": lambda job: b.snoozed(job, at=at, due_at=later),
            "released": lambda job: b.released(job, at=at),
            "interrupted": lambda job: b.released(job, at=at, is_interruption=True),
            "blamed": lambda job: b.released(job, at=at, is_interruption=True, is_blamed=True),
            "undecodable": lambda job: b.undecodable(job, at=at),
        }
        return makers[kind]

    def request(self, pump: UUID, names: tuple[str, ...], limit: int) -> ClaimRequest:
        declared = self.declared.get(pump, DeclaredLimits())
        return b.claim_request(
            *names, pump_id=pump, limit=limit, retries=RETRIES, declared=declared
        )

    @rule(pump=pumps, names=queue_lists, limit=st.integers(1, 4))
    def claim(self, pump: UUID, names: tuple[str, ...], limit: int) -> None:
        self.claim_jobs(pump, names, limit)

    def claim_jobs(self, pump: UUID, names: tuple[str, ...], limit: int) -> None:
        self.store_pair.claim(self.request(pump, names, limit))

    @precondition(lambda self: self.store_pair.pairs)
    @rule(
        picks=pick_lists,
        kinds=st.lists(outcome_kinds, min_size=4, max_size=4),
        pump=pumps,
        names=queue_lists,
    )
    def report_and_claim(
        self, picks: list[int], kinds: list[str], pump: UUID, names: tuple[str, ...]
    ) -> None:
        self.store_pair.report_and_claim(
            self.pick_outcomes(picks, kinds), self.request(pump, names, 2)
        )

    @rule(span=st.sampled_from(SPANS))
    def pass_time(self, span: timedelta) -> None:
        self.store_pair.pass_time(span)

    @rule(picks=nonempty_picks)
    def cancel(self, picks: list[int]) -> None:
        ids = self.jobs(picks)
        self.store_pair.run_on_both(
            lambda s: s.cancel(ids, actor=b.ACTOR, now=self.now), action_summaries
        )

    @rule(limit=small_limits)
    def purge(self, limit: int) -> None:
        self.store_pair.run_on_both(
            lambda store: store.purge(limit=limit, now=self.now), sweep_summary
        )


class JobMachine(DifferentialMachine):
    """The rules for jobs, leases, pumps and operators: everything but schedules."""

    def new_job(self, options: dict[str, Any], siblings: list[UUID]) -> NewJob:
        values = dict(options)
        number = next(self.numbers)
        due_in, deadline_in = values.pop("due_in", timedelta(0)), values.pop("deadline_in", None)
        known = [*siblings, *self.ids[::-1], b.uid(404)]
        parents = [(known[n % len(known)], mode) for n, mode in values.pop("parents", ())]
        return b.new_job(
            10_000 - number if values.pop("early_id", False) else 10_000 + number,
            **values,
            due_at=None if due_in is None else self.now + due_in,
            deadline=None if deadline_in is None else self.now + deadline_in,
            parents=tuple(parents),
        )

    @initialize(batch=st.lists(new_jobs, min_size=2, max_size=6))
    def begin(self, batch: list[dict[str, Any]]) -> None:
        """Enqueue some jobs, so that there is work from the first step on."""
        self.enqueue_batch(batch)

    @rule(batch=st.lists(new_jobs, min_size=1, max_size=3))
    def enqueue(self, batch: list[dict[str, Any]]) -> None:
        self.enqueue_batch(batch)

    def enqueue_batch(self, batch: list[dict[str, Any]]) -> None:
        jobs: list[NewJob] = []
        for options in batch:
            jobs.append(self.new_job(options, [job.id for job in jobs]))
        self.store_pair.enqueue(jobs)
        self.track_new_jobs(job.id for job in jobs)

    @rule(pump=pumps, names=queue_lists, limit=st.integers(1, 4))
    def claim_again(self, pump: UUID, names: tuple[str, ...], limit: int) -> None:
        """Claim. This second rule doubles the claims, which gives the other rules more leases."""
        self.claim_jobs(pump, names, limit)

    @precondition(lambda self: self.store_pair.pairs)
    @rule(picks=nonempty_picks, kinds=st.lists(outcome_kinds, min_size=3, max_size=3))
    def report(self, picks: list[int], kinds: list[str]) -> None:
        self.store_pair.report(self.pick_outcomes(picks, kinds))

    @precondition(lambda self: self.store_pair.pairs)
    @rule(pick=st.integers(0, 30), batch=st.lists(new_jobs, max_size=2))
    def commit(self, pick: int, batch: list[dict[str, Any]]) -> None:
        """Commit an atomic job that has enqueued other jobs in its transaction."""
        (pair,) = self.leases([pick])
        jobs: list[NewJob] = []
        for options in batch:
            jobs.append(self.new_job(options, [job.id for job in jobs]))
        self.store_pair.commit(pair, self.outcome_builder("succeeded"), jobs)
        self.track_new_jobs(job.id for job in jobs)

    @precondition(lambda self: self.store_pair.pairs)
    @rule(
        pick=st.integers(0, 30),
        name=st.sampled_from(("", "charge")),
        saves=st.integers(0, 2),
        failure_counts=st.none() | st.builds(FailureCounts, *[st.integers(0, 1)] * 5),
    )
    def save(self, pick: int, name: str, saves: int, failure_counts: FailureCounts | None) -> None:
        """Save a checkpoint. The job's count of earlier saves may be outdated."""
        (pair,) = self.leases([pick])
        self.store_pair.save(
            pair, Checkpoint(name, f"[{pick}]", 1, saves), failure_counts=failure_counts
        )

    @precondition(lambda self: self.store_pair.pairs)
    @rule(
        pump=pumps, picks=pick_lists, with_progress=pick_lists, health=st.sampled_from(PumpHealth)
    )
    def heartbeat(
        self, pump: UUID, picks: list[int], with_progress: list[int], health: PumpHealth
    ) -> None:
        status = PumpStatus(health=health, executing=len(picks))
        beat = b.heartbeat_request(pump_id=pump, status=status)
        self.store_pair.heartbeat(beat, self.leases(picks), self.leases(with_progress))

    @rule(pump=pumps, names=queue_lists, version=st.integers(1, 2))
    def register(self, pump: UUID, names: tuple[str, ...], version: int) -> None:
        info = b.pump_info(pump, queues=names, wire_names=(("shop.pack", version),))
        self.store_pair.run_on_both(lambda store: store.register(info, now=self.now))

    @precondition(lambda self: self.store_pair.pairs)
    @rule(pump=pumps, picks=pick_lists)
    def release_unknown_leases(self, pump: UUID, picks: list[int]) -> None:
        self.store_pair.release_unknown_leases(pump, self.leases(picks))

    @rule(dead=st.lists(pumps, max_size=2))
    def expire_dead_pump_leases(self, dead: list[UUID]) -> None:
        self.store_pair.run_on_both(
            lambda store: store.expire_dead_pump_leases(pumps=dead, now=self.now), sweep_summary
        )

    @rule(limit=small_limits)
    def expire(self, limit: int) -> None:
        self.store_pair.sweep(
            lambda store: store.expire_leases(limit=limit, now=self.now), sweep_summary
        )

    @rule()
    def settle(self) -> None:
        # The count includes queue entries with no work left, so it may differ between stores.
        self.store_pair.sweep(lambda store: store.settle(limit=100, now=self.now), lambda a: a.full)

    @rule(picks=nonempty_picks, from_beginning=st.booleans())
    def requeue(self, picks: list[int], *, from_beginning: bool) -> None:
        options: dict[str, Any] = {
            "from_beginning": from_beginning,
            "actor": b.ACTOR,
            "now": self.now,
        }
        ids = self.jobs(picks)
        self.store_pair.run_on_both(lambda s: s.requeue(ids, **options), action_summaries)

    @rule(picks=nonempty_picks)
    def run_now(self, picks: list[int]) -> None:
        ids = self.jobs(picks)
        self.store_pair.run_on_both(
            lambda s: s.run_now(ids, actor=b.ACTOR, now=self.now), action_summaries
        )

    @rule(
        picks=nonempty_picks, queue=st.none() | queues, priority=st.sampled_from((None, -100, 0, 7))
    )
    def move(self, picks: list[int], queue: str | None, priority: int | None) -> None:
        ids, audit = self.jobs(picks), {"actor": b.ACTOR, "now": self.now}
        options: dict[str, Any] = {"queue": queue, "priority": priority, **audit}
        self.store_pair.run_on_both(lambda s: s.move(ids, **options), action_summaries)

    @rule(picks=nonempty_picks)
    def delete(self, picks: list[int]) -> None:
        ids = self.jobs(picks)
        self.store_pair.run_on_both(
            lambda s: s.delete(ids, actor=b.ACTOR, now=self.now), action_summaries
        )

    @rule(
        key=limit_targets,
        change=st.fixed_dictionaries({}, optional={"number": concurrency_limits, "rate": rates}),
    )
    def set_limit(self, key: str, change: LimitChange) -> None:
        self.store_pair.run_on_both(
            lambda store: store.set_limit(key, actor=b.ACTOR, now=self.now, **change)
        )

    @rule(queue=queues, window=windows)
    def set_window(self, queue: str, window: str | None) -> None:
        audit: dict[str, Any] = {"actor": b.ACTOR, "now": self.now}
        self.store_pair.run_on_both(lambda store: store.set_window(queue, window, **audit))

    @rule(pump=pumps, key=limit_targets, number=concurrency_limits, rate=rates, window=windows)
    def change_declared_limits(
        self, pump: UUID, key: str, number: int | None, rate: Rate | None, window: str | None
    ) -> None:
        """Give one pump other declared limits and windows than the rest."""
        hours = {} if window is None else {"mail": window}
        self.declared[pump] = DeclaredLimits(
            LimitTable({key: LimitSpec(number, rate), "other": LimitSpec(2)}), hours
        )

    @rule(which=st.integers(0, 3), queue=queues, span=maybe_spans, pump=pumps)
    def control_queue_or_pump(
        self, which: int, queue: str, span: timedelta | None, pump: UUID
    ) -> None:
        """Pause or resume a queue, or drain or retire a pump."""
        until = None if span is None else self.now + span
        audit: dict[str, Any] = {"actor": b.ACTOR, "now": self.now}
        problem = "a bug" if queue == "mail" else ""
        actions: tuple[Callable[[Store], object], ...] = (
            lambda store: store.pause(queue, until=until, **audit),
            lambda store: store.resume(queue, **audit),
            lambda store: store.request_drain(pump, **audit),
            lambda store: store.retire(pump_id=pump, problem=problem, now=self.now),
        )
        self.store_pair.run_on_both(actions[which])
