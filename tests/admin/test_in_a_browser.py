"""The pages in a real browser, under a strict policy for scripts and styles."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest
from django.apps import apps
from django.db import OperationalError
from django.test import Client
from django.urls import reverse
from django.utils import timezone

import backwave_django as backwave
from backwave_django.jobs.payload.codec import encode_call
from backwave_django.models import Job, Lease, Queue
from backwave_django.monitor.jobs import selection
from backwave_django.testing import Harness
from tests.release.actions.world import HOUR, World, give_up
from tests.support.admin.dashboard import fail, pump
from tests.support.admin.waiting_jobs import order
from tests.support.browser import launch_browser
from tests.support.factories import (
    AttemptCountFactory,
    DependencyFactory,
    FailureGroupFactory,
    JobFactory,
    LeaseFactory,
    OutcomeFactory,
    PumpFactory,
    ScheduleFactory,
    WorkflowFactory,
)
from tests.support.paths import ROOT
from tests.support.pumps.attempts import temporary_job_type
from tests.tools.admin_tour import browser_tour, pages
from tests.tools.admin_tour.incident import Incident

pytestmark = pytest.mark.slow
needs_unfold = pytest.mark.skipif(
    not apps.is_installed("unfold"), reason="test_pages_work_in_django_unfold runs it"
)

PAGE = reverse("admin:app_list", args=["backwave"])
#: Somebody comes back to the tab, which refreshes it without a wait.
REFRESH = "void document.dispatchEvent(new Event('visibilitychange'))"
STATUS = "document.querySelector('.bw-live').innerText"
#: Tables that people would have to scroll sideways.
TOO_WIDE = """[...document.querySelectorAll(".bw-scroll:has(.bw-cards), .bw-results")]
  .filter(each => each.scrollWidth > each.clientWidth).length"""
JOB_LIST = reverse("admin:backwave_job_changelist")
POLICY = "default-src 'self'; object-src 'none'; frame-ancestors 'none'"


def strict(get_response):
    """Middleware that allows nothing inline and no other host."""

    def respond(request):
        response = get_response(request)
        response["Content-Security-Policy"] = POLICY
        return response

    return respond


@pytest.fixture
def page(live_server, settings, tmp_path, admin_user):
    """A browser in which an administrator is logged in."""
    settings.MIDDLEWARE = [f"{__name__}.strict", *settings.MIDDLEWARE]
    client = Client()
    client.force_login(admin_user)
    with launch_browser(tmp_path) as opened:
        opened.log_in(client.cookies, live_server.url)
        yield opened


def failed(**values):
    now = timezone.now()
    known = {"wire_name": values.pop("wire_name"), "fingerprint": "cause"}
    ended = {"state": "dead_lettered", "terminal_at": now, "failed_at": now}
    job = JobFactory.create(**known, **ended, run=1, spent=1, **values)
    FailureGroupFactory.create(**known, error_class="TimeoutError", first_at=now, last_at=now)
    OutcomeFactory.create(job=job, state="dead_lettered", finished_at=now)
    return job


@pytest.mark.long
def test_pages_keep_to_a_strict_policy_fit_a_phone_and_keep_nobody_out(page, live_server):
    flow = WorkflowFactory.create()
    payload = f'{{"args": [], "kwargs": {{"text": "{"long " * 4_000}"}}}}'
    failure = failed(wire_name="mail.campaign", workflow=flow.pk, payload=payload)
    DependencyFactory.create(
        parent=failure, child=JobFactory.create(state="cancelled", workflow=flow.pk), settled=True
    )
    failed(wire_name="x" * 200, schedule="nightly", scheduled_for=timezone.now())
    ScheduleFactory.create(name="nightly", next_at=timezone.now() + timedelta(hours=1))
    AttemptCountFactory.create(wire_name="x" * 200, queue="y" * 100, kind="failed")
    JobFactory.create(queue="y" * 100)
    for address in (
        PAGE,
        reverse("admin:backwave_workflow_change", args=[flow.pk]),
        reverse("admin:backwave_job_change", args=[failure.pk]),
        reverse("admin:backwave_schedule_changelist"),
        reverse("admin:backwave_queue_changelist"),
        reverse("admin:backwave_queue_pause", args=["mail"]),
        reverse("admin:backwave_jobtype_changelist"),
        reverse("admin:backwave_jobtype_change", args=["x" * 200]),
    ):
        for width, scheme in ((1280, "light"), (390, "dark")):
            page.set_viewport(width, scheme=scheme)
            page.open(live_server.url + address)
            assert page.run("document.documentElement.scrollWidth") <= width, address
            assert page.accessibility_violations() == [], address
    assert page.console_errors == []


@pytest.mark.long
def test_dead_letters_are_requeued_by_keyboard_and_the_page_follows(page, live_server):
    failed(wire_name="mail.campaign")
    PumpFactory.create(seen_at=timezone.now() + timedelta(minutes=5))
    page.open(live_server.url + PAGE)
    assert "mail.news" not in page.run("document.body.innerText")
    failed(wire_name="mail.news")
    page.run(REFRESH)
    page.wait_for("document.body.innerText.includes('mail.news')")
    page.tab_to("Requeue jobs…")
    page.press("Enter")
    page.wait_for("document.querySelector('[name=reason]')")
    page.tab_to("Requeue job")
    page.press("Enter")
    page.wait_for("document.querySelector('.messagelist')")
    assert Job.objects.filter(state="scheduled").count() == 1
    assert page.console_errors == []


@pytest.mark.long
def test_an_outage_is_handled_from_the_sidebar_with_a_pause_and_run_now(page, live_server):
    pump()
    job = fail("shop.charge", state="scheduled", max_attempts=2)
    page.set_viewport(1280)
    page.open(f"{live_server.url}{pages.url('workflow_changelist')}?q=nothing&status=failed")
    assert page.accessibility_violations() == []
    page.click_and_wait("#nav-sidebar .model-dashboard a")
    assert page.run("document.querySelector('.bw-message samp').innerText") == "hunter2"
    assert page.accessibility_violations() == []
    page.click_and_wait(".bw-links a[href$='/pause/']")
    assert "Pause job type" in page.run("document.querySelector('.submit-row input').value")
    page.open(live_server.url + pages.url("failuregroup_changelist"))
    page.click_and_wait(".bw-buttons button")
    page.click_and_wait(".submit-row input")
    assert Job.objects.get(pk=job.pk).due_at <= timezone.now()
    assert page.console_errors == []


@pytest.mark.long
@needs_unfold
def test_go_back_is_visible_in_django_unfold(page, live_server):
    for scheme in ("light", "dark"):
        page.set_viewport(1280, scheme=scheme)
        page.open(live_server.url + pages.url("queue_pause", "mail"))
        style = "getComputedStyle(document.querySelector('.closelink'))"
        assert page.run(f"{style}.backgroundColor") != "rgba(0, 0, 0, 0)"
        assert page.accessibility_violations("#content-main") == []


@pytest.mark.long
@needs_unfold
def test_every_page_opens_in_django_unfold(admin_client, transactional_db):
    Incident(dead=12)
    for address in (pages.list_urls() | pages.detail_urls() | pages.confirmation_urls()).values():
        response = admin_client.get(address, follow=True)
        assert response.status_code == 200, address
        assert "backwave/themes.css" in response.text, address


@pytest.mark.long
@pytest.mark.timeout(600)
def test_pages_work_in_django_unfold(need_program):
    """The theme replaces the admin site when Django starts, so it needs a process of its own."""
    need_program("chromium")
    need_program("chromedriver")
    tests = (
        test_go_back_is_visible_in_django_unfold,
        test_every_page_opens_in_django_unfold,
        test_refresh_moves_the_progress_and_keeps_the_focus,
    )
    options = ["--database=sqlite", "--long", "-n0", "--ds=tests.tools.admin_tour.unfold"]
    names = [f"{__file__}::{test.__name__}" for test in tests]
    command = [sys.executable, "-m", "tests", *options, *names]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "skipped" not in done.stdout


def test_refresh_moves_the_progress_and_keeps_the_focus(page, live_server):
    lease = LeaseFactory.create(progress_done=1, progress_total=9, log="first line")
    page.open(live_server.url + pages.url("job_change", lease.job_id))
    page.tab_to("History")
    focus = "[document.activeElement.text, document.querySelector('#bw-facts').offsetTop]"
    before = page.run(focus)
    Lease.objects.update(progress_done=5, log="first line\nsecond line")
    page.run(REFRESH)
    page.wait_for("document.querySelector('progress').value === 5")
    assert "second line" in page.run("document.body.innerText")
    assert page.run(focus) == before

    Job.objects.update(state="succeeded", cause="succeeded", terminal_at=timezone.now())
    page.run(f"document.activeElement.blur(); {REFRESH}")
    page.wait_for("document.querySelector('#bw-title').innerText.includes('succeeded')")
    assert page.console_errors == []


@pytest.mark.long
def test_list_is_dense_and_live_but_moves_no_row_under_a_selection(page, live_server):
    JobFactory.create_batch(20, queue="webhooks")
    page.set_viewport(1366)
    page.open(live_server.url + pages.url("job_changelist"))
    rows = "document.querySelectorAll('#result_list tbody tr')"
    assert page.run(f"{rows}[14].getBoundingClientRect().bottom") <= 850
    for count in (21, 22):  # The second time, the rows are not those that the page began with.
        page.run("document.querySelector('#action-toggle').click()")
        assert f"{count - 1} of {count - 1} selected" in page.run("document.body.innerText")
        JobFactory.create()
        page.run(REFRESH)
        page.wait_for(f"document.querySelector('#bw-tabs').innerText.includes('{count}')")
        assert page.run(f"{rows}.length") == count - 1
        assert "Paused while you select" in page.run(STATUS)
        page.run("document.querySelector('#action-toggle').click()")
        page.wait_for(f"{rows}.length === {count}")
    assert page.accessibility_violations() == []
    page.open(f"{live_server.url}{pages.url('job_changelist')}?q=shop")
    assert "Updates are off" in page.run(STATUS)
    assert page.console_errors == []


def test_page_announces_an_alert_under_the_pointer_and_says_why_it_stops(page, live_server):
    page.set_viewport(1280)
    page.open(live_server.url + PAGE)
    page.call("Input.dispatchMouseEvent", type="mouseMoved", x=700, y=200)
    failed(wire_name="mail.news")
    page.run(REFRESH)
    page.wait_for("document.querySelector('.bw-overview').innerText.includes('mail.news')")
    assert "mail.news" in page.run("document.querySelector('[role=alert]').textContent")
    page.call("Network.setBlockedURLs", urls=["*"])
    page.run(REFRESH)
    page.wait_for(f"{STATUS}.includes('unreachable')")
    page.call("Network.setBlockedURLs", urls=[])
    page.call("Network.clearBrowserCookies")
    page.run(REFRESH)
    page.wait_for(f"{STATUS}.includes('logged out')")


@pytest.mark.timeout(600)
@pytest.mark.database("sqlite")
@pytest.mark.long
def test_every_page_fits_and_keeps_nobody_out_with_extreme_values(page, live_server):
    Incident(dead=12).add_extremes()
    found = []
    for name, address in (
        pages.list_urls() | pages.detail_urls() | pages.confirmation_urls()
    ).items():
        looks = [(390, "dark"), (1280, "light")]
        for width, scheme in looks[: 1 if name.startswith("ask") else 2]:  # They share a template.
            page.set_viewport(width, scheme=scheme)
            page.open(live_server.url + address)
            # Otherwise axe compares the folded alerts' colours with whatever is in their place.
            page.run("document.querySelector('details.bw-more')?.setAttribute('open', '')")
            if page.run("document.documentElement.scrollWidth") > width or page.run(TOO_WIDE):
                found.append((name, width, "too wide"))
            # The rest of the order's page is Django's own.
            barriers = page.accessibility_violations(".bw-about" if name == "order" else "html")
            found += [(name, width, each) for each in barriers + page.small_targets()]
    assert found == [], "\n".join(map(str, found))
    assert page.console_errors == []


@pytest.mark.database("sqlite")
def test_questions_are_answered_and_jobs_requeued_without_scripts(page, live_server):
    Incident(dead=12)
    page.call("Emulation.setScriptExecutionDisabled", value=True)
    list(browser_tour.click_count_table(page, live_server.url))
    assert page.run("typeof django") == "undefined"
    assert Job.objects.filter(wire_name="mail.send_campaign", state="scheduled").count() == 12

    page.open(f"{live_server.url}{pages.url('job_changelist')}?type=mail.send_campaign")
    page.run("document.querySelector('[name=action]').value = 'cancel'")
    page.run("document.querySelector('[name=everything]').click()")
    page.click_and_wait(".actions button")
    page.click_and_wait(".submit-row input")
    assert "Cancelled 12 jobs." in page.run("document.body.innerText")


@pytest.mark.long
def test_one_of_two_racing_operators_wins(page, live_server, tmp_path, login_with):
    with launch_browser(tmp_path / "other") as other:
        other.log_in(login_with("view_queue", "pause_queue").cookies, live_server.url)
        people = {"mine": page, "theirs": other}
        for reason, each in people.items():
            each.open(live_server.url + pages.url("queue_pause", "mail"))
            each.run(f"document.querySelector('[name=reason]').value = '{reason}'")
        with ThreadPoolExecutor(2) as hands:
            list(hands.map(lambda each: each.click_and_wait(".submit-row input"), people.values()))
        winners = [
            reason
            for reason, each in people.items()
            if each.run("document.querySelector('.messagelist li').className") == "success"
        ]
    assert winners == [Queue.objects.get().pause_reason]


@pytest.mark.long
def test_steps_fit_a_phone_and_keep_nobody_out(page, live_server):
    with Harness() as harness, temporary_job_type(order) as job:
        handle = job.enqueue()
        harness.run_until_idle()
    for view in ("change", "end_wait", "send_event"):
        for width, scheme in ((1280, "light"), (1280, "dark"), (390, "light")):
            page.set_viewport(width, scheme=scheme)
            page.open(live_server.url + reverse(f"admin:backwave_job_{view}", args=[handle.id]))
            assert (page.accessibility_violations("#content"), page.run(TOO_WIDE)) == ([], 0), (
                view,
                width,
                scheme,
            )


@pytest.mark.long
def test_add_buttons_leave_the_live_updates_checkbox_free(page, live_server):
    overlaps = """(() => {
      const [button, label] = [".object-tools a", ".bw-live label"]
        .map(selector => document.querySelector(selector).getBoundingClientRect());
      return button.top < label.bottom && label.top < button.bottom;
    })()"""
    for model in ("schedule", "limit"):
        for width in (1400, 800, 390):
            page.set_viewport(width)
            page.open(live_server.url + reverse(f"admin:backwave_{model}_changelist"))
            page.wait_for('document.querySelector(".bw-live label")')
            assert not page.run(overlaps), (model, width)


def test_dashboard_is_stale_and_sends_no_mail_while_the_database_is_down(
    page, live_server, settings, mailoutbox, monkeypatch
):
    def refuse(*_arguments):
        raise OperationalError("the database system is shutting down")

    def banners():
        text = page.run("document.body.innerText")
        return [words for words in ("Nothing needs", "data is stale") if words in text]

    settings.ADMINS = ["ada@example.com"]
    pump()
    page.open(live_server.url + PAGE)
    assert banners() == ["Nothing needs"]
    with monkeypatch.context() as outage:
        outage.setattr("django.db.backends.utils.CursorWrapper.execute", refuse)
        page.run(REFRESH)
        page.wait_for(f"{STATUS}.includes('failing')")
        assert (banners(), len(mailoutbox)) == (["data is stale"], 0)
        assert page.run("fetch(location.href).then(response => response.status)") == 500
        assert len(mailoutbox) == 1, "other requests are reported as usual"
    page.run(REFRESH)
    page.wait_for(f"!{STATUS}.includes('failing')")
    assert banners() == ["Nothing needs"]


@pytest.mark.long
def test_pages_of_parts_and_reruns_are_accessible_and_the_command_follows_the_form(
    page, live_server, tmp_path
):
    with Harness(raises=False) as harness:
        world = World(harness, None)

        @backwave.job("documents.index", at_most_once=True)
        def index(count):
            calls = [world.helper.options(delay=n // 40 * HOUR).s(n) for n in range(count)]
            backwave.current().gather("chunks", calls)
            backwave.current().wait_for("approval", timeout=HOUR)
            world.work(f"publish {count}")

        world.hooks = {39: give_up, "publish 2": give_up}
        gathering, done, dead = (index.enqueue(count) for count in (60, 1, 2))
        done.send("approval")
        dead.send("approval")
        harness.run_until_idle()
    for job, name in (
        (gathering, "change"),
        (done, "rerun"),
        (dead, "requeue"),
        (gathering, "cancel"),
    ):
        for width, scheme in ((1280, "light"), (390, "dark")):
            page.set_viewport(width, scheme=scheme)
            page.open(live_server.url + reverse(f"admin:backwave_job_{name}", args=[job.id]))
            page.save_screenshot(tmp_path / f"{name}-{width}.png", tall=1000)
            assert page.accessibility_violations("#content") == []
            assert page.small_targets() == []
    command = "document.getElementById('bw-command').textContent"
    assert page.run(command).endswith(" --with-parts")
    page.run("document.getElementById('id_with_parts').click()")
    assert page.run(command).endswith(str(gathering.id))
    assert page.console_errors == []


@pytest.fixture
def matches(monkeypatch):
    """The IDs of three jobs among ten, newest first. Each request searches two jobs at most."""
    monkeypatch.setattr(selection, "SEARCH_SECONDS", 0)
    monkeypatch.setattr(selection, "SEARCH_BATCH_SIZE", 2)
    monkeypatch.setattr(selection, "MAX_JOBS_SCANNED_PER_STATEMENT", 2)
    wanted = {"tags": {"a": "b"}, "payload": encode_call(["needle"], {})}
    other = {"payload": encode_call([], {"password": "needle"})}
    jobs = [JobFactory.create(**wanted if n in {0, 3, 6} else other) for n in range(10)]
    return [str(job.pk) for job in reversed(jobs) if job.tags]


def listed(page):
    return page.run("[...document.querySelectorAll('.action-select')].map(box => box.value)")


def wait_for_status(page, text):
    page.wait_for(
        f"document.querySelector('#bw-search [role=status]').innerText.includes({text!r})"
    )


def test_long_search_continues_to_its_end_or_a_full_page(page, live_server, matches, monkeypatch):
    Job.objects.filter(pk=matches[0]).update(unique_key="needle")  # An index finds it early.
    for query in ("?tag=a=b", "?q=needle"):
        page.open(live_server.url + JOB_LIST + query)
        wait_for_status(page, "The search is complete. Jobs found: 3.")
        assert listed(page) == matches
        assert "0 of 3 selected" in page.run("document.body.innerText")
        assert not page.run("!!document.querySelector('[rel=next], #bw-search button')")
    assert page.run("document.body.innerText").count("were not searched: password") == 1
    monkeypatch.setattr("backwave_django.admin.JobAdmin.list_per_page", 2)
    page.open(f"{live_server.url}{JOB_LIST}?tag=a=b")
    wait_for_status(page, "This page is full.")
    assert listed(page) == matches[:2]
    page.click_and_wait("[rel=next]")
    assert listed(page) == matches[2:]
    assert page.console_errors == []


@pytest.mark.long
def test_long_search_is_stopped_and_continued_by_keyboard(page, live_server, matches, tmp_path):
    page.set_viewport(1280)
    page.call("Fetch.enable", patterns=[{"urlPattern": "*after=*"}])  # holds these requests
    page.open(f"{live_server.url}{JOB_LIST}?tag=a=b")
    wait_for_status(page, "Searching…")
    assert page.run("document.querySelector('#bw-search progress').checkVisibility()")
    assert "The search got as far as" in page.run("document.body.innerText")
    assert page.accessibility_violations() == []
    page.save_screenshot(tmp_path / "searching.png", tall=600)
    page.tab_to("Stop search")
    page.press("Enter")
    wait_for_status(page, "You have stopped the search. Jobs found: 0.")
    assert page.console_errors == []
    page.call("Fetch.disable")
    page.call("Network.setBlockedURLs", urls=["*after=*"])
    page.press("Enter")
    wait_for_status(page, "The search was interrupted.")
    page.call("Network.setBlockedURLs", urls=[])
    page.press("Enter")
    wait_for_status(page, "The search is complete.")
    assert listed(page) == matches
    assert page.run("document.activeElement.role") == "status"
    assert page.accessibility_violations() == []
    page.save_screenshot(tmp_path / "complete.png", tall=600)


@pytest.mark.long
def test_long_search_continues_by_a_link_without_javascript(page, live_server, matches):
    page.call("Emulation.setScriptExecutionDisabled", value=True)
    page.open(f"{live_server.url}{JOB_LIST}?tag=a=b")
    assert not page.run("document.querySelector('#bw-search button').checkVisibility()")
    seen = listed(page)
    while "Continue search" in page.run("document.body.innerText"):
        page.click_and_wait("#bw-search a")
        seen += listed(page)
    assert seen == matches


def test_browser_reports_script_errors_and_violations_of_a_policy(tmp_path):
    with launch_browser(tmp_path) as page:
        page.open(
            "data:text/html,"
            """<meta http-equiv=Content-Security-Policy content="style-src 'none'">"""
            "<p style='color: red'><script>throw Error()</script>"
        )
        page.open("about:blank")
        assert len(page.console_errors) == 2
