"""Retrying for a length of time, and the ``Retry-After`` headers that used to cut it short."""

from datetime import UTC, datetime

import pytest
from django.urls import reverse

import backwave_django as backwave
from backwave_django.conf import get_config
from backwave_django.models.queue import Hold
from backwave_django.testing import Harness

T0 = datetime(2026, 11, 2, 9, 0, tzinfo=UTC)


@pytest.fixture
def harness(db):
    with Harness(now=T0, raises=False) as opened:
        yield opened


def declare(error=OSError, **options):
    @backwave.job("age.call", **options)
    def call():
        raise error

    return call


def starts(handle):
    return [round((each.started_at - T0).total_seconds()) for each in handle.history().attempts]


@pytest.mark.parametrize("is_own_policy", [False, True])
def test_job_is_retried_until_its_age_and_anew_after_a_requeue(harness, is_own_policy):
    policy = backwave.Retry(max_age="100 s", jitter=0)
    call = declare().options(retry=policy) if is_own_policy else declare(retry=policy)
    handle = call.options(delay=500).enqueue()
    harness.advance(seconds=1000)
    assert "after 4 attempts: its max_age allows no later one" in handle.explain()[0].text
    handle.requeue(actor="maria")
    assert handle.wait(1000).state == "dead_lettered"
    assert starts(handle) == [500, 510, 540, 600, 1000, 1010, 1040, 1100]


def test_age_in_the_settings_lifts_the_number_of_attempts(settings):
    settings.BACKWAVE = {"RETRY": {"MAX_AGE": "3 days"}}
    assert get_config().groups["default"].retry == backwave.Retry(32_000, max_age="3 days")


@pytest.mark.parametrize(
    ("retry", "attempts"),
    [({"MAX_ATTEMPTS": 8}, 8), (backwave.Retry(8), 8), ({}, 32_000), (backwave.Retry(), 32_000)],
)
def test_age_of_a_group_keeps_the_attempts_that_the_project_states(settings, retry, attempts):
    settings.BACKWAVE = {"RETRY": retry, "GROUPS": {"default": {"RETRY": {"MAX_AGE": 60}}}}
    assert get_config().groups["default"].retry == backwave.Retry(attempts, max_age=60)


def test_retry_after_beyond_the_age_dead_letters_the_job(harness):
    handle = declare(backwave.RetryAfter("30"), retry=backwave.Retry(max_age=290)).enqueue()
    assert handle.wait(280).state == "dead_lettered"
    assert starts(handle) == list(range(0, 271, 30))


def test_own_backoff_is_shortened_to_fit(harness):
    call = declare(retry=backwave.Retry(max_age=100), retry_delay=lambda _attempt, _error: 70)
    assert starts(call.enqueue().wait(1000)) == [0, 70, 100]


def test_saved_step_resets_the_age(harness):
    @backwave.job("age.long", retry=backwave.Retry(max_age=30, jitter=0))
    def work(ctx=backwave.context()):
        ctx.remember("slow", ctx.wait, 500)
        raise OSError

    assert starts(work.enqueue().wait(1000)) == [0, 510, 530]


def test_admin_and_log_say_when_the_retries_end(harness, admin_client, caplog):
    handle = declare(retry=backwave.Retry(max_age="3 days")).enqueue()
    harness.run_until_idle()
    assert "retrying until 2026-11-05 09:00:00 UTC" in caplog.text
    page = admin_client.get(reverse("admin:backwave_job_change", args=[handle.id])).content.decode()
    assert "Retries end in 3" in page
    assert "/32000" not in page


@pytest.mark.parametrize(
    ("header", "expected"),
    [
        ("0", [0, 10, 40]),
        ("Wed, 21 Oct 2015 07:28:00 GMT", [0, 10, 40]),
        ("120, 120", [0, 120, 240]),
    ],
)
def test_odd_header_does_not_use_up_the_attempts_at_once(harness, header, expected):
    limit = backwave.Limit("age-api", 1)

    @backwave.job("age.header", retry=backwave.Retry(3, jitter=0), retry_on=OSError, limit=limit)
    def call():
        raise backwave.RetryAfter(header, hold=limit)

    assert starts(call.enqueue().wait(1000)) == expected
    assert Hold.objects.exists() is (header == "120, 120")
