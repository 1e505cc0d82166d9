from datetime import timedelta
from math import inf, nan

import pytest

from backwave_django.core.durations import (
    MAX_DURATION,
    MIN_POSITIVE_DURATION,
    as_duration,
    as_timeout,
    clamp_seconds_to_duration,
    format_exact_duration,
)
from backwave_django.core.errors import InvalidOption

SECOND = timedelta(seconds=1)


@pytest.mark.parametrize(
    ("value", "duration"),
    [
        (90, 90 * SECOND),
        (0.25, SECOND / 4),
        (0, timedelta(0)),
        (timedelta(days=2), timedelta(days=2)),
        (MAX_DURATION.total_seconds(), MAX_DURATION),
    ],
)
def test_timedeltas_and_numbers_of_seconds_are_durations(value, duration):
    assert as_duration(value, option="delay") == duration


@pytest.mark.parametrize(
    "value",
    [
        True,
        "9999 days",
        None,
        nan,
        inf,
        -inf,
        10**400,
        -1,
        3.2e8,
        timedelta.max,
        timedelta.min,
        [1],
    ],
)
def test_other_values_and_extremes_are_refused(value):
    with pytest.raises(InvalidOption) as caught:
        as_duration(value, option="delay")
    assert str(caught.value) == (
        f"delay={value!r}: must be a timedelta or a number of seconds, from 0 s to 3,660 days"
    )


@pytest.mark.parametrize(
    ("value", "minimum", "words"),
    [
        (0, MIN_POSITIVE_DURATION, "above 0 s, at most 1 min"),
        (1e-9, MIN_POSITIVE_DURATION, "above 0 s, at most 1 min"),
        (0.5, SECOND, "from 1 s to 1 min"),
        (61, SECOND, "from 1 s to 1 min"),
    ],
)
def test_bounds_are_named(value, minimum, words):
    with pytest.raises(InvalidOption, match=words):
        as_duration(value, option="timeout", minimum=minimum, maximum=60 * SECOND)


@pytest.mark.parametrize(
    ("seconds", "words"),
    [
        (0, "0 s"),
        (0.25, "0.25 s"),
        (1, "1 s"),
        (20, "20 s"),
        (90, "90 s"),
        (300, "5 min"),
        (3600, "1 h"),
        (86_400, "1 day"),
        (604_800, "7 days"),
        (1_000_001, "1,000,001 s"),
        (-5, "-5 s"),
    ],
)
def test_a_duration_in_words(seconds, words):
    assert format_exact_duration(timedelta(seconds=seconds)) == words


@pytest.mark.parametrize(
    ("seconds", "duration"),
    [(1.5, 1.5 * SECOND), (-1, 0 * SECOND), (nan, 0 * SECOND), (inf, MAX_DURATION)],
)
def test_stored_number_of_seconds_is_read_as_the_nearest_duration(seconds, duration):
    assert clamp_seconds_to_duration(seconds) == duration


@pytest.mark.parametrize(
    ("given", "seconds"),
    [(-1, 0), (timedelta(-1), 0), ("1 min", 60), (2, 2), (float("inf"), 3660 * 86_400)],
)
def test_computed_wait_is_brought_into_range(given, seconds):
    assert as_timeout(given, option="delay") == timedelta(seconds=seconds)
