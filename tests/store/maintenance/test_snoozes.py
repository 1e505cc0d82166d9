"""The purge of the old attempts of jobs that never finish."""

from datetime import timedelta

import pytest
from django.urls import reverse

from backwave_django import operations
from backwave_django.models import Job, Outcome
from backwave_django.store.kept_slots import find_jobs_under_way
from tests.support.builders import DAY, MINUTE, T0
from tests.support.factories import JobFactory, OutcomeFactory

pytestmark = pytest.mark.django_db(transaction=True)


def poll(runs, *, failing=(), **fields):
    """Return a job that has made an attempt each minute since ``T0``."""
    job = JobFactory(run=runs, **fields)
    Outcome.objects.bulk_create(
        OutcomeFactory.build(
            job=job,
            run=run,
            kind="failed" if run in failing else "snoozed",
            state="scheduled",
            cause=None,
            finished_at=T0 + run * MINUTE,
        )
        for run in range(1, runs + 1)
    )
    return job


def list_runs(job):
    return sorted(job.outcomes.values_list("run", flat=True))


def test_failed_attempts_and_the_newest_hundred_snoozes_stay(store, admin_client):
    job = poll(400, failing={2, 399})
    store.purge(limit=1_000, now=T0 + 100 * DAY)
    assert list_runs(job) == [2, *range(300, 401)]
    assert find_jobs_under_way(store, [job.pk]).keys() == {job.pk}
    page = admin_client.get(reverse("admin:backwave_job_change", args=[job.pk]))
    assert "298 old snoozed attempts were deleted" in page.text
    assert ("Started", "400 times") in page.context["facts"]


@pytest.mark.parametrize(("period", "first_run"), [(7 * DAY, 20), (30 * DAY, 1), (None, 1)])
def test_snoozes_stay_for_as_long_as_a_success_of_their_type(store, period, first_run):
    job = poll(150)
    declared = {job.wire_name: {"succeeded": period}}
    store.declare_retention(declared, owner="shop", may_shorten=False, now=T0)
    store.purge(limit=1_000, now=T0 + 7 * DAY + 20 * MINUTE)
    assert list_runs(job) == [*range(first_run, 151)]


def test_finished_job_keeps_its_attempts():
    job = poll(150, state="dead_lettered", terminal_at=T0 + DAY)
    operations.purge(now=T0 + 20 * DAY)
    assert len(list_runs(job)) == 150


def test_snooze_that_ended_the_job_stays(store):
    job = poll(102)
    job.outcomes.filter(run=1).update(state="cancelled", cause="operator")
    store.purge(limit=1_000, now=T0 + 100 * DAY)
    assert list_runs(job) == [1, *range(3, 103)]


def test_purge_continues_until_it_has_seen_all_jobs_and_looks_again_later(store):
    Job.objects.bulk_create(JobFactory.build_batch(120, run=101))
    job = poll(160)
    now = T0 + 7 * DAY + 51 * MINUTE
    assert [store.purge(limit=30, now=now).full for _ in range(3)] == [True, True, False]
    assert list_runs(job)[0] == 51
    while store.purge(limit=30, now=now + timedelta(hours=1)).full:
        pass
    assert list_runs(job)[0] == 61
