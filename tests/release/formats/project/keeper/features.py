"""A program written against 341cac7: waits, lines, mail, secrets, carried values and Celery.

``begin`` leaves work of each kind half done. ``finish`` sees it to its end after an upgrade.
"""

import asyncio
from datetime import timedelta

from celery import Celery, chain, chord
from django.core import mail
from django.utils import translation

import backwave_django as backwave
from keeper.jobs import IS_RECORDING, echo

DAY = timedelta(days=1)
app = Celery("keeper", broker="backwave://", backend="backwave://")
app.conf.broker_transport_options = {"pool": "threads"}
app.conf.result_expires = 30 * DAY


@app.task
def add(first, second):
    return first + second


@app.task
def total(numbers):
    return sum(numbers)


def when():
    return "before" if IS_RECORDING else "after"


@backwave.job
def sleeper():
    ctx = backwave.current()
    first = ctx.remember("first", when)
    ctx.snooze("night", DAY)
    return [first, ctx.remember("second", when)]


@backwave.job
def approval(timeouts):
    ctx, answers = backwave.current(), []
    for number, seconds in enumerate(timeouts):
        try:
            answers.append(ctx.wait_for(f"approval {number}", timeout=seconds))
        except backwave.WaitTimeout:
            answers.append("late")
    return answers


@backwave.job
def gatherer():
    ctx = backwave.current()
    first = ctx.gather("first", [echo.s(1), echo.s(2)])
    ctx.remember("between", when)
    second = ctx.gather("second", [echo.s(3), echo.options(delay=DAY).s(4)])
    return [part.output for part in (*first, *second)]


@backwave.job
async def beside():
    ctx = backwave.current()
    return await asyncio.gather(ctx.await_for("go", timeout=9 * DAY), ctx.asnooze("night", DAY))


@backwave.job(unique=lambda account: f"account:{account}", if_duplicate="wait")
def book(account, entry):
    mail.outbox.append(entry)


@backwave.job(unique=lambda product: f"index:{product}", debounce=DAY)
def reindex(product, change):
    return change


@backwave.job(secret=["token"])
def call_shop(token):
    return [token[::-1], translation.get_language()]


def begin():
    handles = {
        "sleeping": sleeper.enqueue(),
        "asked": approval.enqueue([0, 9 * 86400, 9 * 86400]),
        "unanswered": approval.enqueue([86400]),
        "gathering": gatherer.enqueue(),
        "beside": beside.enqueue(),
        "first in line": book.options(delay=DAY).enqueue(7, "first"),
        "in line": book.enqueue(7, "second"),
        "debounced": [reindex.enqueue(7, change) for change in ("old", "new")][-1],
    }
    handles["asked"].send("approval 2", "early")
    with translation.override("de"):
        handles["secret"] = call_shop.options(delay=DAY).enqueue("hunter2")
    message = mail.EmailMultiAlternatives("Grüße", "Text", "shop@example.org", ["zoe@example.org"])
    message.attach_alternative("<p>Text</p>", "text/html")
    message.attach("invoice.pdf", b"%PDF\xff", "application/pdf")
    message.send()
    add.apply_async((1, 2), task_id="done")
    add.apply_async((1, 2), task_id="revoked", countdown=3600).revoke()
    chain(add.s(1, 1).set(countdown=3600), add.s(5).set(task_id="chain")).delay()
    chord([add.s(1, 2), add.s(3, 4).set(countdown=3600)], total.s().set(task_id="chord")).delay()
    return handles


def send_events(handles):
    sent = [
        handles["asked"].send("approval 0", "too late"),
        handles["asked"].send("approval 1", "yes"),
        handles["beside"].send("go", 1),
    ]
    assert [answer.result for answer in sent] == ["conflict", "done", "done"]


def check_results(outputs):
    assert outputs["sleeping"] == ["before", "after"]
    assert outputs["asked"] == ["late", "yes", "early"]
    assert outputs["unanswered"] == ["late"]
    assert outputs["gathering"] == [1, 2, 3, 4]
    assert outputs["beside"] == [1, None]
    assert outputs["debounced"] == "new"
    assert outputs["secret"] == ["2retnuh", "de"]
    *entries, message = mail.outbox
    assert entries == ["first", "second"]
    assert (message.subject, message.body, message.to) == ("Grüße", "Text", ["zoe@example.org"])
    assert list(map(tuple, message.alternatives)) == [("<p>Text</p>", "text/html")]
    assert list(map(tuple, message.attachments)) == [
        ("invoice.pdf", b"%PDF\xff", "application/pdf")
    ]
    results = {name: app.AsyncResult(name) for name in ("done", "chain", "chord", "revoked")}
    assert results.pop("revoked").state == "REVOKED"
    assert [result.result for result in results.values()] == [3, 7, 10]
