"""Which jobs a purge deletes, and what callers are told about them afterwards."""

from datetime import timedelta

import pytest

import backwave_django as backwave
from backwave_django import operations
from backwave_django.core.lifecycle.states import TERMINAL_JOB_STATES
from backwave_django.models import Job
from backwave_django.testing import Harness
from tests.support import factories as f

pytestmark = pytest.mark.django_db


@backwave.job("purging.fine")
def fine(number: int) -> int:
    return number


def test_every_ended_state_is_purged_and_no_other():
    with Harness(raises=False) as harness:
        then = harness.now - timedelta(days=60)
        for state in TERMINAL_JOB_STATES:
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
