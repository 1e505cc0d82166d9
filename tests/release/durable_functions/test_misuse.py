"""A job cannot succeed without a step by catching that step's usage error."""

import asyncio
from contextlib import suppress
from datetime import datetime

import pytest
from django.db import transaction

import backwave_django as backwave
from tests.release.durable_functions.conftest import DAY, ctx, last_error


def in_transaction(use):
    with transaction.atomic():
        use()


def save_chunks(**options):
    for chunk in ctx().chunks(range(4), 2, **options):
        with chunk:
            pass


@pytest.mark.parametrize("goes_on", [False, True])
@pytest.mark.parametrize(
    ("use", "words"),
    [
        (lambda: [ctx().remember("mail", int) for _ in "12"], "was already used"),
        (lambda: [ctx().snooze("nap", 0) for _ in "12"], "was already used"),
        (lambda: [save_chunks(name="rows") for _ in "12"], "was already used"),
        (lambda: ctx().remember("x" * 300, int), "200 characters"),
        (lambda: ctx().snooze("nap", datetime.fromisoformat("2099-01-01")), "until="),
        (lambda: ctx().gather("parts", [1]), "must be calls"),
        (lambda: ctx().checkpoint(None), "means the beginning"),
        (lambda: list(ctx().chunks(range(4))), "saved nothing"),
        (lambda: in_transaction(lambda: ctx().remember("mail", int)), "transaction.atomic()"),
        (lambda: in_transaction(save_chunks), "transaction.atomic()"),
    ],
)
def test_caught_usage_error_dead_letters_the_job(start, use, words, goes_on):
    made = []

    def body():
        with suppress(Exception):
            use()
        if goes_on:
            ctx().remember("later", made.append, 1)

    handle = start(body, attempts=3)
    assert (handle.refresh().state, made) == ("dead_lettered", [])
    assert words in last_error(handle)


@pytest.mark.parametrize(
    ("step", "words"),
    [
        (lambda: ctx().aremember("mail", asyncio.sleep, 0), "was already used"),
        (lambda: ctx().aremember("", asyncio.sleep, 0), "200 characters"),
        (lambda: ctx().await_for("", timeout=DAY), "name=''"),
    ],
)
def test_usage_error_is_not_lost_among_gathered_results(start, step, words):
    async def body():
        await asyncio.gather(step(), step(), return_exceptions=True)

    handle = start(body, attempts=3)
    assert handle.refresh().state == "dead_lettered"
    assert words in last_error(handle)


def test_retry_does_not_give_a_page_the_answer_of_another(start, harness):
    saved = []

    def body():
        for page in range(ctx().position or 0, 3):
            answer = ctx().remember("fetch", str, page)
            with ctx().checkpoint(page + 1):
                saved.append(answer)

    handle = start(body, attempts=3)
    harness.advance(days=1)
    assert (handle.refresh().state, saved) == ("dead_lettered", ["0"])


def test_usage_error_of_the_call_itself_can_be_caught(start):
    def body():
        with suppress(backwave.UsageError):
            ctx().remember("tag", ctx().add_tags, {"": object()})
        return ctx().remember("later", str, 1)

    assert start(body).refresh().output == "1"
