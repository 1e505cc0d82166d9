"""The differential test's rules for owners, beside those for jobs, workflows and observers."""

from copy import replace

from hypothesis import strategies as st
from hypothesis.stateful import precondition, rule

from backwave_django.core.lifecycle.owners import Exemption
from tests.conformance.differential.machine import maybe_spans, nonempty_picks
from tests.conformance.differential.workflow_machine import WorkflowMachine
from tests.support import builders as b

owners = st.sampled_from(("acme", "Acme"))
#: New jobs take these in turn.
OWNERSHIPS = (
    *[{"owner": "acme"}] * 3,
    {"owner": "acme", "exemption": Exemption.MARKED},
    {},
    {"owner": "acme", "exemption": Exemption.CLEANUP},
    {"owner": "Acme"},
)


class OwnerMachine(WorkflowMachine):
    """Gives most jobs an owner, and closes, erases and reopens those."""

    def new_job(self, options, siblings):
        job = super().new_job(options, siblings)
        return replace(job, **OWNERSHIPS[job.id.int % len(OWNERSHIPS)])

    @rule(owner=owners, erase_in=maybe_spans)
    def close(self, owner, erase_in):
        erase_at = None if erase_in is None else self.now + erase_in
        self.store_pair.run_on_both(
            lambda store: store.close_owner(owner, erase_at=erase_at, actor=b.ACTOR, now=self.now)
        )

    @rule(owner=owners)
    def reopen(self, owner):
        self.store_pair.run_on_both(
            lambda store: store.reopen_owner(owner, actor=b.ACTOR, now=self.now)
        )

    @precondition(lambda self: self.store_pair.pairs)
    @rule(picks=nonempty_picks)
    def give_back(self, picks):
        def release(job):
            return b.released(job, at=self.now, is_owner_closed=job.is_owner_closed)

        self.store_pair.report([(pair, release) for pair in self.leases(picks)])

    @rule()
    def settle(self):
        """Make whole visits, because the two stores divide them into different steps."""

        def settle_all(store):
            while store.settle(limit=100, now=self.now).full:
                pass

        self.store_pair.sweep(settle_all, lambda _result: None)
