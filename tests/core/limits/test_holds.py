"""When holds are one outage."""

from datetime import timedelta

import pytest

from backwave_django.core.limits.holds import Outage, extend_outage
from tests.support.builders import MINUTE, T0


def at(minutes):
    return T0 + minutes * MINUTE


@pytest.mark.parametrize(
    ("last", "hold", "expected"),
    [
        (None, (0, 1), (0, 1)),
        ((0, 10), (2, 3), (0, 10)),
        ((0, 1), (1, 2), (0, 2)),
        ((0, 1), (5.99, 7), (0, 7)),
        ((0, 1), (6, 7), (6, 7)),
    ],
)
def test_holds_are_one_outage_unless_five_minutes_pass_between_them(last, hold, expected):
    before = last and Outage(*map(at, last))
    begins, ends = map(at, hold)
    outage = extend_outage(before, started_at=begins, finished_at=begins, until=ends)
    assert outage == Outage(*map(at, expected))


@pytest.mark.parametrize(("started", "began"), [(0.5, 30), (1, 0), (5.99, 0), (6, 30)])
def test_long_attempt_continues_an_outage_if_it_began_soon_after_the_hold(started, began):
    last = Outage(T0, at(1))
    outage = extend_outage(last, started_at=at(started), finished_at=at(30), until=at(31))
    assert outage == Outage(at(began), at(31))


def test_outage_is_under_way_until_a_minute_after_its_last_hold():
    outage = Outage(T0, at(1))
    assert outage.is_under_way(now=at(2) - timedelta(microseconds=1))
    assert not outage.is_under_way(now=at(2))
