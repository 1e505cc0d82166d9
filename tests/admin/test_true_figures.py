"""What a page states is what the database holds."""

import re
from datetime import timedelta

import pytest
from django.urls import reverse
from django.utils import timezone

from backwave_django import operations
from backwave_django.models import Job, OperatorAction
from testproject.shop.models import Customer, Order
from tests.admin.conftest import checked_html
from tests.support.admin import dashboard, schedules
from tests.support.admin.forms import Form
from tests.support.admin.job_list import LIST, many
from tests.support.factories import (
    T0,
    DependencyFactory,
    JobFactory,
    LeaseFactory,
    LimitFactory,
    OutcomeFactory,
    PumpFactory,
    ScheduleFactory,
    WorkflowFactory,
)

pytestmark = [pytest.mark.slow, pytest.mark.django_db]


def url(name, *keys):
    return reverse(f"admin:backwave_{name}", args=keys)


@pytest.fixture
def read(admin_client):
    return lambda address: checked_html(admin_client.get(address))


def test_pattern_has_no_count_of_running_jobs(read):
    LimitFactory.create(key="customer:*")
    LeaseFactory.create_batch(4, limit_key="customer:1")
    page = read(url("limit_changelist"))
    assert dict(re.findall(r">customer:(.)</th>\s*<td[^>]*>([^<]*)", page)) == {
        "*": "-",
        "1": "4/5",
    }
    assert "0 jobs running" not in read(url("limit_set", "customer:*"))


def test_shutdown_names_the_other_pumps_of_the_process(admin_client):
    first, second = (dashboard.pump(group=group, pid=7) for group in ("default", "mail"))
    dashboard.pump(group="elsewhere", pid=8)
    LeaseFactory.create(pump_id=second.pk)
    text = Form(admin_client, url("pump_drain", first.pk)).text
    assert "mail on web-1:7 stops too, because it is in the same process. It runs 1 job." in text
    assert "elsewhere" not in text


@pytest.mark.parametrize("was_killed", [False, True])
def test_pump_that_was_killed_during_its_shutdown_did_not_stop_cleanly(read, was_killed):
    at = timezone.now() - timedelta(hours=1)
    PumpFactory.create(seen_at=at, stopping_since=at, stopped_at=None if was_killed else at)
    assert ("did not stop cleanly" in read(url("pump_changelist"))) is was_killed


def test_slots_in_use_are_counted_from_the_leases(read):
    LeaseFactory.create_batch(8, pump_id=dashboard.pump(pool_size=8, executing=0).pk)
    page = read(url("pump_changelist"))
    assert "8 of 8 slots in use" in page
    assert ">8/8<" in page


def test_unchanged_window_is_not_called_changed(admin_client):
    operations.open_queue("mail", "20:00-06:00 UTC", actor="bob")
    message = Form(admin_client, url("queue_window", "mail")).send(reason="x")
    assert message == "Nothing was changed: this window is already set."
    assert OperatorAction.objects.count() == 1


def test_shorter_pause_is_not_called_done(admin_client):
    operations.pause("mail", actor="bob")
    form = Form(admin_client, url("queue_pause", "mail"))
    message = form.send(length="60", reason="x")
    assert message == "Nothing was changed: the queue is already paused for longer."


def test_resuming_a_queue_says_that_all_are_paused(admin_client):
    operations.pause("mail", actor="bob")
    operations.pause_all(actor="bob")
    form = Form(admin_client, url("queue_resume", "mail"))
    assert "immediately" not in form.text
    assert "All queues are paused, so no job starts yet." in form.send(reason="x")


def test_new_schedule_has_none_of_the_runs_of_a_deleted_namesake(admin_client):
    many(1, schedule="nightly", scheduled_for=T0, state="dead_lettered")
    many(1, schedule="nightly", state="dead_lettered")
    now, before = timezone.now(), list(Job.objects.values())
    ScheduleFactory.create(name="nightly", created_at=now, next_at=now + timedelta(hours=1))
    response = admin_client.get(schedules.url("change", "nightly"))
    assert response.context["runs"] == []
    assert " failing</span>" not in checked_html(response)
    assert list(Job.objects.values()) == before


def test_schedule_shows_a_first_run_whose_time_had_just_passed(admin_client):
    now = timezone.now()
    ScheduleFactory.create(name="nightly", created_at=now)
    many(1, schedule="nightly", scheduled_for=now - timedelta(seconds=1), created_at=now)
    assert len(admin_client.get(schedules.url("change", "nightly")).context["runs"]) == 1


def test_recent_actions_have_their_target_count_and_result(read):
    failed = dashboard.fail("shop.charge")
    operations.cancel([failed.pk, *(job.pk for job in many(2))], actor="maria")
    operations.cancel(failed.pk, actor="maria")
    operations.acknowledge_failure(str(dashboard.FailureGroup.objects.get().pk), actor="maria")
    page = read(dashboard.PAGE)
    assert "maria: cancel 3 jobs</strong> (2 done, 1 refused)" in page
    assert f"maria: cancel job {failed.pk}</strong> (refused)" in page
    assert "maria: acknowledge failure shop.charge</strong> (done)" in page


def test_missing_worker_is_shown_beside_other_notes(read):
    dashboard.fail("shop.charge")
    page = read(dashboard.PAGE)
    assert 'class="bw-alerts"' in page
    assert "No worker is running." in page


def test_audit_log_has_no_parts_of_an_impossible_entry(read):
    assert "No action matches." in read(f"{url('operatoraction_changelist')}?part_of={'9' * 23}")


@pytest.mark.parametrize("name", [".", "..", "_2E"])
def test_schedule_with_a_name_of_dots_has_a_page(admin_client, name):
    ScheduleFactory.create(name=name)
    ((_row, link),) = admin_client.get(url("schedule_changelist")).context["rows"]
    assert {".", ".."}.isdisjoint(link.split("/"))
    assert admin_client.get(link).context["title"] == name


@pytest.mark.parametrize("model", ["job", "workflow", "operatoraction"])
def test_search_keeps_the_rows_per_page(read, model):
    assert 'name="per" value="200"' in read(f"{url(f'{model}_changelist')}?per=200")


def test_no_attempt_has_a_negative_duration(read):
    job = JobFactory.create(state="succeeded", run=1)
    OutcomeFactory.create(job=job, started_at=T0, finished_at=T0 - timedelta(milliseconds=3))
    assert "-0.0 s" not in read(url("job_change", job.pk))
    assert ">0 ms<" in read(LIST)


def test_next_runs_name_the_zone_of_the_site(read, settings):
    settings.TIME_ZONE = "Asia/Tokyo"
    ScheduleFactory.create(name="nightly", next_at=timezone.now() + timedelta(hours=1))
    assert ">In Asia/Tokyo<" in read(schedules.url("change", "nightly"))


def test_page_of_a_row_says_that_its_list_of_jobs_stops(admin_client):
    order = Order.objects.create(number="W-1", customer=Customer.objects.create(), placed_at=T0)
    many(11, about=f"shop.order:{order.pk}")
    response = admin_client.get(reverse("admin:shop_order_change", args=[order.pk]))
    assert "This list stops at 10 jobs." in response.content.decode()


def test_diagram_says_how_many_jobs_it_leaves_out(read):
    first = JobFactory.create(workflow=WorkflowFactory.create().pk)
    for number in range(15):
        DependencyFactory.create(
            parent=first, child__workflow=first.workflow, child__wire_name=f"type.{number}"
        )
    assert "no room for 3 more jobs" in read(url("workflow_change", first.workflow))
