"""What the pages say about jobs that share calls."""

import re
from html import unescape

import pytest
from django.db.models import F
from django.urls import reverse

import backwave_django as backwave
from backwave_django import monitor
from backwave_django.models import Job, Outcome
from backwave_django.monitor.call_sizes import explain_small_calls
from backwave_django.monitor.health.metrics import render_metrics
from backwave_django.monitor.pumps import count_leases_by_pump
from backwave_django.store import default_store
from backwave_django.testing import Harness
from tests.admin.conftest import VIEW_PERMISSIONS, checked_html, confirm_action
from tests.support.builders import DAY, PUMP, SECOND, claim_request
from tests.support.factories import AttemptCountFactory

pytestmark = pytest.mark.django_db


@pytest.fixture
def index():
    @backwave.job("calls.index", batch=backwave.Batch(20), schedulable=True)
    def index(ids: list[int], shop: int = 0, ctx=backwave.context()) -> None:
        ctx.stdout.write("sent to the search service\n")
        if 98 in ids:
            ctx.fail(98, backwave.GiveUp("rejected"))
        if 99 in ids:
            raise backwave.GiveUp("bad item")

    return index


def run_jobs():
    with Harness(raises=False) as harness:
        harness.run_until_idle()


def read(client, name, *args):
    return checked_html(client.get(reverse(f"admin:backwave_{name}", args=args)))


def follow(client, page, text):
    return client.get(unescape(re.search(f'<a href="([^"]*)">{text}</a>', page)[1]))


def list_ids(response):
    return {job.pk for job in response.context["cl"].result_list}


def test_page_links_to_the_other_jobs_and_the_log_of_the_call(admin_client, index):
    handles = index.enqueue_many([([number],) for number in range(23)])
    run_jobs()
    page = read(admin_client, "job_change", handles[3].id)
    assert list_ids(follow(admin_client, page, "Ran with 19 others")) == {
        each.id for each in handles[:20]
    }
    log_page = checked_html(follow(admin_client, page, "Log of the call"))
    assert "sent to the search service" in log_page
    assert "Log of the call" not in log_page
    AttemptCountFactory.create(wire_name="calls.index", number=23)  # as a pump would
    assert "about 12 jobs per call" in read(admin_client, "jobtype_changelist")
    assert "calls are small" not in read(admin_client, "jobtype_change", "calls.index")


def test_failure_of_a_shared_call_is_not_shown_as_the_job_s_own(admin_client, index):
    good, _bad = index.enqueue_many([([1],), ([99],)])
    run_jobs()
    page = read(admin_client, "job_change", good.id)
    assert "shared call failed" in page
    assert "Ran with 1 other<" in page


def test_rejected_item_links_to_its_call(admin_client, index):
    _good, rejected = index.enqueue_many([([1],), ([98],)])
    run_jobs()
    # In real time, each job's own end comes a little after that of the call.
    Outcome.objects.filter(job_id=rejected.id).update(finished_at=F("finished_at") + SECOND)
    assert "Ran with 1 other<" in read(admin_client, "job_change", rejected.id)


def test_page_finds_the_other_jobs_after_the_leader_is_purged(admin_client, index):
    leader, rejected, other = index.enqueue_many([([1],), ([98],), ([2],)])
    run_jobs()
    Job.objects.filter(pk=leader.id).update(terminal_at=F("terminal_at") - 20 * DAY)
    default_store().purge(limit=9, now=monitor.database_clock())
    page = read(admin_client, "job_change", rejected.id)
    assert "The log of the call has been deleted" in page
    assert list_ids(follow(admin_client, page, "Ran with other jobs")) == {rejected.id, other.id}


@pytest.mark.parametrize("may_see", [True, False])
def test_page_says_which_items_are_left_and_why(login_with, may_see):
    @backwave.job("calls.push", batch=backwave.Batch(9))
    def push(devices: list[dict], ctx=backwave.context()) -> None:
        ctx.fail(devices[1], backwave.GiveUp(f"<b>{devices[1]['token']} is unknown"))

    handle = push.enqueue([{"name": name, "token": f"hunter-{name}"} for name in ("ada", "bob")])
    run_jobs()
    client = login_with(*VIEW_PERMISSIONS, *["view_job_sensitive"] * may_see)
    page = read(client, "job_change", handle.id)
    section = page.partition('id="bw-items"')[2].partition("</section>")[0]
    assert "Gave up</strong> · 1 item" in section
    assert ("bob" in section, "is unknown" in section) == (may_see, may_see)
    assert not re.search("hunter|ada|<b>", section)


def test_run_form_refuses_an_empty_list(admin_client, index):
    url = reverse("admin:backwave_jobtype_run", args=["calls.index"])
    page = confirm_action(admin_client, url, **{"argument-ids": "[]", "argument-shop": "0"})
    assert "Enter at least one item." in page.text
    assert not Job.objects.exists()


def test_running_call_uses_one_slot(admin_client, index):
    handles = index.enqueue_many([([number],) for number in range(65)])
    request = claim_request(limit=1, batch_sizes={"calls.index": 20}, max_followers=99)
    default_store().claim(request, now=monitor.database_clock())
    page = read(admin_client, "job_change", handles[3].id)
    assert list_ids(follow(admin_client, page, "Runs with 19 others")) == {
        each.id for each in handles[:20]
    }
    assert count_leases_by_pump() == {PUMP: 1}
    metrics = render_metrics()
    assert 'backwave_slots_wanted{group="default"} 4' in metrics
    assert 'backwave_queue_jobs{queue="default",state="running"} 20' in metrics
    assert "in 1 of 0 slots" in admin_client.get(reverse("admin:app_list", args=["backwave"])).text


@pytest.mark.parametrize(
    ("shops", "reason"), [(range(3), "differ in: argument shop."), ([0] * 3, "raise the batch")]
)
def test_job_type_says_why_its_calls_are_small(admin_client, index, shops, reason):
    for shop in shops:
        index.enqueue([1], shop=shop)
        run_jobs()
    page = read(admin_client, "jobtype_change", "calls.index")
    assert "about 1 job per call" in page
    assert reason in page


def test_jobs_that_were_just_purged_give_no_reason_for_small_calls(index):
    assert list(explain_small_calls(index, 1)) == []


@pytest.mark.parametrize("name", ["7", "x:1", f"{PUMP}:one"])
def test_filter_refuses_what_names_no_call(name):
    with pytest.raises(backwave.InvalidOption, match="call"):
        backwave.find_jobs(call=name)
