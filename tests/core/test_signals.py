from datetime import timedelta

import pytest

from backwave_django.core import signals
from backwave_django.core.errors import BackwaveError, InvalidOption

MINUTE = timedelta(minutes=1)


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


def test_reason_of_giving_up_is_kept_as_it_was_given():
    assert (signals.GiveUp().reason, signals.GiveUp("closed").reason) == ("", "closed")


def test_wait_is_not_caught_as_an_exception():
    signal = signals.Suspended(MINUTE, "sleeping")
    assert (signal.delay, isinstance(signal, Exception)) == (MINUTE, False)
