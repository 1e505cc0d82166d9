"""The page of one job: everything to know about it, less what the person may not see."""

import re
from datetime import timedelta

import pytest
from django.db import connection
from django.test.utils import CaptureQueriesContext
from django.urls import reverse
from django.utils import timezone

from backwave_django.core.lifecycle.retries import Retry
from backwave_django.models import Job
from tests.admin.conftest import VIEW_PERMISSIONS, checked_html
from tests.support.factories import (
    T0,
    DependencyFactory,
    JobFactory,
    LeaseFactory,
    OperatorActionFactory,
    OutcomeFactory,
    PumpFactory,
)

pytestmark = pytest.mark.django_db

SECRETS = '{"args": [], "kwargs": {"user": "u", "password": "hunter2", "cards": ["4111"]}}'


def page(job):
    return reverse("admin:backwave_job_change", args=[job.pk])


def dead_job(**values):
    job = JobFactory.create(state="dead_lettered", run=1, spent=1, payload=SECRETS, **values)
    OutcomeFactory.create(
        job=job,
        message="no route to hunter3",
        traceback="Traceback of hunter4",
        log="line of hunter5",
        pump_id=PumpFactory.create(hostname="web-9").pk,
    )
    return job


def test_page_says_what_happened_and_why(login_with):
    text = checked_html(login_with().get(page(dead_job(tags={"tenant": "acme"}, unique_key="u:1"))))
    for words in (
        "The job is dead-lettered after 1 attempt: no attempts left.",
        "failed → scheduled",
        "TimeoutError",
        "web-9",
        "9 s",
        "acme",
        "u:1",
    ):
        assert words in text


def test_page_leads_with_the_arguments_and_the_newest_traceback(admin_client):
    job = dead_job()
    OutcomeFactory.create(job=job, run=2, attempt=2, traceback="the newest traceback")
    text = checked_html(admin_client.get(page(job)))
    unfolded = re.sub(r"(?s)<details>.*?</details>", "", text)
    order = ("&quot;4111", "The job is dead-lettered", "the newest traceback", ">Details<")
    assert sorted(order, key=unfolded.index) == list(order)
    assert ("hunter4" in text, "hunter4" in unfolded) == (True, False)


@pytest.mark.parametrize(
    ("state", "hours", "count"), [("scheduled", 1, 1), ("scheduled", -1, 0), ("cancelled", 1, 0)]
)
def test_only_an_attempt_that_lies_ahead_is_announced(admin_client, state, hours, count):
    job = JobFactory.create(state=state, run=2, due_at=timezone.now() + timedelta(hours=hours))
    OutcomeFactory.create(job=job, run=1, next_due_at=T0)
    OutcomeFactory.create(job=job, run=2, next_due_at=job.due_at)
    assert checked_html(admin_client.get(page(job))).count("Next attempt:") == count


def test_page_shows_the_share_and_only_keys_that_limit(login_with):
    text = checked_html(login_with().get(page(JobFactory.create(share="acme-9"))))
    assert ("acme-9" in text, "Limit key" in text) == (True, False)
    text = checked_html(
        login_with().get(page(JobFactory.create(share="acme-9", limit_key="gateway-9")))
    )
    assert "gateway-9" in text


def test_page_says_what_was_set_for_this_job_alone(login_with):
    own = Retry(max_attempts=5, initial=timedelta(seconds=10), maximum=timedelta(hours=1)).encode()
    job = JobFactory.create(own_retry=own, own_attempts=7, own_timeout_seconds=90)
    text = checked_html(login_with().get(page(job)))
    for label, value in (
        ("Attempts", "7"),
        ("Retry delays", "10 s, then 3 times longer each time, up to 1 h"),
        ("Timeout", "1 min 30 s"),
    ):
        assert f"<dt>{label} (this job only)</dt><dd>{value}</dd>" in text
    assert "this job only" not in checked_html(login_with().get(page(JobFactory.create())))


def test_without_the_permission_users_see_the_shape_and_no_values(login_with):
    with CaptureQueriesContext(connection) as captured:
        text = checked_html(login_with().get(page(dead_job())))
    assert "hunter" not in text
    assert "4111" not in text
    assert "&quot;password&quot;: &quot;str(7)&quot;" in text
    assert "&quot;cards&quot;: &quot;list(1) of str&quot;" in text
    assert "Values are hidden." in text
    assert "Messages and tracebacks are hidden." in text
    reads = [each["sql"] for each in captured if each["sql"].startswith("SELECT")]
    assert not any('"traceback"' in sql for sql in reads)


def test_with_the_permission_users_see_values_but_no_secrets(login_with):
    text = checked_html(login_with(*VIEW_PERMISSIONS, "view_job_sensitive").get(page(dead_job())))
    assert "hunter2" not in text
    for shown in ("4111", "********", "hunter3", "hunter4", "hunter5"):
        assert shown in text


def test_page_stays_out_of_caches(login_with):
    assert "no-store" in login_with().get(page(dead_job()))["Cache-Control"]


def test_data_is_never_html(admin_client):
    evil = "<script>alert(1)</script>"
    job = JobFactory.create(
        wire_name=evil, queue=evil[:90], payload=f'"{evil}"', tags={evil: evil}, unique_key=evil
    )
    OutcomeFactory.create(job=job, run=0, error_class=evil, message=evil, traceback=evil)
    assert "<script>alert" not in checked_html(admin_client.get(page(job)))


