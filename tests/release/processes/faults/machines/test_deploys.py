"""Pumps of two releases side by side."""

import pytest
from django.db.models import Count, F

from backwave_django.jobs.ids import new_id
from backwave_django.models import Job, Outcome
from tests.release.processes.processes import enqueue_unknown
from tests.support.waiting import until

UNKNOWN = "unroutable"


@pytest.mark.long
def test_pumps_leave_new_job_types_to_those_that_know_them(runner, ledger, assert_healthy):
    old = runner.start_pump_and_wait(pumps=3, PUMPS=3)
    new = runner.start_pump_and_wait(environ={"FIELD_RELEASE": "2"})
    ids = [new_id() for _ in range(60)]
    for job_id in ids:
        enqueue_unknown("field.next_release", job_id=job_id)
    jobs = Job.objects.filter(id__in=ids)
    until(lambda: jobs.filter(state="succeeded").count() == len(ids))
    handed_back = Outcome.objects.filter(kind=UNKNOWN)
    assert not handed_back.filter(next_due_at__gt=F("finished_at")).exists(), "no job had to rest"
    again = handed_back.values("job_id", "pump_id").annotate(times=Count("id")).filter(times__gt=1)
    assert not again.exists()
    assert_healthy()
    assert runner.stop(old, new) == [0, 0]
