"""Back, double clicks and lost requests, in a real browser."""

from threading import Event

import pytest
from django.core.signals import request_started
from django.db.models.signals import post_save

from backwave_django.models import Job, OperatorAction
from tests.admin.test_in_a_browser import page  # noqa: F401 - a fixture
from tests.support.admin.job_list import LIST, many
from tests.support.waiting import PATIENCE_SECONDS

# ruff: noqa: F811 - The tests take the imported fixture.
pytestmark = pytest.mark.slow

TICKED = "[...document.querySelectorAll('.action-select:checked')].map(box => box.value)"
MESSAGES = "[...document.querySelectorAll('.messagelist li')].map(each => each.textContent)"
CONFIRM = ".submit-row input"


def click(page, selector, index=0):
    page.run(f"document.querySelectorAll('{selector}')[{index}].click()")


def choose_cancel(page):
    page.run("document.querySelector('select[name=action]').value = 'cancel'")
    page.click_and_wait("[name=index]")


def go_back(page):
    page.run("window.isLeft = true")
    page.driver.back()
    page.wait_for("!window.isLeft")


def test_unticking_a_row_ends_the_choice_of_all_matching_jobs(page, live_server):
    many(5)
    page.open(live_server.url + LIST)
    click(page, "#action-toggle")
    click(page, "[name=everything]")
    assert page.run("document.querySelector('.action-counter').textContent") == "All selected"
    click(page, ".action-select", 0)
    click(page, ".action-select", 1)
    choose_cancel(page)
    page.click_and_wait(CONFIRM)
    assert Job.objects.filter(state="cancelled").count() == 3


def test_forms_describe_the_list_after_back(page, live_server):
    many(5)
    page.open(live_server.url + LIST)
    for index in range(3):
        click(page, ".action-select", index)
    ticked = page.run(TICKED)
    choose_cancel(page)
    many(3)
    go_back(page)
    assert page.run(TICKED) in ([], ticked)
    for term in ("shop", "other"):
        box = page.driver.find_element("name", "q")
        box.clear()
        box.send_keys(term)
        page.click_and_wait(".bw-search button")
    go_back(page)
    assert page.run("document.querySelector('[name=q]').value") == "shop"


@pytest.fixture
def slow_first_request():
    """Hold a bulk action until its form has arrived again. ``/until-acting`` waits for it."""
    is_acting, is_sent_again = Event(), Event()

    def note_request(environ, **_):
        if environ["PATH_INFO"] == "/until-acting":
            assert is_acting.wait(PATIENCE_SECONDS)
        elif environ["REQUEST_METHOD"] == "POST" and is_acting.is_set():
            is_sent_again.set()

    def hold(**_):
        is_acting.set()
        assert is_sent_again.wait(PATIENCE_SECONDS)

    request_started.connect(note_request)
    post_save.connect(hold, sender=OperatorAction)
    yield
    post_save.disconnect(hold, sender=OperatorAction)
    request_started.disconnect(note_request)


def test_double_click_shows_the_result_of_the_first_click(slow_first_request, page, live_server):
    many(5)
    page.open(live_server.url + LIST)
    click(page, "[name=everything]")
    choose_cancel(page)
    page.run(f"""{{
      const button = document.querySelector('{CONFIRM}');
      button.click();
      fetch('/until-acting').then(() => button.click());
      null;
    }}""")
    page.wait_for(f"{MESSAGES}.length")
    assert page.run(MESSAGES) == ["Cancelled 5 jobs."]
    assert OperatorAction.objects.filter(target_kind="jobs").count() == 1


@pytest.mark.parametrize("has_arrived", [False, True], ids=["request", "response"])
def test_form_can_be_sent_again_after_a_loss(page, live_server, has_arrived):
    many(5)
    page.open(live_server.url + LIST)
    click(page, "[name=everything]")
    choose_cancel(page)
    if has_arrived:  # The server acts, but the page never sees its response.
        body = f"new URLSearchParams(new FormData(document.querySelector('{CONFIRM}').form))"
        page.run(f"fetch(location, {{method: 'POST', body: {body}}}).then(() => null)")
        page.click_and_wait(CONFIRM)
    else:
        speed = {"latency": 0, "downloadThroughput": -1, "uploadThroughput": -1}
        page.call("Network.emulateNetworkConditions", offline=True, **speed)
        page.click_and_wait(CONFIRM)
        assert not OperatorAction.objects.exists()
        page.call("Network.emulateNetworkConditions", offline=False, **speed)
        page.driver.refresh()
    page.wait_for(f"{MESSAGES}.length")
    assert page.run(MESSAGES) == ["Cancelled 5 jobs."]
    assert OperatorAction.objects.filter(target_kind="jobs").count() == 1
