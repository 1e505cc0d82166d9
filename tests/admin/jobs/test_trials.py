"""Requeue 10 jobs first, and the rest if these succeed."""

from collections import Counter

import pytest

import backwave_django as backwave
from backwave_django.core.lifecycle.workflows import REQUEUE_REST_JOB_TYPE
from backwave_django.jobs.declare.registry import registry
from backwave_django.models import Job, OperatorAction
from backwave_django.testing import Harness
from tests.admin.conftest import checked_html
from tests.support.admin.failures import PAGE, VIEW, act_on_all
from tests.support.factories import MINUTE, T0, FailureGroupFactory, JobFactory

pytestmark = pytest.mark.django_db

DEAD = {"wire_name": "trials.send", "state": "dead_lettered", "fingerprint": "ab", "failed_at": T0}


@backwave.job("trials.send", retry=backwave.Retry(max_attempts=1))
def send(order_id: int) -> None:
    """Succeed."""


@pytest.fixture
def jobs(login_with):
    """25 dead letters whose trial has begun."""
    FailureGroupFactory.create(wire_name="trials.send", fingerprint="ab")
    made = JobFactory.create_batch(25, **DEAD)
    act_on_all(login_with(*VIEW, "requeue_job"), "requeue", number="10", reason="fixed")
    return made


def states_after(*errors):
    with Harness() as harness:
        for error in errors:
            harness.fail_next(send, error)
        harness.advance(seconds=30)
    return Counter(Job.objects.filter(wire_name="trials.send").values_list("state", flat=True))


def test_rest_follows_in_the_name_of_the_user_when_the_first_jobs_succeed(jobs, client):
    assert "The rest will be requeued once" in checked_html(client.get(PAGE))
    assert states_after() == {"succeeded": 25}
    log = OperatorAction.objects.filter(part_of=None).order_by("pk")
    assert list(log.values_list("actor_name", "source", "reason", "after")) == [
        ("person-0", "admin", "fixed", {"done": 10}),
        ("person-0", "trial", "fixed", {"done": 15}),
    ]


def test_rest_stays_when_one_of_the_first_jobs_fails(jobs, client):
    assert states_after(ValueError()) == {"succeeded": 9, "dead_lettered": 16}
    assert "The trial stopped" in checked_html(client.get(PAGE))


def test_rest_stays_when_the_trial_is_cancelled(jobs):
    backwave.JobHandle(Job.objects.get(wire_name=REQUEUE_REST_JOB_TYPE).pk).cancel(actor="maria")
    assert states_after() == {"succeeded": 10, "dead_lettered": 15}


def test_jobs_that_were_not_chosen_or_have_changed_since_are_left_alone(jobs):
    JobFactory.create(**DEAD)
    later = OperatorAction.objects.get(part_of=None).at + MINUTE
    Job.objects.filter(pk=jobs[-1].pk).update(state="cancelled", terminal_at=later)
    jobs[-2].delete()
    assert states_after() == {"succeeded": 23, "dead_lettered": 1, "cancelled": 1}


def test_type_of_the_trial_is_not_among_those_of_the_project():
    assert REQUEUE_REST_JOB_TYPE not in dict(registry.payload_versions())
