"""The page of a reply follows its job in a real browser, while a real pump runs it."""

from threading import Event
from uuid import UUID

import pytest
from django.http import HttpResponse

from backwave_django import JobContext, QueueHandle
from backwave_django.testing import Harness
from tests.support.browser import launch_browser
from tests.support.pumps.running import RunningNode
from tests.support.waiting import PATIENCE_SECONDS

DRAFT = "document.querySelector('blockquote').textContent"
REVIEW = "document.querySelector('#review')"


@pytest.mark.long
def test_user_watches_the_draft_and_approves_it(live_server, admin_client, tmp_path, monkeypatch):
    seen, pauses = Event(), iter([0])  # The job pauses after its first word, until that is seen.
    monkeypatch.setattr(JobContext, "wait", lambda *_: seen.wait(next(pauses, PATIENCE_SECONDS)))
    with launch_browser(tmp_path) as browser, RunningNode():
        browser.log_in(admin_client.cookies, live_server.url)
        browser.open(f"{live_server.url}/reply/")
        browser.run("document.querySelector('[name=customer]').value = '<b>Ada</b>'")
        browser.click_and_wait("#start button")
        browser.wait_for(f"{DRAFT} === 'Dear' && {REVIEW}.hidden")
        seen.set()
        browser.wait_for(f"!{REVIEW}.hidden")
        assert browser.run(DRAFT) == "Dear <b>Ada</b>, we are sorry. A new teapot is on its way."
        browser.click_and_wait("[name=approve]")
        browser.wait_for("document.querySelector('output').value === 'The reply was approved.'")
        assert browser.run(f"{REVIEW}.hidden && {DRAFT}.endsWith('way.')")


@pytest.mark.long
def test_page_outlasts_a_lost_request_and_approves_its_own_reply(
    live_server, admin_client, tmp_path, monkeypatch
):
    monkeypatch.setattr(JobContext, "wait", lambda *_: None)
    with launch_browser(tmp_path) as browser, RunningNode():
        browser.log_in(admin_client.cookies, live_server.url)
        browser.call("Network.setBlockedURLs", urls=["*/progress"])
        browser.open(f"{live_server.url}/reply/")
        browser.click_and_wait("#start button")
        admin_client.post("/reply/", {"customer": "Other tab", "product": "cup"})
        browser.wait_for("document.querySelector('output').value.includes('Trying again')")
        browser.call("Network.setBlockedURLs", urls=[])
        browser.wait_for(f"!{REVIEW}.hidden")
        browser.click_and_wait("[name=approve]")
        browser.wait_for("document.querySelector('output').value === 'The reply was approved.'")
        assert browser.run(DRAFT).startswith("Dear Ada")


@pytest.mark.long
def test_page_does_not_blame_the_job_for_a_bad_gateway(
    live_server, admin_client, tmp_path, monkeypatch
):
    monkeypatch.setattr("testproject.shop.views.JsonResponse", lambda _: HttpResponse(status=502))
    with launch_browser(tmp_path) as browser:
        browser.log_in(admin_client.cookies, live_server.url)
        browser.open(f"{live_server.url}/reply/")
        browser.click_and_wait("#start button")
        note = "document.querySelector('output').value"
        browser.wait_for(note)
        assert browser.run(note) == "The server is not responding. Trying again."


@pytest.mark.django_db
def test_new_login_leads_back_to_the_reply(admin_client):
    page = f"/reply/{UUID(int=1)}/"
    assert admin_client.get(f"{page}review").url == page


def test_visitor_has_at_most_two_replies_waiting_for_approval(admin_client):
    def read(field):
        harness.advance(seconds=30)
        return [admin_client.get(f"{page}progress").json()[field] for page in pages]

    with Harness() as harness:
        form = {"customer": "Ada", "product": "cup"}
        pages = [admin_client.post("/reply/", form).url for _ in range(3)]
        assert read("needs_review") == [True, True, False]
        assert read("wait")[:2] == ["", ""]
        assert "Decide one of them first." in read("wait")[2]
        listed = admin_client.get(pages[2]).text
        assert [f'href="{page}">Ada, cup' in listed for page in pages] == [True, True, False]
        admin_client.post(f"{pages[0]}review", {"approve": ""})
        assert read("needs_review") == [False, True, True]


def test_limit_of_the_queue_is_not_blamed_on_the_visitor(admin_client):
    with Harness():
        QueueHandle("default").set_limit(0, actor="maria")
        page = admin_client.post("/reply/", {"customer": "Ada", "product": "cup"}).url
        assert "Decide" not in (wait := admin_client.get(f"{page}progress").json()["wait"])
        assert wait


def test_form_that_is_sent_twice_makes_one_reply(admin_client):
    token = admin_client.get("/reply/").context["form"]["token"].value()
    form = {"customer": "Ada", "product": "cup", "token": token}
    first, second = (admin_client.post("/reply/", form).url for _ in range(2))
    assert first == second != admin_client.post("/reply/", form | {"product": "pot"}).url
