from datetime import UTC, datetime, timedelta

import pytest

from backwave_django.core import signals
from backwave_django.core.errors import BackwaveError, InvalidOption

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
