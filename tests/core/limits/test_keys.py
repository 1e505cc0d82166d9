import pytest
from hypothesis import given
from hypothesis import strategies as st

from backwave_django.core.errors import InvalidOption
from backwave_django.core.limits.keys import (
    OPERATOR,
    PATTERN,
    UNLIMITED,
    Cap,
    Declared,
    EffectiveLimit,
    Limits,
    Origin,
    changed_cap,
    is_pattern,
    join_keys,
    keys_of,
    queue_key,
    queue_of,
    resolve_limit,
    source_of,
    split_keys,
)
from backwave_django.core.limits.rates import Rate

CHOSEN = Limits({"*": Cap(9), "tenant:*": Cap(2), "tenant:b*": Cap(1), "tenant:own": Cap(5)})
DECLARED = Limits({"tenant:a": Cap(7), "gateway": Cap(4), "queue:mail": Cap(3)})
NONE = Limits()
SLOW, FAST = Rate.parse("1/minute"), Rate.parse("9/second")

names = st.sampled_from(["a", "ab", "abc", "b", "queue:a", "queue:ab"])
caps = st.builds(Cap, st.none() | st.integers(0, 3), st.sampled_from([None, SLOW, FAST]))
limits = st.dictionaries(names | names.map(lambda name: f"{name[:-1]}*"), caps).map(Limits)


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
    expected = EffectiveLimit(Cap(number), Origin(origin, by_operator=True), None)
    assert resolve_limit(key, chosen=CHOSEN, declared=DECLARED) == expected


def test_what_is_declared_holds_where_operators_say_nothing():
    expected = EffectiveLimit(Cap(4), Origin("gateway", by_operator=False), None)
    assert resolve_limit("gateway", chosen=NONE, declared=DECLARED) == expected
    assert resolve_limit("other", chosen=NONE, declared=DECLARED) == EffectiveLimit(
        UNLIMITED, None, None
    )


def test_no_pattern_matches_a_queue():
    found = resolve_limit("queue:mail", chosen=CHOSEN, declared=DECLARED)
    assert found.cap == Cap(3)
    assert resolve_limit("queue:other", chosen=CHOSEN, declared=DECLARED).cap == UNLIMITED


def test_number_and_rate_are_looked_up_separately():
    chosen = Limits({"a": Cap(1), "a*": Cap(2, SLOW)})
    found = resolve_limit("a", chosen=chosen, declared=Limits({"a": Cap(3, FAST)}))
    assert found == EffectiveLimit(
        Cap(1, SLOW), Origin("a", by_operator=True), Origin("a*", by_operator=True)
    )


@given(key=names, chosen=limits, declared=limits)
def test_each_value_is_the_first_that_anybody_gives(key, chosen, declared):
    found = resolve_limit(key, chosen=chosen, declared=declared)
    said = [
        (side.caps[name], Origin(name, by_operator=side is chosen))
        for side in (chosen, declared)
        for name in sorted(side.caps, key=lambda name: (name != key, -len(name)))
        if name == key or (is_pattern(name) and key.startswith(name[:-1]) and queue_of(key) is None)
    ]
    numbers = [(cap.number, origin) for cap, origin in said if cap.number is not None]
    rates = [(cap.rate, origin) for cap, origin in said if cap.rate is not None]
    nothing = [(None, None)]
    assert (found.cap.number, found.number_from) == (numbers + nothing)[0]
    assert (found.cap.rate, found.rate_from) == (rates + nothing)[0]


def test_job_counts_under_its_queue_and_its_limit_key():
    assert keys_of("mail", None) == ("queue:mail",)
    assert keys_of("mail", "gateway") == ("queue:mail", "gateway")
    # A limit key that looks like a queue's is nobody's.
    assert keys_of("mail", "queue:other") == ("queue:mail",)


def test_star_at_the_end_makes_a_pattern_of_a_limit_key():
    keys = ("a*", "*", "a*b", "a", "queue:a*")
    assert [is_pattern(key) for key in keys] == [True, True, False, False, False]
    assert (source_of("a*"), source_of("a")) == (PATTERN, OPERATOR)
    assert (queue_key("mail"), queue_of("queue:mail"), queue_of("mail")) == (
        *("queue:mail", "mail", None),
    )


def test_key_without_a_pattern_has_the_limit_of_its_job_type():
    declared = Declared(DECLARED, by_job_type={"shop.pack": Cap(2)})
    assert declared.limits_of({}) == DECLARED
    known = declared.limits_of({"depot-7": "shop.pack", "gateway": "shop.pack"})
    assert (known.caps["depot-7"], known.caps["gateway"]) == (Cap(2), Cap(4))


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
        changed_cap(Cap(3), change)


def test_rate_that_overrides_a_strict_one_is_strict():
    chosen, code = (Limits({"a": Cap(rate=Rate.parse(r))}) for r in ("9/day", "5/day strict"))
    assert str(resolve_limit("a", chosen=chosen, declared=code).cap.rate) == "9/day strict"
