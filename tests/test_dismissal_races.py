"""Dismissals and corrections, while other connections act on the same job."""

from threading import Barrier

import pytest
from django.db import connection

import backwave_django as backwave
from backwave_django import operations
from backwave_django.models import Job
from backwave_django.testing import Harness
from tests.conformance.claim.test_races import patiently
from tests.support.exports import ADDRESS, export, fail, sent
from tests.support.scale import SCALE
from tests.support.store.races import in_threads

pytestmark = [pytest.mark.django_db(transaction=True), pytest.mark.slow]
ROUNDS = 8 * SCALE
ACTIONS = {
    "correct": lambda job: job.correct(arguments={"to": ADDRESS}, actor="maria").result,
    "dismiss": lambda job: job.dismiss(actor="maria").result,
    "requeue": lambda job: job.requeue(actor="sam").result,
    "close": lambda job: operations.close_owner(job.record.tags["owner"], actor="sam"),
}


def fail_all(*, has_key):
    sent.clear()
    jobs = []
    with Harness(raises=False):
        for name in (f"owner-{number}" for number in range(ROUNDS)):
            key = {"unique": name, "if_duplicate": "allow_after_failure"} if has_key else {}
            jobs.append(fail(export.options(owner=name, tags={"owner": name}, **key)))
    return jobs


def race(job, *names):
    """Take the actions at once, each on its own connection, and return their results."""
    barrier = Barrier(len(names), timeout=30)
    results = [None] * len(names)

    def act(number):
        try:
            connection.ensure_connection()
            barrier.wait()
            results[number] = patiently(lambda: ACTIONS[names[number]](job))
        finally:
            connection.close()

    in_threads(len(names), act)
    return results


@pytest.mark.parametrize("has_key", [False, True])
@pytest.mark.parametrize(
    "names",
    [("correct",) * 3, ("dismiss",) * 3, ("correct", "requeue"), ("requeue", "dismiss")],
    ids="-".join,
)
def test_exactly_one_action_wins(names, has_key):
    for job in fail_all(has_key=has_key):
        results = race(job, *names)
        assert sorted(results) == ["done", *["refused"] * (len(names) - 1)]
        winner = names[results.index("done")]
        owner = job.record.tags["owner"]
        waiting = backwave.find_jobs(owner=owner, state="scheduled")
        assert len(waiting) == (winner != "dismiss")
        assert (job in waiting) == (winner == "requeue")
        assert backwave.find_jobs(owner=owner, dismissed=True) == [job] * (winner != "requeue")


def test_dismissal_never_hides_a_correction():
    for job in fail_all(has_key=False):
        assert race(job, "correct", "dismiss")[0] == "done"
        assert ACTIONS["correct"](job) == "refused"
    assert Job.objects.filter(state="scheduled").count() == ROUNDS


def test_correction_never_runs_for_an_owner_that_is_closed_meanwhile():
    corrected = [
        job for job in fail_all(has_key=False) if race(job, "correct", "close")[0] == "done"
    ]
    assert set(backwave.find_jobs(dismissed=True)) == set(corrected)
    with Harness(raises=False) as harness:
        harness.advance(minutes=1)
    assert sent == []
    assert Job.objects.filter(state="cancelled").count() == len(corrected)


def test_dismissal_succeeds_beside_a_closing():
    assert {race(job, "dismiss", "close")[0] for job in fail_all(has_key=False)} == {"done"}
