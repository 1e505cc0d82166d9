"""Published cases in which other job queues failed, over virtual time.

``tests/processes/faults`` has those that need real processes.
"""

from collections import Counter
from datetime import timedelta

import pytest

import backwave_django as backwave
from backwave_django import operations
from backwave_django.core.lifecycle.states import TERMINAL
from backwave_django.models import Job, Outcome
from backwave_django.testing import Harness
from tests.support import factories as f

pytestmark = pytest.mark.django_db
ME = backwave.Actor(name="ops", source="test", reason="to try it")


@backwave.job("cases.nul", retry=backwave.Retry(max_attempts=3))
def nul(where: str) -> str:
    if where == "error":
        raise ValueError("a \0 byte")
    return "a \0 byte"


@backwave.job("cases.fine")
def fine(number: int) -> int:
    return number


def test_nul_in_an_output_or_in_an_error_does_not_leave_a_job_running():
    with Harness(raises=False) as harness:
        output, error = nul.enqueue("output"), nul.enqueue("error")
        harness.advance(hours=1)
    assert (output.refresh().state, output.cause) == ("dead_lettered", "output_refused")
    assert (error.refresh().state, error.cause) == ("dead_lettered", "failed")
    messages = Outcome.objects.filter(job_id=error.id).values_list("message", flat=True)
    assert list(messages) == [r"a \x00 byte"] * 3


def test_requeue_of_many_jobs_passes_over_those_whose_key_is_taken():
    with Harness(raises=False) as harness:
        fine.options(unique="one", delay=60).enqueue(0)
        same = f.JobFactory.create_batch(4, state="dead_lettered", unique_key="one")
        others = f.JobFactory.create_batch(16, state="dead_lettered")
        ids = [job.pk for job in (*same, *others)]
        answers = operations.requeue(ids, actor=ME, now=harness.now)
    assert Counter(answer.result for answer in answers) == {"done": 16, "conflict": 4}


def test_every_ended_state_is_purged_and_no_other():
    with Harness(raises=False) as harness:
        then = harness.now - timedelta(days=60)
        for state in TERMINAL:
            f.JobFactory.create(state=state, terminal_at=then)
        live = {
            f.JobFactory.create(state="scheduled", due_at=then, created_at=then).pk,
            f.JobFactory.create(state="awaiting", pending_parents=1, created_at=then).pk,
            f.LeaseFactory.create(acquired_at=then).job_id,
        }
        operations.purge(now=harness.now)
    assert set(Job.objects.values_list("pk", flat=True)) == live


def test_purged_job_is_refused_as_a_parent_and_reported_as_gone():
    with Harness(raises=False) as harness:
        parent = fine.enqueue(1)
        harness.advance(days=10)
        operations.purge(now=harness.now)
        with pytest.raises(backwave.UnknownParent, match=str(parent.id)):
            fine.options(after=parent).enqueue(2)
        with pytest.raises(backwave.JobGone):
            parent.refresh()


def test_job_of_an_unknown_type_waits_without_attempts_and_can_be_requeued():
    with Harness(raises=False) as harness:
        unknown = f.JobFactory.create(wire_name="shop.tasks.gone")
        good = fine.enqueue_many([(number,) for number in range(10)])
        harness.run_until_idle()
        assert {handle.refresh().state for handle in good} == {"succeeded"}
        unknown.refresh_from_db()
        assert (unknown.state, unknown.run, unknown.spent) == ("scheduled", 1, 0)
        harness.advance(minutes=10)
        unknown.refresh_from_db()
        assert (unknown.state, unknown.cause, unknown.spent) == ("quarantined", "unroutable", 0)
        (answer,) = operations.requeue([unknown.pk], actor=ME, now=harness.now)
        assert answer.result == "done"
