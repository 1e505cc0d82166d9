"""Each page and each read-only command works, whichever kinds of jobs exist.

Django simplifies a condition that can match nothing, and the result differs between its versions
and databases. So each state lacks something that the others have.
"""

import json
import re
from collections import deque
from contextlib import suppress
from datetime import timedelta
from functools import cache
from html import unescape
from io import StringIO
from urllib.parse import parse_qsl, urljoin, urlsplit

import pytest
from django.core import mail
from django.core.management import call_command
from django.urls import resolve
from django.utils import timezone

import backwave_django as backwave
from backwave_django import views
from backwave_django.admin.base.changelist import PAGE_SIZE_PARAM
from backwave_django.models import Job
from backwave_django.testing import Harness
from tests.admin.conftest import checked_html
from tests.support.admin.dashboard import PAGE, pump
from tests.support.factories import LeaseFactory, LimitFactory, ScheduleFactory
from tests.support.management.commands import run
from tests.tools.admin_tour.pages import list_urls, url

pytestmark = pytest.mark.django_db


@backwave.job("states.charge", retry=backwave.Retry(max_attempts=2, initial=3600))
def charge(outcome):
    if outcome != "paid":
        raise {"retry": TimeoutError, "refused": backwave.GiveUp}[outcome]("the bank says no")


def no_jobs():
    """The state right after ``migrate``."""


def only_due_jobs():
    charge.enqueue("paid")


def only_successes():
    with Harness():
        charge.enqueue("paid").wait(1)


def only_retries():
    with Harness(raises=False) as harness:
        charge.enqueue("retry")
        harness.run_until_idle()


def only_dead_letters():
    with Harness(raises=False) as harness:
        charge.enqueue("refused")
        harness.run_until_idle()


def everything():
    with Harness(raises=False) as harness:
        backwave.chain(charge.s("paid"), charge.s("refused"), charge.s("paid")).enqueue()
        backwave.chain(charge.s("retry"), charge.s("paid")).enqueue()
        harness.run_until_idle()
    LeaseFactory.create(pump_id=pump().pk)
    LimitFactory.create()
    ScheduleFactory.create()


STATES = (no_jobs, only_due_jobs, only_successes, only_retries, only_dead_letters, everything)


@pytest.fixture(params=STATES)
def jobs(request):
    request.param()
    return list(Job.objects.all())


@cache
def kind_of_page(address):
    """Return what two links have in common if they run the same queries."""
    parts = urlsplit(address)
    query = dict(parse_qsl(parts.query))
    # Every page size is larger than these lists, so it need not be tried again with each filter.
    names = frozenset(query) - {PAGE_SIZE_PARAM} or frozenset(query)
    return resolve(parts.path).url_name, query.get("state"), query.get("timing"), names


def open_linked_pages(client, addresses):
    """Open these pages, and one of each kind that their links lead to. Return the URL names."""
    waiting, kinds = deque(addresses), set(map(kind_of_page, addresses))
    while waiting:
        address = waiting.popleft()
        page = checked_html(client.get(address, follow=True))
        for link in re.findall(r'<a [^>]*href="([^"]+)"', page):
            target = urljoin(address, unescape(link))
            if target.startswith(PAGE) and (kind := kind_of_page(target)) not in kinds:
                kinds.add(kind)
                waiting.append(target)
    return {name for name, *_ in kinds}


def test_each_page_opens(admin_client, jobs):
    pages_of_jobs = [url("job_change", job.pk) for job in jobs]
    opened = open_linked_pages(admin_client, [*list_urls().values(), *pages_of_jobs])
    assert {"backwave_queue_change", "backwave_jobtype_change"} <= opened


def report(*arguments):
    """Return what a command prints, although it exits with a code if it finds a problem."""
    out = StringIO()
    with suppress(SystemExit):
        call_command(*arguments, stdout=out)
    return out.getvalue()


def test_each_read_only_command_answers(jobs):
    counts = json.loads(report("backwave_status", "--format=json"))["jobs"]
    assert sum(count["number"] for count in counts.values()) == len(jobs)
    assert "attempts in the last hour: " in report("backwave_status")
    has_failures = any(job.fingerprint for job in jobs)
    assert ("states.charge" in run("backwave_failures")) == has_failures
    assert run("backwave_metrics").endswith("# EOF\n")
    assert report("backwave_doctor")
    assert report("backwave_preflight")
    for job in jobs:
        assert run("backwave_why", job.pk).startswith(f"{job.wire_name} {job.pk}: ")
    for action in ("cancel", "delete", "requeue", "rerun", "run_now"):
        assert run(f"backwave_{action}", "--type=states.charge", "--dry-run")


def test_monitoring_and_alerts_agree(jobs, rf, settings):
    settings.ADMINS = ["ada@example.com"]
    settings.BACKWAVE = {"ALERTS": "admins"}
    assert views.metrics(token=None)(rf.get("/")).status_code == 200
    status = json.loads(report("backwave_status", "--format=json"))
    assert views.health(rf.get("/")).status_code == (200 if status["healthy"] else 503)
    for minutes in (1, 3):  # A problem is reported once two checks have seen it.
        with Harness(now=timezone.now() + timedelta(minutes=minutes)):
            report("backwave_status", "--notify")
    has_dead_letters = any(job.state == "dead_lettered" for job in jobs)
    assert any("dead-lettered" in message.body for message in mail.outbox) == has_dead_letters
