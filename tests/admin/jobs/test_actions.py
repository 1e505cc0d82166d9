"""Actions on jobs: the page asks first, each has its own permission, and the counts are honest."""

import pytest
from django.contrib.admin.models import LogEntry
from django.contrib.auth.models import User
from django.test import Client
from django.urls import reverse
from django.utils import timezone

from backwave_django import operations
from backwave_django.admin.jobs.selection import MAX_LISTED
from backwave_django.models import Job, OperatorAction
from tests.admin.conftest import VIEW_PERMISSIONS, checked_html, confirm_action, flash_messages
from tests.support.factories import JobFactory, LeaseFactory, OperatorActionFactory

pytestmark = pytest.mark.django_db

LIST = reverse("admin:backwave_job_changelist")
PERMISSIONS = {
    "requeue": "requeue_job",
    "cancel": "cancel_job",
    "run_now": "run_job_now",
    "move": "move_job",
    "delete": "delete_job",
}


def page(action, job):
    return reverse(f"admin:backwave_job_{action}", args=[job.pk])


def chosen(action, *jobs, **values):
    return {"action": action, "_selected_action": [str(job.pk) for job in jobs], **values}


def confirmed(action, *jobs, **values):
    return chosen(action, *jobs, seen="0", reason="because", **values)


def state_of(job):
    return Job.objects.get(pk=job.pk).state


def test_choosing_an_action_asks_first_and_changes_nothing(login_with):
    due, ended = JobFactory.create(), JobFactory.create(state="succeeded")
    running = LeaseFactory.create().job
    client = login_with(*VIEW_PERMISSIONS, "cancel_job")
    text = checked_html(client.post(LIST, chosen("cancel", due, ended, running)))
    for words in (
        "The action does not apply to 1 of the jobs.",
        "Running jobs are asked to stop, but may still finish.",
        f"backwave_cancel {running.pk} {ended.pk} {due.pk}",
        'class="bw-danger" value="Cancel jobs"',
    ):
        assert words in text
    assert [state_of(job) for job in (due, ended, running)] == ["scheduled", "succeeded", "leased"]
    assert not OperatorAction.objects.exists()


def test_confirmed_action_happens_and_is_counted_honestly(login_with):
    due, ended = JobFactory.create(), JobFactory.create(state="succeeded")
    running = LeaseFactory.create().job
    client = login_with(*VIEW_PERMISSIONS, "cancel_job")
    response = client.post(LIST, confirmed("cancel", due, ended, running), follow=True)
    assert flash_messages(response) == [
        (
            "Cancelled 1 job. Asked 1 running job to stop. "
            "1 job is left out: a job that is succeeded cannot be cancelled."
        )
    ]
    assert state_of(due) == "cancelled"
    entry = OperatorAction.objects.get(target=str(due.pk))
    assert (entry.source, entry.reason, entry.result) == ("admin", "because", "done")
    assert entry.actor_name.startswith("person-")


def test_action_on_one_job_is_in_its_history_and_leads_back_to_its_page(login_with):
    dead = JobFactory.create(state="dead_lettered")
    client = login_with(*VIEW_PERMISSIONS, "requeue_job")
    assert page("requeue", dead) in checked_html(
        client.get(reverse("admin:backwave_job_change", args=[dead.pk]))
    )
    response = confirm_action(client, page("requeue", dead), reason="because")
    assert response.redirect_chain == [(reverse("admin:backwave_job_change", args=[dead.pk]), 302)]
    assert flash_messages(response) == ["Requeued 1 job."]
    assert state_of(dead) == "scheduled"
    (entry,) = LogEntry.objects.all()
    assert (entry.object_id, entry.change_message) == (str(dead.pk), "Requeue job")


def test_job_that_was_acted_on_before_can_be_chosen_from_the_list_again(login_with):
    dead = JobFactory.create(state="dead_lettered")
    OperatorActionFactory.create(action="requeue", target=str(dead.pk))
    client = login_with(*VIEW_PERMISSIONS, "requeue_job")
    asked = client.post(LIST, chosen("requeue", dead))
    values = {**chosen("requeue", dead), "seen": asked.context["seen"]}
    assert flash_messages(client.post(LIST, values, follow=True)) == ["Requeued 1 job."]


def test_list_keeps_its_filters_after_an_action(login_with):
    dead = JobFactory.create(state="dead_lettered")
    url = f"{LIST}?state=dead_lettered"
    response = login_with(*VIEW_PERMISSIONS, "requeue_job").post(url, confirmed("requeue", dead))
    assert response["Location"] == url


def test_sent_twice_is_done_once_and_says_so(login_with):
    dead = JobFactory.create_batch(10, state="dead_lettered")
    client = login_with(*VIEW_PERMISSIONS, "requeue_job")
    first = client.post(LIST, confirmed("requeue", *dead), follow=True)
    second = client.post(LIST, confirmed("requeue", *dead), follow=True)
    assert flash_messages(first) == ["Requeued 10 jobs."]
    assert flash_messages(second) == [
        "10 jobs are left out. For each: a job that is scheduled cannot be requeued."
    ]
    assert OperatorAction.objects.filter(result="done", part_of__isnull=False).count() == 10


def test_requeue_reports_what_meets_a_live_unique_key(login_with):
    holder = JobFactory.create(unique_key="k")
    dead = JobFactory.create_batch(2, state="dead_lettered", unique_key="k", unique_live=None)
    other = JobFactory.create(state="dead_lettered")
    client = login_with(*VIEW_PERMISSIONS, "requeue_job")
    response = client.post(LIST, confirmed("requeue", *dead, other), follow=True)
    assert flash_messages(response) == [
        f"Requeued 1 job. 2 jobs are left out. For each: job {holder.pk} holds its unique key."
    ]


