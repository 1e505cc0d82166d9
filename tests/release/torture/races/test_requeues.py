"""A parent is requeued after a pump has seen it end, but before the pump updates its children."""

import pytest

from backwave_django.core.lifecycle.job import EdgeMode
from backwave_django.core.lifecycle.states import JobState
from backwave_django.models import Job
from backwave_django.store import default_store
from backwave_django.store.opening import DjangoExecutor
from tests.release.torture.races.interposing import InterceptingExecutor
from tests.support.builders import (
    ACTOR,
    T0,
    claim_request,
    edges_to,
    failed,
    new_job,
    succeeded,
    uid,
)

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture(params=EdgeMode)
def store(request):
    """A store with the parent 1 and its child 2."""
    store = default_store()
    store.enqueue([new_job(1), new_job(2, parents=edges_to(1, mode=request.param))])
    return store


def requeue_parent_at(pattern, *, after=False):
    def requeue():
        (answer,) = default_store().requeue([uid(1)], actor=ACTOR, now=T0)
        assert answer.state is JobState.SCHEDULED

    return InterceptingExecutor(DjangoExecutor("default"), pattern, requeue, after=after)


def assert_child_runs_after_parent(store):
    assert Job.objects.get(pk=uid(2)).state == JobState.AWAITING
    for number in (1, 2):
        (job,) = store.claim(claim_request(), now=T0).jobs
        assert job.job_id == uid(number)
        store.report([succeeded(job)], now=T0)


def test_report_leaves_the_child_of_a_requeued_parent_waiting(store):
    (parent,) = store.claim(claim_request(), now=T0).jobs
    executor = requeue_parent_at(r"^(DELETE|SELECT).* FROM \S*settle")
    executor.store.report([failed(parent)], now=T0)
    assert executor.has_fired
    assert_child_runs_after_parent(store)


@pytest.mark.parametrize("statement", ["AS has_ended", "AS parent_state"])
def test_sweep_leaves_the_child_of_a_requeued_parent_waiting(store, statement):
    # The parent has ended, and has been in the settle queue since its child was enqueued.
    Job.objects.filter(pk=uid(1)).update(state="cancelled", cause="operator", terminal_at=T0)
    executor = requeue_parent_at(statement, after=True)
    executor.store.settle(limit=10, now=T0)
    assert executor.has_fired
    assert_child_runs_after_parent(store)
