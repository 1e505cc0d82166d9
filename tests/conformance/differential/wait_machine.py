"""The differential test's rules for lines and waits. With few other rules, they interact often."""

from hypothesis import strategies as st
from hypothesis.stateful import initialize, precondition, rule

from backwave_django.core.lifecycle.checkpoints import (
    Checkpoint,
    Wait,
    WaitKind,
    encode_wait_deadline,
    encode_waits,
)
from backwave_django.core.lifecycle.job import Debounce, IfDuplicate
from tests.conformance.differential.machine import DifferentialMachine, nonempty_picks
from tests.conformance.differential.store_pair import action_summaries
from tests.support import builders as b
from tests.support.builders import load_checkpoint

line_job_options = st.fixed_dictionaries(
    {"unique_key": st.sampled_from(("a", "a", "a", "b", None))},
    optional={
        "wire_name": st.just("shop.other"),
        "debounce": st.sampled_from((Debounce(b.SECOND), Debounce(b.SECOND, 2 * b.SECOND))),
        "share": st.just("acme"),
        "priority": st.just(5),
        "tags": st.just('{"a":"1"}'),
    },
)
names = st.sampled_from(("yes", "no"))


class WaitMachine(DifferentialMachine):
    """Jobs in line, debounced jobs, events and gathered jobs."""

    def add(self, batch, **overrides):
        jobs = []
        for options in batch:
            number = next(self.numbers)
            keyless = {} if options["unique_key"] else {"debounce": None}
            values = options | keyless | overrides
            jobs.append(b.new_job(number, payload=f"[{number}]", due_at=self.now, **values))
        self.store_pair.enqueue(jobs)
        self.track_new_jobs(job.id for job in jobs)

    @initialize(batch=st.lists(line_job_options, min_size=3, max_size=6))
    def begin(self, batch):
        self.add(batch, if_duplicate=IfDuplicate.WAIT)
        self.claim_jobs(b.PUMP, ("default",), 2)

    @rule(batch=st.lists(line_job_options, min_size=1, max_size=3))
    def join(self, batch):
        self.add(batch, if_duplicate=IfDuplicate.WAIT)

    @rule(batch=st.lists(line_job_options, min_size=1, max_size=2))
    def supersede(self, batch):
        self.add(batch, if_duplicate=IfDuplicate.SUPERSEDE, debounce=None)

    @rule(
        options=line_job_options, policy=st.sampled_from((IfDuplicate.REPLACE, IfDuplicate.ALLOW))
    )
    def enqueue(self, options, policy):
        self.add([options], if_duplicate=policy, debounce=None)

    @precondition(lambda self: self.store_pair.pairs)
    @rule(picks=nonempty_picks, kind=st.sampled_from(("succeeded", "failed", "gave_up", "snoozed")))
    def report(self, picks, kind):
        self.store_pair.report(self.pick_outcomes(picks, [kind] * 3))
        self.claim_jobs(b.PUMP, ("default",), 2)

    @precondition(lambda self: self.store_pair.reference.tables.leases)
    @rule(
        kinds=st.lists(st.sampled_from(WaitKind), min_size=1, max_size=2),
        picks=nonempty_picks,
        reports=st.booleans(),
    )
    def wait(self, kinds, picks, reports):
        tables = self.store_pair.reference.tables
        pair = next(
            candidate
            for candidate in self.store_pair.pairs
            if candidate.reference.lease_id in tables.leases
        )
        job_id, gathered = pair.reference.job_id, self.jobs(picks)
        until = self.now + b.HOUR
        waits = [
            Wait(kind, name, part=gathered[0])
            if kind is WaitKind.GATHER
            else Wait(kind, name, until)
            for kind, name in zip(kinds, ("yes", "no"), strict=False)
        ]
        deadlines = {wait.kind.key(wait.name): encode_wait_deadline(until) for wait in waits}
        for key, text in (deadlines | encode_waits(waits)).items():
            stored = load_checkpoint(self.store_pair.reference, job_id, key)
            saved = Checkpoint(key, text, 1, stored.saves if stored else 0)
            self.store_pair.save(pair, saved, failure_counts=None)
        if WaitKind.GATHER in kinds:
            self.store_pair.run_on_both(lambda store: store.await_jobs(job_id, gathered))
        if reports:
            self.store_pair.report([(pair, self.outcome_builder("snoozed"))])

    @rule(picks=nonempty_picks, name=names, actor=st.sampled_from((None, b.ACTOR)))
    def send(self, picks, name, actor):
        for job_id in self.jobs(picks):
            self.store_pair.run_on_both(
                lambda store, target=job_id: store.send_event(
                    target, name, "1", actor=actor, now=self.now
                )
            )

    @rule(picks=nonempty_picks, name=st.none() | names)
    def end_wait(self, picks, name):
        options = {"actor": b.ACTOR, "now": self.now}
        for job_id in self.jobs(picks):
            self.store_pair.run_on_both(
                lambda store, target=job_id: store.end_wait(target, name, **options)
            )

    @rule(
        picks=nonempty_picks,
        start=st.sampled_from(({}, {"from_beginning": True}, {"from_step": "yes"})),
    )
    def requeue(self, picks, start):
        options = {**start, "actor": b.ACTOR, "now": self.now}
        self.store_pair.run_on_both(
            lambda store: store.requeue(self.jobs(picks[:1]), **options), action_summaries
        )

    @rule(picks=nonempty_picks, name=names)
    def drop_events(self, picks, name):
        job_id = self.jobs(picks)[0]
        self.store_pair.run_on_both(
            lambda store: store.drop_events(job_id, [name], actor=b.ACTOR, now=self.now)
        )