def test_payload_that_cannot_be_decoded_says_so(admin_client):
    text = checked_html(admin_client.get(page(JobFactory.create(payload="{not json"))))
    assert "This value cannot be decoded:" in text


def test_large_payload_is_cut(admin_client):
    job = JobFactory.create(payload='{"args": [], "kwargs": {"x": "%s"}}' % ("y" * 100_000))
    response = admin_client.get(page(job))
    assert "more characters" in checked_html(response)
    assert len(response.content) < 60_000


def test_running_job_shows_its_lease_and_progress(login_with):
    lease = LeaseFactory.create(progress_done=1200, progress_total=2000, progress_message="rows")
    text = checked_html(login_with().get(page(lease.job)))
    assert "Running since" in text
    assert "1,200/2,000<" in text
    assert "1,200/2,000 rows" in checked_html(
        login_with("view_job", "view_job_sensitive").get(page(lease.job))
    )


def test_dependencies_link_to_each_other(login_with):
    edge = DependencyFactory.create(parent__wire_name="shop.charge")
    client = login_with()
    assert page(edge.parent) in checked_html(client.get(page(edge.child)))
    assert page(edge.child) in checked_html(client.get(page(edge.parent)))


def test_parent_that_was_purged_is_named_without_a_link(login_with):
    edge = DependencyFactory.create()
    edge.parent.delete()
    text = checked_html(login_with().get(page(edge.child)))
    assert f"{edge.parent_id} (deleted)" in text


def test_operator_log_shows_only_to_those_who_may_see_it(login_with):
    job = JobFactory.create()
    OperatorActionFactory.create(target=str(job.pk), reason="vendor outage")
    assert "vendor outage" in checked_html(login_with().get(page(job)))
    assert "vendor outage" not in checked_html(login_with("view_job").get(page(job)))


def test_only_actions_that_are_allowed_and_would_change_the_job_are_offered(login_with):
    def offered(client, job):
        return [str(button.label) for button in client.get(page(job)).context["buttons"]]

    everything = (
        *VIEW_PERMISSIONS,
        "requeue_job",
        "cancel_job",
        "run_job_now",
        "move_job",
        "delete_job",
    )
    dead, due = dead_job(), JobFactory.create()
    assert offered(login_with(), dead) == []
    assert offered(login_with(*everything), dead) == ["Requeue job", "Delete job"]
    assert offered(login_with(*everything), due) == ["Cancel job", "Change queue or priority"]
    later = JobFactory.create(due_at=timezone.now() + timedelta(hours=1))
    assert offered(login_with(*everything), later) == [
        "Cancel job",
        "Run job now",
        "Change queue or priority",
    ]
    assert offered(login_with(*everything), JobFactory.create(state="succeeded")) == ["Delete job"]


@pytest.mark.parametrize("text", ["01900000-0000-7000-8000-000000000001", "no-id"])
def test_job_that_is_gone_leads_back_to_the_list(login_with, text):
    url = reverse("admin:backwave_job_change", args=[text])
    response = login_with().get(url, follow=True)
    assert response.redirect_chain[-1][0] == reverse("admin:backwave_job_changelist")
    assert f"The job {text} does not exist" in checked_html(response)


def test_page_takes_a_bounded_number_of_statements(login_with):
    client = login_with()
    job = dead_job()
    for run in range(2, 40):
        OutcomeFactory.create(job=job, run=run)
    with CaptureQueriesContext(connection) as captured:
        client.get(page(job))
    assert len(captured) <= 16


def test_history_is_what_the_operator_log_says_of_the_job(login_with):
    job, other = dead_job(), dead_job()
    OperatorActionFactory.create(target=str(job.pk), reason="vendor outage")
    OperatorActionFactory.create(target=str(other.pk), reason="wrong order")
    client = login_with()
    url = reverse("admin:backwave_job_history", args=[job.pk])
    assert url in checked_html(client.get(page(job)))
    text = checked_html(client.get(url, follow=True))
    assert "vendor outage" in text
    assert "wrong order" not in text


def test_post_to_the_page_of_a_job_changes_nothing(admin_client):
    job = JobFactory.create(due_at=T0)
    assert admin_client.post(page(job), {"queue": "other"}).status_code == 403
    assert Job.objects.get().queue == "default"


def test_page_without_permission_to_view_is_refused(login_with):
    assert login_with("view_queue").get(page(JobFactory.create())).status_code == 403


def test_last_error_is_the_newest_even_without_a_traceback(admin_client):
    job = dead_job()
    OutcomeFactory.create(job=job, run=2, attempt=2, kind="timed_out", traceback="")
    assert admin_client.get(page(job)).context["last_error"].number == 2


def test_page_says_that_a_job_gave_up(admin_client):
    job = dead_job(cause="gave_up")
    job.outcomes.update(kind="gave_up", error_class="backwave_django.core.signals.GiveUp")
    text = checked_html(admin_client.get(page(job)))
    assert ("The job gave up." in text, "attempt raised" in text) == (True, False)


def test_stack_is_masked_and_needs_the_permission(admin_client, login_with):
    job = JobFactory.create(state="leased", run=1, payload=SECRETS)
    stack = '  File "a.py", line 7, in <module>\n    log_in("hunter2")\n'
    LeaseFactory.create(job=job, stack=stack, sampled_at=timezone.now())
    text = checked_html(admin_client.get(page(job)))
    assert ("line 7, in &lt;module&gt;" in text, "hunter2" in text) == (True, False)
    assert "line 7" not in checked_html(login_with(*VIEW_PERMISSIONS).get(page(job)))