def test_run_now_makes_jobs_due(login_with):
    job = JobFactory.create(due_at="2099-01-01T00:00Z")
    client = login_with(*VIEW_PERMISSIONS, "run_job_now")
    response = client.post(LIST, confirmed("run_now", job), follow=True)
    (message,) = flash_messages(response)
    assert message.startswith("1 job is due now. No pump is running. Start one:")


def test_run_now_says_what_blocks_the_job_and_its_page_links_to_the_limit(admin_client, login_with):
    job = JobFactory.create(due_at="2099-01-01T00:00Z", limit_key="api:7")
    link = f"{reverse('admin:backwave_limit_changelist')}?q=api%3A7"
    assert link not in checked_html(admin_client.get(page("change", job)))
    by = {"actor": operations.actor_for(User.objects.get(), reason="secret"), "now": timezone.now()}
    operations.set_limit("api:7", number=0, **by)
    operations.pause(job.queue, **by)
    client = login_with("view_job", "run_job_now")
    (message,) = flash_messages(client.post(LIST, confirmed("run_now", job), follow=True))
    assert message.startswith(
        "1 job is due now. Queue default is paused. Limit key api:7 is at its limit: 0 of 0"
    )
    assert link not in checked_html(client.get(page("change", job)))
    assert link in checked_html(admin_client.get(page("change", job)))
    assert "api:7</th>" in checked_html(admin_client.get(link))


def test_refusal_of_one_job_is_reported_in_words(login_with):
    job = JobFactory.create(state="succeeded")
    client = login_with(*VIEW_PERMISSIONS, "requeue_job")
    assert "There is currently nothing for this action to change." in checked_html(
        client.get(page("requeue", job))
    )
    response = confirm_action(client, page("requeue", job))
    assert flash_messages(response) == [
        "Nothing was changed: a job that is succeeded cannot be requeued."
    ]


@pytest.mark.parametrize("action", PERMISSIONS)
def test_user_who_may_only_view_acts_in_no_way(login_with, action):
    jobs = {
        "requeue": JobFactory.create(state="dead_lettered"),
        "cancel": JobFactory.create(),
        "run_now": JobFactory.create(due_at="2099-01-01T00:00Z"),
        "move": JobFactory.create(),
        "delete": JobFactory.create(state="succeeded"),
    }
    job = jobs[action]
    before = Job.objects.values().get(pk=job.pk)
    client = login_with()
    assert client.post(LIST, confirmed(action, job)).status_code == 403
    assert client.post(LIST, chosen(action, job, select_across="1", index="0")).status_code == 403
    client.get(LIST, confirmed(action, job))
    assert Job.objects.values().get(pk=job.pk) == before
    assert not OperatorAction.objects.exists()
    assert f'value="{action}"' not in checked_html(client.get(LIST))


@pytest.mark.parametrize(("action", "permission"), PERMISSIONS.items())
def test_one_permission_allows_one_action(login_with, action, permission):
    job = JobFactory.create()
    client = login_with(*VIEW_PERMISSIONS, permission)
    for each in PERMISSIONS:
        expected = 200 if each == action else 403
        assert client.post(LIST, chosen(each, job)).status_code == expected
        assert client.get(page(each, job)).status_code == expected


def test_permission_to_act_without_permission_to_view_is_not_enough(login_with):
    client = login_with("cancel_job")
    assert client.post(LIST, confirmed("cancel", JobFactory.create())).status_code == 403


def test_without_csrf_token_nothing_happens(django_user_model):
    user = django_user_model.objects.create_superuser("root")
    client = Client(enforce_csrf_checks=True)
    client.force_login(user)
    job = JobFactory.create()
    assert client.post(LIST, confirmed("cancel", job)).status_code == 403
    assert state_of(job) == "scheduled"


@pytest.mark.parametrize("action", ["", "delete_selected", "_act", "get_urls"])
def test_unknown_action_does_nothing(admin_client, action):
    job = JobFactory.create()
    response = admin_client.post(LIST, confirmed(action, job), follow=True)
    assert flash_messages(response) == ["Nothing was changed: choose an action."]
    assert state_of(job) == "scheduled"


def test_none_and_too_many_jobs_do_nothing(admin_client):
    many = chosen("cancel", *Job.objects.bulk_create(JobFactory.build_batch(501)))
    for values in ({"action": "cancel"}, many):
        response = admin_client.post(LIST, values, follow=True)
        assert flash_messages(response) == ["Nothing was changed: choose 1 to 500 jobs."]


def test_selected_jobs_that_were_deleted_are_reported(admin_client):
    response = admin_client.post(LIST, chosen("cancel", JobFactory.build()), follow=True)
    assert flash_messages(response) == ["Nothing was changed: the selected jobs no longer exist."]


def test_select_across_acts_only_on_selected_jobs(admin_client):
    ticked, other = JobFactory.create(), JobFactory.create()
    admin_client.post(LIST, confirmed("cancel", ticked, select_across="1"))
    assert [state_of(job) for job in (ticked, other)] == ["cancelled", "scheduled"]


def test_reason_that_is_too_long_is_asked_again(admin_client):
    job = JobFactory.create()
    values = {**confirmed("cancel", job), "reason": "x" * 2001}
    text = checked_html(admin_client.post(LIST, values))
    assert "at most 2000 characters" in text
    assert state_of(job) == "scheduled"


def test_page_that_asks_lists_the_first_jobs(admin_client):
    jobs = JobFactory.create_batch(MAX_LISTED + 3)
    response = admin_client.post(LIST, chosen("cancel", *jobs))
    assert f"{MAX_LISTED + 3} jobs" in checked_html(response)
    assert len(response.context["about"].samples) == MAX_LISTED
