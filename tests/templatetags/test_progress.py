"""``{% backwave_progress %}`` in a real browser, under a policy that allows only its nonce."""

import threading
from collections import Counter

import pytest
from django.http import HttpResponse, HttpResponseRedirect, JsonResponse
from django.template import Context, Template
from django.urls import path

import backwave_django as backwave
from tests.support.browser import launch_browser
from tests.support.waiting import PATIENCE_SECONDS, until

pytestmark = pytest.mark.urls(__name__)

#: Records the events, and holds the page's timers until a test calls ``tick()``.
SPY = """
const timers = new Map();
let timerCount = 0;
window.setTimeout = (run, ms) => (timers.set(++timerCount, {run, ms}), timerCount);
window.clearTimeout = (id) => timers.delete(id);
const pauses = () => [...timers.values()].map(({ms}) => ms);
const tick = () => [...timers.values()].forEach(({run}) => run());
const bar = () => document.querySelector("backwave-progress");
const events = [];
addEventListener("backwave:finished", (event) => events.push(event.detail.state));
navigation.onnavigate = () => { window.isLeaving = true; };
"""
#: The function that answers each status URL, and how often each path was requested.
answers = {}
requests: Counter[str] = Counter()


def render(**context):
    source = (
        "{% load backwave %}{% for url in urls %}{% backwave_progress url next=next %}{% endfor %}"
    )
    return Template(source).render(Context(context))


def page(request):
    requests["page"] += 1
    bars = render(
        urls=request.GET.getlist("bar"),
        next=request.GET.get("next", request.get_full_path() if "reload" in request.GET else None),
        csp_nonce="abc",
    )
    policy = "default-src 'none'; script-src 'nonce-abc'; connect-src 'self'; img-src 'self'"
    return HttpResponse(f"<!doctype html>{bars}", headers={"Content-Security-Policy": policy})


def status(request, name):
    requests[name] += 1
    return answers[name]()


urlpatterns = [path("", page), path("<slug:name>", status)]


def says(state, percent=None, message=""):
    finished = state not in {"waiting", "running"}
    return lambda: JsonResponse(
        {"state": state, "finished": finished, "percent": percent, "message": message}
    )


@pytest.fixture
def browser(live_server, tmp_path):
    requests.clear()
    with launch_browser(tmp_path) as browser:
        browser.call("Page.addScriptToEvaluateOnNewDocument", source=SPY)
        yield browser


def poll(browser):
    """Let the bar poll once, and return its text and the pause before its next poll."""
    browser.wait_for("pauses().length")
    browser.run("tick()")
    browser.wait_for("pauses().length || events.length")
    return browser.run("[bar().innerText.trim(), ...pauses()]")


def test_urls_are_escaped_and_a_missing_one_is_refused():
    assert 'data-url="/&quot;&amp;" data-next="&lt;"' in render(urls=['/"&'], next="<")
    with pytest.raises(backwave.InvalidOption, match="status_url"):
        render(urls=[""])


def test_project_overrides_the_template(settings, tmp_path):
    (tmp_path / "backwave").mkdir()
    (tmp_path / "backwave/progress.html").write_text("Ours: {{ status_url }}", encoding="utf-8")
    settings.TEMPLATES = [settings.TEMPLATES[0] | {"DIRS": [tmp_path]}]
    assert render(urls=["/a"]) == "Ours: /a"


@pytest.mark.slow
def test_bar_backs_off_during_an_outage_and_shows_messages_as_text(browser, live_server):
    answers["a"] = says("running", 30, "<b>rows")
    browser.open(f"{live_server}/?bar=a&next=/")
    assert poll(browser) == ["30% In progress… <b>rows", 1000]
    assert browser.console_errors == []
    browser.call("Network.setBlockedURLs", urls=["*/a"])
    assert poll(browser) == ["30% Reconnecting… <b>rows", 2000]
    browser.call("Network.setBlockedURLs", urls=[])
    answers["a"] = lambda: HttpResponse(status=502)
    assert [poll(browser)[1] for _ in range(4)] == [4000, 8000, 16_000, 30_000]
    answers["a"] = says("running", 60)
    assert poll(browser) == ["60% In progress…", 1000]
    answers["a"] = says("failed", 60, "Row 17 has no SKU.")
    assert poll(browser) == ["Failed. Row 17 has no SKU."]
    assert browser.run("[events, window.isLeaving, bar().children[0].value]") == [
        ["failed"],
        None,
        60,
    ]


@pytest.mark.long
def test_each_bar_of_a_page_stops_at_its_end_and_says_why(browser, live_server):
    other_origin = live_server.url.replace("localhost", "127.0.0.1")
    ends = {
        "gone": (says("gone"), "no longer exists"),
        "cancelled": (says("cancelled"), "Cancelled."),
        "forbidden": (lambda: HttpResponse(status=403), "not available"),
        "missing": (lambda: HttpResponse(status=404), "not available"),
        "login": (lambda: HttpResponseRedirect("/"), "log in again"),
        "sso": (lambda: HttpResponseRedirect(other_origin), "log in again"),
        "other": (lambda: JsonResponse({}), "not available"),
        "moved": (lambda: HttpResponseRedirect("/cancelled"), "Cancelled."),
    }
    answers.update({name: answer for name, (answer, _words) in ends.items()})
    browser.open(f"{live_server}/?bar={'&bar='.join(ends)}")
    browser.wait_for(f"events.length === {len(ends)}")
    for name, (_answer, words) in ends.items():
        assert words in browser.run(f"document.querySelector('[data-url={name}]').innerText")
    assert browser.run("[pauses(), document.querySelector(':indeterminate')]") == [[], None]


