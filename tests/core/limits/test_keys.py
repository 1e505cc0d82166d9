import pytest
from hypothesis import given
from hypothesis import strategies as st

from backwave_django.core.errors import InvalidOption
from backwave_django.core.limits.keys import (
    OPERATOR_SOURCE,
    PATTERN_SOURCE,
    UNLIMITED,
    EffectiveLimit,
    LimitOrigin,
    LimitSpec,
    LimitTable,
    apply_limit_change,
    is_pattern,
    join_keys,
    limit_source_for_key,
    parse_queue_key,
    queue_and_limit_keys,
    queue_key,
    resolve_limit,
    split_keys,
)
from backwave_django.core.limits.rates import Rate

CHOSEN = LimitTable(
    {
        "*": LimitSpec(9),
        "tenant:*": LimitSpec(2),
        "tenant:b*": LimitSpec(1),
        "tenant:own": LimitSpec(5),
    }
)
DECLARED = LimitTable(
    {"tenant:a": LimitSpec(7), "gateway": LimitSpec(4), "queue:mail": LimitSpec(3)}
)
NONE = LimitTable()
SLOW, FAST = Rate.parse("1/minute"), Rate.parse("9/second")

names = st.sampled_from(["a", "ab", "abc", "b", "queue:a", "queue:ab"])
single_limits = st.builds(
    LimitSpec, st.none() | st.integers(0, 3), st.sampled_from([None, SLOW, FAST])
)
limits = st.dictionaries(names | names.map(lambda name: f"{name[:-1]}*"), single_limits).map(
    LimitTable
)


@pytest.mark.parametrize(
    ("key", "number", "origin"),
    [
        ("tenant:own", 5, "tenant:own"),
        ("tenant:a", 2, "tenant:*"),
        ("tenant:b1", 1, "tenant:b*"),
        ("tenant:*", 2, "tenant:*"),
        ("gateway", 9, "*"),
    ],
)
def test_operators_own_limit_goes_before_their_longest_pattern(key, number, origin):
    expected = EffectiveLimit(LimitSpec(number), LimitOrigin(origin, by_operator=True), None)
    assert resolve_limit(key, chosen=CHOSEN, declared=DECLARED) == expected


def test_what_is_declared_holds_where_operators_say_nothing():
    expected = EffectiveLimit(LimitSpec(4), LimitOrigin("gateway", by_operator=False), None)
    assert resolve_limit("gateway", chosen=NONE, declared=DECLARED) == expected
    assert resolve_limit("other", chosen=NONE, declared=DECLARED) == EffectiveLimit(
        UNLIMITED, None, None
    )


def test_no_pattern_matches_a_queue():
    found = resolve_limit("queue:mail", chosen=CHOSEN, declared=DECLARED)
    assert found.limit == LimitSpec(3)
    assert resolve_limit("queue:other", chosen=CHOSEN, declared=DECLARED).limit == UNLIMITED


def test_number_and_rate_are_looked_up_separately():
    chosen = LimitTable({"a": LimitSpec(1), "a*": LimitSpec(2, SLOW)})
    found = resolve_limit("a", chosen=chosen, declared=LimitTable({"a": LimitSpec(3, FAST)}))
    assert found == EffectiveLimit(
        LimitSpec(1, SLOW), LimitOrigin("a", by_operator=True), LimitOrigin("a*", by_operator=True)
    )


@given(key=names, chosen=limits, declared=limits)
def test_each_value_is_the_first_that_anybody_gives(key, chosen, declared):
    found = resolve_limit(key, chosen=chosen, declared=declared)
    said = [
        (side.by_key[name], LimitOrigin(name, by_operator=side is chosen))
        for side in (chosen, declared)
        for name in sorted(side.by_key, key=lambda name: (name != key, -len(name)))
        if name == key
        or (is_pattern(name) and key.startswith(name[:-1]) and parse_queue_key(key) is None)
    ]
    numbers = [(limit.number, origin) for limit, origin in said if limit.number is not None]
    rates = [(limit.rate, origin) for limit, origin in said if limit.rate is not None]
    nothing = [(None, None)]
    assert (found.limit.number, found.number_from) == (numbers + nothing)[0]
    assert (found.limit.rate, found.rate_from) == (rates + nothing)[0]


def test_job_counts_under_its_queue_and_its_limit_key():
    assert queue_and_limit_keys("mail", None) == ("queue:mail",)
    assert queue_and_limit_keys("mail", "gateway") == ("queue:mail", "gateway")
    # A limit key that looks like a queue's is nobody's.
    assert queue_and_limit_keys("mail", "queue:other") == ("queue:mail",)


def test_star_at_the_end_makes_a_pattern_of_a_limit_key():
    keys = ("a*", "*", "a*b", "a", "queue:a*")
    assert [is_pattern(key) for key in keys] == [True, True, False, False, False]
    assert (limit_source_for_key("a*"), limit_source_for_key("a")) == (
        PATTERN_SOURCE,
        OPERATOR_SOURCE,
    )
    assert (queue_key("mail"), parse_queue_key("queue:mail"), parse_queue_key("mail")) == (
        *("queue:mail", "mail", None),
    )


@given(st.lists(st.text("ab|%7C*é", min_size=1), min_size=2, unique=True), st.integers(1, 2))
def test_joined_keys_come_back_as_they_were(keys, common):
    assert split_keys(join_keys(keys, common=common) or "") == tuple(keys)


def test_joined_keys_are_stored_as_version_1_0_stores_them():
    assert join_keys(["vendor", "customer:7"]) == "backwave.keys|4112659446|vendor|customer:7|"


def test_one_key_is_stored_as_it_is():
    assert (join_keys([]), join_keys(["a|b", "a|b"])) == (None, "a|b")


@pytest.mark.parametrize(
    "change", [{"strict": True}, {"rate": "5/second strict", "strict": False}], ids=str
)
def test_strictness_that_fits_no_rate_is_refused(change):
    with pytest.raises(InvalidOption, match="strict"):
        apply_limit_change(LimitSpec(3), change)


def test_rate_that_overrides_a_strict_one_is_strict():
    chosen, code = (
        LimitTable({"a": LimitSpec(rate=Rate.parse(r))}) for r in ("9/day", "5/day strict")
    )
    assert str(resolve_limit("a", chosen=chosen, declared=code).limit.rate) == "9/day strict"
