from datetime import UTC, datetime, timedelta

import pytest

from backwave_django.core import signals
from backwave_django.core.errors import BackwaveError, InvalidOption
from backwave_django.core.lifecycle.outcomes import NextCall
from backwave_django.core.signals import RetryAfter, Snooze, asks_for_backoff

MINUTE = timedelta(minutes=1)
NOW = datetime(2025, 3, 1, 12, tzinfo=UTC)


@pytest.mark.parametrize(
    ("signal", "said"),
    [
        (signals.RetryAfter(timedelta(seconds=3)), "retry after 0:00:03"),
        (signals.RetryAfter(timedelta(seconds=3), "too many"), "too many"),
        (signals.Snooze(MINUTE), "snoozed for 0:01:00"),
        (signals.GiveUp(), "gave up"),
        (signals.GiveUp("no such order"), "no such order"),
    ],
)
def test_a_signal_says_how_the_attempt_ends(signal, said):
    assert str(signal) == said
    assert isinstance(signal, BackwaveError)


@pytest.mark.parametrize("signal", [signals.RetryAfter, signals.Snooze])
def test_the_delay_of_a_signal_is_a_duration(signal):
    assert signal(60).delay == signal(MINUTE).delay == MINUTE
    with pytest.raises(InvalidOption, match="delay='soon': use 90"):
        signal("soon")


@pytest.mark.parametrize("signal", [signals.RetryAfter, signals.Snooze])
@pytest.mark.parametrize(
    ("delay", "minutes"),
    [
        (" 120 ", 2),
        ("5 min", 5),
        (NOW + 3 * MINUTE, 3),
        ("Sat, 01 Mar 2025 12:04:00 GMT", 4),
        ("Saturday, 01-Mar-25 12:04:00 GMT", 4),
        ("Sat Mar  1 12:04:00 2025", 4),
        ("Wed, 21 Oct 2015 07:28:00 GMT", 0),
        (None, 1),
        ("", 1),
        ("9" * 400, 60),
        ("2 days", 60),
        ("Fri, 31 Dec 9999 23:59:59 GMT", 60),
    ],
)
def test_delay_may_be_an_instant_or_a_header(signal, delay, minutes):
    assert signal(delay, max_delay="1h").wait_from(NOW) == minutes * MINUTE


@pytest.mark.parametrize(
    ("delay", "hint"),
    [
        (NOW.replace(tzinfo=None), "must have a time zone"),
        ("Sat, 32 Mar 2025 12:04:00 GMT", "use 90"),
        ("1740830400", "3,660 days"),
    ],
)
def test_delay_that_cannot_be_meant_is_refused(delay, hint):
    with pytest.raises(InvalidOption, match=hint):
        signals.RetryAfter(delay)


def test_reason_of_giving_up_is_kept_as_it_was_given():
    assert (signals.GiveUp().reason, signals.GiveUp("closed").reason) == ("", "closed")


def test_wait_is_not_caught_as_an_exception():
    signal = signals.Suspended(MINUTE, "sleeping")
    assert (signal.delay, isinstance(signal, Exception)) == (MINUTE, False)


@pytest.mark.parametrize(
    ("delay", "seconds", "is_backoff"),
    [
        ("120, 120", 120, False),
        ("120,120", 120, False),
        ("0, 90, 30", 90, False),
        ("3,600", 3600, False),
        ("Mon, 02 Nov 2026 09:01:00 GMT, Mon, 02 Nov 2026 09:02:00 GMT", 120, False),
        ("Mon, 02 Nov 2026 09:01:00 GMT, 90", 90, False),
        ("30, Monday, 02-Nov-26 09:01:00 GMT", 60, False),
        ("0", 0, True),
        ("0.0", 0, True),
        ("0, Mon, 02 Nov 2026 08:00:00 GMT", 0, True),
        ("0s", 0, False),
        (0, 0, False),
        (datetime(2020, 1, 1, tzinfo=UTC), 0, False),
    ],
)
def test_header_gives_its_longest_wait_or_else_the_backoff(delay, seconds, is_backoff):
    now = datetime(2026, 11, 2, 9, tzinfo=UTC)
    assert RetryAfter(delay).wait_from(now) == timedelta(seconds=seconds)
    assert asks_for_backoff(RetryAfter(delay), now=now) is is_backoff
    assert not asks_for_backoff(Snooze(delay), now=now)


def test_repeated_header_with_an_invalid_value_is_refused():
    with pytest.raises(InvalidOption, match="120, soon"):
        RetryAfter("120, soon")


def test_retry_with_a_call_is_caused_by_the_real_error():
    error, call = TimeoutError(), NextCall("[]", "default", 0, None, None, None)
    retry = signals.RetryWithCall(MINUTE, error, call)
    assert (retry.delay, retry.__cause__, retry.call) == (MINUTE, error, call)


@pytest.mark.parametrize("signal", [Snooze, RetryAfter])
def test_outage_needs_a_hold(signal):
    with pytest.raises(InvalidOption, match="pass it as hold="):
        signal(60, outage=True)
    with pytest.raises(InvalidOption, match="True or False"):
        signal(60, hold="vendor", outage="no")