@pytest.mark.long
def test_next_is_followed_once_and_only_if_it_is_an_ordinary_url(browser, live_server):
    answers["a"] = answers["b"] = says("succeeded", 100)
    browser.open(f"{live_server}/?bar=a&reload")
    until(lambda: requests["a"] >= 2)
    browser.wait_for("bar().dataset.state && !window.isLeaving")
    assert (requests["page"], browser.run("events")) == (2, [])
    browser.call("Page.setBypassCSP", enabled=True)
    browser.open(f"{live_server}/?bar=b&next=%20Java%09Script:void(events.push('ran'))")
    browser.wait_for("events.length")
    assert browser.run("fetch('b').then(() => events)") == ["succeeded"]


@pytest.mark.long
def test_next_loads_the_same_page_again_unless_it_is_only_a_fragment(browser, live_server):
    for next_url, loads in [("#result", 1), ("/?bar=a#result", 2)]:
        requests.clear()
        answers["a"] = says("running")
        browser.open(f"{live_server}/?bar=a")
        browser.wait_for("pauses().length")
        answers["a"] = says("succeeded", 100)
        browser.run(f"bar().dataset.next = {next_url!r}; tick()")
        until(lambda loads=loads: requests["page"] == loads)
        browser.wait_for("location.hash === '#result' && bar().dataset.state === 'succeeded'")
        assert requests["page"] == loads


@pytest.mark.long
def test_two_bars_of_one_quick_job_both_announce_its_end_once(browser, live_server):
    both_ended = "document.querySelectorAll('[data-state]').length === 2"
    answers["a"] = says("succeeded", 100)
    browser.open(f"{live_server}/?bar=a&bar=a")
    browser.wait_for(both_ended)
    assert browser.run("events") == ["succeeded"] * 2
    browser.run("bar().remove(); location.reload()")
    browser.wait_for(both_ended)
    assert browser.run("events") == []


@pytest.mark.long
def test_quick_second_run_under_the_same_url_goes_to_next_but_back_does_not(browser, live_server):
    answers["a"] = says("succeeded", 100)
    for _run in range(2):
        browser.open(f"{live_server}/?bar=a&next=/?result")
        browser.wait_for("location.search === '?result'")
    browser.open(f"{live_server}/?bar=a")
    browser.wait_for("events.length")
    browser.run("onunload = () => {}")  # keeps the page out of the back/forward cache
    browser.open(f"{live_server}/")
    browser.run("history.back()")
    browser.wait_for("bar()?.dataset.state")
    assert browser.run("events") == []


@pytest.mark.long
@pytest.mark.parametrize("renew", ["location.reload()", "document.body.innerHTML = html"])
def test_end_is_announced_again_only_after_the_user_has_acted(browser, live_server, renew):
    def events_of_new_bar():
        browser.run(f"html = {render(urls=['a'])!r}; events.length = 0; bar().remove(); {renew}")
        browser.wait_for("bar()?.dataset.state")
        return browser.run("events")

    answers["a"] = says("failed")
    browser.open(f"{live_server}/?bar=a")
    browser.wait_for("events.length")
    browser.run("document.body.click()")
    assert events_of_new_bar() == []
    browser.press("Enter")
    assert [events_of_new_bar() for _ in range(3)] == [["failed"], [], []]


@pytest.mark.long
def test_finished_bar_follows_a_new_url_as_when_a_page_is_morphed(browser, live_server):
    answers.update(a=says("failed"), b=says("running", 10))
    browser.open(f"{live_server}/?bar=a")
    browser.wait_for("events.length")
    browser.run("events.length = 0; bar().dataset.url = 'b'")
    assert poll(browser) == ["10% In progress…", 1000]


@pytest.mark.long
def test_inserted_bar_has_one_request_at_a_time_until_it_is_removed(browser, live_server):
    gate = threading.Event()
    answers.update(a=says("gone"), b=lambda: gate.wait(PATIENCE_SECONDS) and says("waiting")())
    browser.open(f"{live_server}/?bar=a")
    browser.run(f"document.body.innerHTML = {render(urls=['b'])!r}; events.length = 0")
    until(lambda: requests["b"])
    assert browser.run("document.body.append(bar()); pauses()") == []
    gate.set()
    assert (poll(browser), requests["b"]) == (["Waiting to start…", 1000], 2)
    browser.run("bar().remove(); tick(); fetch('a')")
    assert (browser.run("pauses()"), requests["b"]) == ([], 2)


@pytest.mark.long
def test_hidden_tab_polls_less_and_catches_up_when_it_is_shown(browser, live_server):
    answers["a"] = says("running")
    browser.open(f"{live_server}/?bar=a")
    browser.call("Target.createTarget", url="about:blank")
    browser.wait_for("document.hidden")
    assert poll(browser) == ["In progress…", 10_000]
    answers["a"] = says("succeeded", 100)
    browser.call("Page.bringToFront")
    browser.wait_for("events[0] === 'succeeded'")
