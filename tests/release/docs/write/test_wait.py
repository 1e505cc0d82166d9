from contextlib import suppress
from unittest.mock import Mock, call

import pytest

import backwave_django as backwave
from tests.release.docs.pages import Guide

GUIDE = Guide("write/wait.md")


@pytest.fixture
def jobs(project):
    project.run(GUIDE.block("def fulfil"))
    return project.run(GUIDE.block("def decide"))


@pytest.mark.usefixtures("jobs")
def test_the_guides_own_test_passes(project, harness, mailoutbox):
    project.run(GUIDE.block("def test_approved_order")).test_approved_order(harness, mailoutbox)


def test_first_verdict_decides_after_a_reminder(jobs, harness, mailoutbox, click):
    handle = jobs.decide.enqueue()
    harness.advance(days=2)
    assert [click(handle, name) for name in ("refuse", "approve")] == [200, 409]
    assert (handle.wait(1).output, len(mailoutbox)) == ("refused", 1)


def test_early_verdict_needs_no_reminder(jobs, harness, mailoutbox, click):
    handle = jobs.decide.enqueue()
    harness.advance(hours=1)
    click(handle, "approve")
    harness.advance(days=2)
    assert (handle.refresh().output, mailoutbox) == ("approved", [])


def test_nobody_answers(jobs, harness):
    handles = jobs.fulfil.enqueue(["tea"]), jobs.decide.enqueue()
    harness.advance(days=3)
    assert [handle.refresh().output for handle in handles] == ["no answer", "no answer"]


@pytest.fixture
def click(project, harness, rf, admin_user):
    """Return a function that presses a button of the guide's form, and returns the status code."""
    view = project.run(GUIDE.block("def review_order")).review_order

    def click(handle, button):
        request = rf.post("/", {button: ""})
        request.user = admin_user
        return view(request, handle.id).status_code

    return click


def test_second_click_gets_the_same_response(jobs, click):
    order = jobs.fulfil.enqueue(["tea"])
    assert [click(order, name) for name in ("approve", "approve", "refuse")] == [200, 200, 409]


def test_refused_order_is_not_packed(jobs, click, harness, mailoutbox):
    order = jobs.fulfil.enqueue(["tea"])
    harness.run_until_idle()
    assert click(order, "refuse") == 200
    assert order.wait(1).output == "refused"
    assert [mail.subject for mail in mailoutbox] == ["Please approve", "The order was refused"]
    assert [click(order, name) for name in ("refuse", "approve")] == [200, 409]


def test_late_click_is_turned_down(jobs, click, harness):
    order = jobs.fulfil.enqueue(["tea"])
    harness.advance(days=4)
    assert click(order, "approve") == 409


def test_numbered_waits_take_an_event_that_comes_again(harness):
    cards = []

    @backwave.job("billing.collect")
    def collect(ctx=backwave.context()):
        for number in range(5):
            with suppress(backwave.WaitTimeout):
                ctx.wait_for(f"card {number}", timeout="3 days")
            if ctx.remember(f"charge {number}", lambda: "valid" in cards):
                return number
        return None

    def save_card(card):
        cards.append(card)
        return [handle.send(name).result for name in handle.refresh().waiting_for]

    handle = collect.enqueue()
    harness.advance(days=4)
    assert save_card("expired") == ["done"]
    harness.run_until_idle()
    assert save_card("stolen") == ["done"]
    assert save_card("valid") == []  # The job is between two waits, so only its check finds this.
    harness.run_until_idle()
    assert handle.refresh().output == 2


def test_batches_are_published_without_their_failed_parts(project, harness, products):
    harness.raises = False
    photos = Mock(**{"resize.side_effect": [None, backwave.GiveUp("no photo")]})
    photos.publish.return_value = None
    project.module("catalog", photos=photos)
    jobs = project.run(GUIDE.block("def resize_all"))
    jobs.BATCH = 1
    assert jobs.resize_all.enqueue().wait(60).state == "succeeded"
    assert photos.publish.mock_calls == [call(list(photos.resize.mock_calls[0].args)), call([])]


@pytest.mark.parametrize(
    ("delay", "prices", "minutes"), [(60, [5, 7], 1), (3600, [5], 10)], ids=["in time", "late"]
)
@pytest.mark.usefixtures("jobs")
def test_job_goes_on_with_the_parts_that_finish_in_ten_minutes(
    project, harness, delay, prices, minutes
):
    harness.strict = True
    carriers = Mock(**{"quote.side_effect": [5, backwave.Snooze(delay), 7]})
    project.module("orders", carriers=carriers)
    job = project.run(GUIDE.block("def collect_quotes")).collect_quotes.enqueue(["post", "bike"])
    harness.advance(minutes=minutes, seconds=-10)
    assert not job.refresh().is_finished
    harness.advance(seconds=20)
    assert sorted(job.refresh().output) == prices
    harness.advance(hours=1)
    assert carriers.quote.call_count == 3


@pytest.mark.parametrize(
    ("start", "prices"),
    [({"from_beginning": True}, [6, 8]), ({"from_step": "quotes"}, [5, 6, 8])],
    ids=["beginning", "step"],
)
@pytest.mark.usefixtures("jobs")
def test_only_a_requeue_from_the_beginning_drops_the_old_prices(project, harness, start, prices):
    harness.raises = False
    carriers = Mock(**{"quote.side_effect": [5, backwave.Snooze(3600), 6, 8]})
    project.module("orders", carriers=carriers)
    job = project.run(GUIDE.block("def collect_quotes")).collect_quotes.enqueue(["post", "bike"])
    harness.advance(minutes=1)
    job.cancel(actor="maria")
    backwave.operations.requeue([job.id], actor="maria", **start)
    harness.advance(minutes=1)
    assert sorted(job.refresh().output) == prices


@pytest.mark.parametrize(
    ("default", "old_mails"), [("False", ["tips", "offer"]), ("True", ["tips", "greeting"])]
)
def test_default_keeps_new_steps_from_waiting_jobs(project, harness, default, old_mails):
    sent = {1: [], 2: []}
    mails = Mock(send=lambda user_id, name: sent[user_id].append(name))
    project.module("accounts", mails=mails)
    code = GUIDE.block("def onboard")
    project.run(code).onboard.enqueue(1)
    harness.advance(days=7)
    onboard = project.run(code.replace("bool = False", f"bool = {default}")).onboard
    onboard.enqueue(2, greets=True)
    harness.advance(days=7)
    assert sent == {1: old_mails, 2: ["greeting", "tips"]}
