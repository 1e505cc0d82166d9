"""``ctx.only_during`` keeps a job's work inside a window."""

from datetime import UTC, datetime
from zoneinfo import ZoneInfo

import pytest

import backwave_django as backwave
from backwave_django.testing import Harness

pytestmark = pytest.mark.django_db
#: A Friday.
START = datetime(2027, 1, 8, 5, tzinfo=UTC)


@pytest.fixture
def harness(settings):
    settings.TIME_ZONE = "Europe/Berlin"
    with Harness(now=START) as opened:
        yield opened


@backwave.job("tests.only_during.send")
def send(window, zone=None, failures=0, ctx=backwave.context()):
    ctx.only_during(window, timezone=ZoneInfo("Asia/Tokyo") if zone == "object" else zone)
    if ctx.attempt <= failures:
        raise backwave.RetryAfter(7200)


@pytest.mark.parametrize(
    ("arguments", "day", "hour"),
    [
        (["08:00-20:00"], 8, 7),
        (["08:00-20:00", ""], 8, 7),
        (["08:00-20:00", "UTC"], 8, 8),
        (["08:00-20:00", "object"], 8, 5),
        (["Mon 08:00-09:00; Sat 10:00-11:00 UTC"], 9, 10),
        (["always", "UTC"], 8, 5),
        (["08:00-09:00", "UTC", 1], 9, 8),
    ],
)
def test_job_goes_on_when_its_window_opens(harness, arguments, day, hour):
    handle = send.enqueue(*arguments)
    harness.advance(days=2)
    assert handle.refresh().state == "succeeded"
    assert handle.record.terminal_at == datetime(2027, 1, day, hour, tzinfo=UTC)


def test_job_is_cancelled_if_its_deadline_comes_first(harness):
    handle = send.options(deadline="2 hours").enqueue("08:00-20:00")
    harness.run_until_idle()
    assert handle.refresh().state == "cancelled"
    assert "only after its deadline" in handle.explain()[0].text


def test_each_job_of_a_batch_decides_by_its_own_deadline(harness):
    @backwave.job("tests.only_during.batch", batch=backwave.Batch(5))
    def batch(items, ctx=backwave.context()):
        ctx.only_during("08:00-20:00")

    handles = [batch.enqueue([1]), batch.options(deadline=60).enqueue([2]), batch.enqueue([3])]
    harness.advance(hours=3)
    assert [each.refresh().state for each in handles] == ["succeeded", "cancelled", "succeeded"]


def test_direct_call_goes_on_unless_a_job_makes_it(harness):
    send("08:00-08:01")
    handle = backwave.job("tests.only_during.outer")(lambda: send("08:00-08:01")).enqueue()
    harness.run_until_idle()
    assert handle.refresh().record.due_at == datetime(2027, 1, 8, 7, tzinfo=UTC)


@pytest.mark.parametrize(
    "arguments", [["8-20"], [""], ["08:00-20:00 UTC", "UTC"], ["08:00-20:00", "Mars"]]
)
def test_invalid_window_is_refused(arguments):
    with pytest.raises(backwave.InvalidOption):
        send(*arguments)
