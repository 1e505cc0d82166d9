"""Each reader takes what its printer writes, and the forms in which people type the same value."""

import subprocess
from datetime import UTC, datetime, timedelta
from itertools import islice

import pytest
from hypothesis import strategies as st

from backwave_django.core.cron import (
    WEEKDAYS,
    Cron,
    normalize_cron_expression,
    normalize_timezone_name,
)
from backwave_django.core.durations import MAX_DURATION, as_duration, format_exact_duration
from backwave_django.core.errors import InvalidOption
from backwave_django.core.limits.rates import Rate
from backwave_django.core.limits.windows import Window
from backwave_django.core.settings.validators import integer_validator
from backwave_django.core.strings import escape_control_chars, match_ignoring_case, quote_for_shell
from tests.support.core.spellings import seeded, typed

UNITS = {
    "second": ("s", "sec", "secs", "second", "seconds"),
    "minute": ("min", "mins", "minute", "minutes"),
    "hour": ("h", "hr", "hrs", "hour", "hours"),
    "day": ("d", "day", "days"),
}


@seeded
def test_a_duration_is_read_as_it_is_printed(data):
    milliseconds = data.draw(st.integers(0, MAX_DURATION // timedelta(milliseconds=1)))
    for duration in (timedelta(milliseconds=milliseconds), timedelta(minutes=milliseconds % 9999)):
        assert as_duration(typed(data, format_exact_duration(duration)), option="x") == duration


@seeded
def test_a_duration_is_the_sum_of_its_parts_in_any_spelling(data):
    parts = data.draw(st.dictionaries(st.sampled_from([*UNITS]), st.integers(0, 999), min_size=1))
    gap = data.draw(st.sampled_from(["", " "]))
    text = gap.join(f"{n}{gap}{data.draw(st.sampled_from(UNITS[u]))}" for u, n in parts.items())
    expected = timedelta(**{f"{unit}s": number for unit, number in parts.items()})
    assert as_duration(typed(data, text), option="x") == expected


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        *((text, "use days for months") for text in ("6M", "1 month", "2y")),
        *((text, "use 90") for text in ("", "1h30", "1:30", "1,5h", "-5m", "nan", "1 2", "9" * 99)),
    ],
)
def test_an_ambiguous_duration_is_refused(text, cause):
    with pytest.raises(InvalidOption, match=cause):
        as_duration(text, option="x")


@seeded
def test_a_whole_number_is_read_as_it_is_printed(data):
    number = data.draw(st.integers(-(10**9), 10**9))
    for text in (str(number), f"{number:,}"):
        assert integer_validator(minimum=-(10**9))(typed(data, text), "x") == number


@seeded
def test_a_rate_is_read_as_it_is_printed_and_in_any_spelling(data):
    unit = data.draw(st.sampled_from([*UNITS]))
    rate = Rate(data.draw(st.integers(1, 10**6)), data.draw(st.integers(1, 366)), unit)
    per, word = (data.draw(st.sampled_from(each)) for each in (["/", " / ", " per "], UNITS[unit]))
    for text in (str(rate), f"{rate.number:,}{per}{rate.count} {word}"):
        assert Rate.parse(typed(data, text)) == rate


def test_a_rate_by_the_week_is_stored_in_days():
    assert str(Rate.parse("10/2 weeks")) == "10/14 days"


@seeded
def test_a_time_zone_is_found_in_any_letter_case(data):
    name = data.draw(st.sampled_from(["UTC", "America/New_York", "America/Port-au-Prince"]))
    assert normalize_timezone_name(typed(data, name)) == name


def test_a_time_zone_is_corrected_if_only_its_city_has_another_case():
    assert normalize_timezone_name("America/New_york") == "America/New_York"


@seeded
def test_a_window_is_read_as_it_is_printed_and_with_whole_names(data):
    window = Window.parse("Sat-Mon,Wed 20:00-06:00 Europe/Zurich")
    for text in (str(window), "saturday - monday, wed  20:00 \N{EN DASH} 6:00\tEurope/Zurich"):
        assert Window.parse(typed(data, text)) == window


def ticks(expression):
    return list(islice(Cron(expression).times_after(datetime(2027, 1, 1, tzinfo=UTC)), 30))


@seeded
def test_a_cron_range_goes_around_the_end_of_its_field(data):
    hour, day = data.draw(st.integers(0, 23)), data.draw(st.integers(0, 6))
    hours, days, step = (data.draw(st.integers(1, maximum)) for maximum in (24, 7, 3))
    text = f"0 {hour}-{(hour + hours - 1) % 24}/{step} ? * "
    text += f"{WEEKDAYS[day]}-{WEEKDAYS[(day + days - 1) % 7]}"
    listed_hours = ",".join(str((hour + n) % 24) for n in range(0, hours, step))
    listed_days = ",".join(str((day + n) % 7) for n in range(days))
    stored = normalize_cron_expression(typed(data, text))
    assert ticks(stored) == ticks(f"0 {listed_hours} * * {listed_days}")
    assert normalize_cron_expression(stored) == stored


@pytest.mark.parametrize(
    ("text", "stored"),
    [
        (" @Daily\n", "0 0 * * *"),
        ("0 3-3/2 * * *", "0 3 * * *"),
        ("0 9, 17 28-3 november-feb *", "0 9,17 28-31,1-3 11-12,1-2 *"),
        ("0  2 L * mon#2", "0  2 L * mon#2"),
        ("0 2 * * 7-3", "0 2 * * 0-3"),
        ("0 2 * * 6-7", "0 2 * * 6-7"),
    ],
)
def test_only_a_new_cron_form_is_rewritten(text, stored):
    assert normalize_cron_expression(text) == stored


@pytest.mark.parametrize("text", ["@reboot", "0 0 28-3/2 * *", "0 25-2 * * *", "0 0 * * mo", ""])
def test_a_refused_cron_expression_is_named_as_it_was_typed(text):
    with pytest.raises(InvalidOption) as refusal:
        normalize_cron_expression(text)
    assert refusal.value.value == text


def test_letter_case_counts_where_it_tells_two_words_apart():
    assert match_ignoring_case("Mail ", ["mail", "Mail"]) == "Mail"
    assert match_ignoring_case("MAIL", ["mail", "Mail"]) is None


@seeded
def test_printed_text_is_one_line_without_controls(data):
    shown = escape_control_chars(data.draw(st.text(st.characters(max_codepoint=0x2070))) + "é")
    assert len(shown.splitlines()) == 1
    assert not any(ord(each) < 0x20 or 0x7F <= ord(each) < 0xA0 for each in shown)
    assert shown.endswith("é")


@pytest.mark.platform("posix")
def test_a_shell_reads_a_quoted_word_as_the_text():
    texts = ["mail", "it's $HOME `x`", "a\x1b[2J\n\\n'b", "é\u202e1", ""]
    words = " ".join(map(quote_for_shell, texts))
    assert escape_control_chars(words) == words
    done = subprocess.run(
        ["/bin/bash", "-c", rf"printf '%s\0' {words}"], capture_output=True, check=True
    )
    assert done.stdout.decode().split("\0")[:-1] == texts


def test_a_window_that_outgrows_its_limit_when_it_is_printed_is_refused():
    with pytest.raises(InvalidOption, match="use fewer spans"):
        Window.parse(";".join(["Mon-Sat 8:00-9:00"] * 20) + " UTC")
