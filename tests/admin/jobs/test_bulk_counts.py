"""A bulk action changes each selected job exactly once, and reports the true count."""

from datetime import timedelta

import pytest
from django.utils import timezone

import backwave_django as backwave
from backwave_django import monitor
from backwave_django.admin.jobs import selection
from backwave_django.core import bounds
from backwave_django.core.lifecycle.states import JobState
from backwave_django.models import Job, OperatorAction
from tests.admin.conftest import flash_messages
from tests.support.admin.job_list import LIST, many
from tests.support.factories import PumpFactory
from tests.support.variants import long_except

pytestmark = [pytest.mark.slow, pytest.mark.django_db]

MORE = " More jobs match: repeat the action to continue."
#: Each action with the state of its jobs, the values of its form, and its message.
ACTIONS = {
    "lower": ("move", "scheduled", {"priority": "-5"}, "Changed {} jobs."),
    "raise": ("move", "scheduled", {"priority": "5"}, "Changed {} jobs."),
    "to an earlier queue": ("move", "scheduled", {"queue": "bulk"}, "Changed {} jobs."),
    "to a later queue": ("move", "scheduled", {"queue": "slow"}, "Changed {} jobs."),
    "run now": ("run_now", "scheduled", {}, "{} jobs are due now."),
    "cancel": ("cancel", "scheduled", {}, "Cancelled {} jobs."),
    "requeue": ("requeue", "dead_lettered", {}, "Requeued {} jobs."),
    "delete": ("delete", "succeeded", {"reason": "request 881"}, "Deleted {} jobs."),
}


@backwave.job("counted.step")
def step(): ...


@pytest.fixture(autouse=True)
def small_batches(monkeypatch):
    monkeypatch.setattr(bounds, "MAX_BATCH", 3)


def cap_at(monkeypatch, number):
    monkeypatch.setattr(selection, "MAX_JOBS_PER_ACTION", number)


def act(client, action, query="", **values):
    sent = {"action": action, "everything": "1", "seen": 0, **values}
    (message,) = flash_messages(client.post(LIST + query, sent, follow=True))
    return message


def changed_jobs():
    entries = OperatorAction.objects.filter(target_kind="job", result="done")
    return sorted(entries.values_list("target", flat=True))


@pytest.mark.parametrize(
    ("cap", "counts", "query"), [(12, [12], ""), (5, [5, 5, 2], ""), (7, [7, 5], "?search=4711")]
)
@pytest.mark.parametrize("case", long_except(ACTIONS, "to a later queue", "requeue", "delete"))
def test_each_job_is_changed_once_across_batches_queues_and_repeats(
    admin_client, monkeypatch, *, case, cap, counts, query
):
    action, state, values, message = ACTIONS[case]
    cap_at(monkeypatch, cap)
    PumpFactory.create(queues=["bulk", "default", "mail", "slow"], seen_at=timezone.now())
    common = {"state": state, "due_at": timezone.now() + timedelta(days=1)}
    common["payload"] = '{"args":[4711],"kwargs":{}}'
    jobs = many(7, **common) + many(3, queue="mail", **common) + many(2, limit_key="k", **common)
    for turn, count in enumerate(counts, 1):
        number = {"number": count} if action == "delete" else {}
        said = act(admin_client, action, query, **values, **number)
        assert said.startswith(message.format(count))
        assert (MORE in said) is (turn < len(counts))
    number = {"number": 0} if action == "delete" else {}
    assert act(admin_client, action, query, **values, **number).startswith("Nothing was changed")
    if action == "delete":  # The log keeps no entry for each deleted job.
        assert not Job.objects.exists()
    else:
        assert changed_jobs() == sorted(str(job.pk) for job in jobs)


def test_ticked_jobs_that_already_have_the_priority_are_not_counted(admin_client):
    jobs = many(2) + many(1, priority=-5)
    sent = {"action": "move", "seen": 0, "priority": 5, "_selected_action": [j.pk for j in jobs]}
    assert flash_messages(admin_client.post(LIST, sent, follow=True)) == [
        "Changed 2 jobs. 1 job is left out: it already has this queue and priority."
    ]


def test_cancel_counts_the_selected_dependents_of_selected_jobs(admin_client):
    parent, *_others = (step.enqueue() for _ in range(4))
    for _ in range(7):
        parent = step.options(after=parent).enqueue()
    assert act(admin_client, "cancel") == "Cancelled 11 jobs."
    assert changed_jobs() == sorted(str(job.pk) for job in Job.objects.all())


def test_job_that_moves_ahead_during_an_action_is_selected_once():
    jobs = many(7)
    wanted = monitor.JobConditions({}, timezone.now())
    found = []
    for job_id in monitor.MatchingJobs(wanted, states=[JobState.SCHEDULED]).ids():
        found.append(job_id)
        Job.objects.filter(pk=job_id).update(due_at=timezone.now() + timedelta(days=1))
        assert len(found) <= len(jobs)
    assert sorted(found) == sorted(job.pk for job in jobs)
