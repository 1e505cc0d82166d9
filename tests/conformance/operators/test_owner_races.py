"""Closing, erasing and reopening, while other connections enqueue, claim and visit."""

from itertools import count

import pytest

from backwave_django.core.lifecycle.job import IfDuplicate
from backwave_django.core.lifecycle.outcomes import ReportStatus
from backwave_django.core.lifecycle.owners import VISIT_EVERY, Exemption
from backwave_django.models import Job
from backwave_django.models.owner import ClosedOwner
from tests.conformance.claim.test_races import at_once, patiently, stores  # noqa: F401 - a fixture
from tests.conformance.operators.test_owners import acme_job, close, run_all, visit
from tests.support.builders import ACTOR, HOUR, T0, claim_request, new_job, released, uid
from tests.support.scale import SCALE

pytestmark = [
    pytest.mark.django_db(transaction=True),
    pytest.mark.slow,
]
ROUNDS = 10 * SCALE


def visit_patiently(store, *, now=T0):
    patiently(lambda: visit(store, now=now))


def give_back(store, job):
    outcomes = [released(job, is_owner_closed=job.is_owner_closed)]
    while patiently(lambda: store.report(outcomes, now=T0)).rows[0].verdict is ReportStatus.BUSY:
        pass  # A visit has locked the lease, so a pump would report again.


def test_no_job_that_is_claimed_after_the_closing_may_start(stores):  # noqa: F811
    numbers, closings = count(1), []

    def enqueue_and_claim(store):
        wrongly_started = []
        for _ in range(2 * ROUNDS):
            patiently(lambda: store.enqueue([acme_job(next(numbers))]))
            was_closed = bool(closings)
            for job in patiently(lambda: store.claim(claim_request(limit=1), now=T0)).jobs:
                if was_closed and not job.is_owner_closed:
                    wrongly_started.append(job)
                give_back(store, job)
        return wrongly_started

    def close_and_visit(store):
        patiently(lambda: store.enqueue([acme_job(next(numbers)) for _ in range(50)]))
        closings.append(patiently(lambda: close(store)))
        visit_patiently(store)
        return []

    assert at_once(stores, close_and_visit, *[enqueue_and_claim] * 3) == [[]] * 4
    visit(stores[0], now=T0 + VISIT_EVERY)
    assert set(Job.objects.values_list("state", "spent")) == {("cancelled", 0)}


def test_erasure_beside_enqueues_deletes_the_owners_jobs_and_no_others(stores):  # noqa: F811
    numbers = count(1)
    stores[0].enqueue([acme_job(next(numbers)) for _ in range(300)])
    run_all(stores[0])

    def enqueue(store):
        for _ in range(ROUNDS):
            jobs = [acme_job(next(numbers)), new_job(next(numbers), owner="globex")]
            patiently(lambda jobs=jobs: store.enqueue(jobs))

    def erase(store):
        patiently(lambda: close(store, erase_at=T0))
        visit_patiently(store)

    at_once(stores, enqueue, erase)
    visit(stores[0], now=T0 + VISIT_EVERY)
    assert list(Job.objects.values_list("owner", "state")) == [("globex", "scheduled")] * 2 * ROUNDS
    assert ClosedOwner.objects.get().erased_at is not None


def test_nothing_is_cancelled_or_deleted_after_a_reopening(stores):  # noqa: F811
    numbers = count(1)

    def reopen_and_enqueue(store):
        patiently(lambda: store.reopen_owner("acme", actor=ACTOR, now=T0))
        job = acme_job(next(numbers))
        patiently(lambda: store.enqueue([job]))
        return job.id

    for _ in range(ROUNDS):
        stores[0].enqueue([acme_job(next(numbers), due_at=T0 + HOUR) for _ in range(30)])
        close(stores[0], erase_at=T0)
        job_id, *_visits = at_once(stores, reopen_and_enqueue, *[visit_patiently] * 3)
        assert Job.objects.get(pk=job_id).state == "scheduled"
        assert not ClosedOwner.objects.exists()


@pytest.mark.parametrize("policy", [IfDuplicate.ALLOW, IfDuplicate.REPLACE, IfDuplicate.WAIT])
def test_marked_duplicate_is_never_lost_with_its_holder(stores, policy):  # noqa: F811
    for number in range(1, 2 * ROUNDS, 2):
        key = {"unique_key": f"invoice:{number}", "if_duplicate": policy}
        stores[0].reopen_owner("acme", actor=ACTOR, now=T0)
        stores[0].enqueue([acme_job(number, **key)])
        close(stores[0])
        marked = acme_job(number + 1, exemption=Exemption.MARKED, **key)

        def enqueue(store, marked=marked):
            return patiently(lambda: store.enqueue([marked]))

        (result,), *_visits = at_once(stores, enqueue, *[visit_patiently] * 3)
        visit(stores[0], now=T0 + HOUR)
        assert result.id in {uid(number), marked.id}
        assert Job.objects.values_list("state", "exemption").get(pk=result.id) == (
            "scheduled",
            "marked",
        )
