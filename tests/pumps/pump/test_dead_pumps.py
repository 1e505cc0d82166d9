"""A process that ends for a timeout has not died, also if the timeout is that of its group."""

import os
from datetime import timedelta

import pytest
from django.utils import timezone

from backwave_django.core.lifecycle.leases import PUMP_DIED_MESSAGE
from backwave_django.models import Pump
from backwave_django.pumps.identity import get_process_identity
from backwave_django.pumps.pump.dead_pumps import recover_jobs_of_dead_process
from tests.support import factories as f


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize(("timeout", "problem"), [(60, ""), (3600, PUMP_DIED_MESSAGE)])
@pytest.mark.platform("linux")
def test_end_after_the_timeout_of_the_group_is_not_a_death(settings, timeout, problem):
    settings.BACKWAVE = {"GROUPS": {"mail": {"QUEUES": ["mail"], "TIMEOUT": timeout}}}
    here = get_process_identity()
    host = {"boot_id": here.boot_id, "pid_namespace": here.pid_namespace}
    pump = f.PumpFactory(group="mail", pid=os.getpid(), **host)
    job = f.JobFactory(state="leased", run=1, queue="mail")
    f.LeaseFactory(job=job, pump_id=pump.pk, acquired_at=timezone.now() - timedelta(minutes=5))
    recover_jobs_of_dead_process(os.getpid(), using="default")
    pump.refresh_from_db()
    assert pump.stopped_at is not None
    assert pump.problem == problem


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("elsewhere", [{"pid_namespace": "1"}, {"boot_id": "another"}], ids=str)
def test_pump_with_the_same_pid_in_another_container_or_machine_is_left_alone(elsewhere):
    here = get_process_identity()
    host = {"boot_id": here.boot_id, "pid_namespace": here.pid_namespace} | elsewhere
    pump = f.PumpFactory(pid=os.getpid(), **host)
    recover_jobs_of_dead_process(os.getpid(), using="default")
    pump.refresh_from_db()
    assert pump.stopped_at is None


@pytest.mark.django_db(transaction=True)
def test_pumps_that_a_dead_process_has_reported_are_retired_unless_they_have_stopped():
    dead, other = f.PumpFactory.create_batch(2, pid=7, boot_id="", pid_namespace="")
    stopped = f.PumpFactory(pid=7, stopped_at=timezone.now())
    recover_jobs_of_dead_process(7, using="default", pump_ids=[dead.pk, stopped.pk])
    problems = dict(Pump.objects.values_list("pk", "problem"))
    assert problems == {dead.pk: PUMP_DIED_MESSAGE, other.pk: "", stopped.pk: ""}
