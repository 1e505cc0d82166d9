import json

import pytest

from backwave_django.core.strings import (
    describe_unstorable_char,
    dict_or_empty,
    is_storable,
    make_storable,
    mask_passwords,
    quote_start,
    shorten_with_hash,
    strings_in_list,
    to_ascii,
)


@pytest.mark.parametrize("text", ["", "plain", "\x01\x7f", "häß 🜂", "\ue000"])
def test_text_is_kept_as_it_is(text):
    assert (describe_unstorable_char(text), is_storable(text), make_storable(text)) == (
        None,
        True,
        text,
    )


@pytest.mark.parametrize(
    ("text", "problem", "spelled"),
    [
        ("a\0b", "a NUL character at index 1", "a\\x00b"),
        ("\ud800", "a lone surrogate at index 0", "\\ud800"),
        ("é\udcff\0", "a lone surrogate at index 1", "é\\udcff\\x00"),
    ],
)
def test_what_databases_refuse_is_found_and_spelled_out(text, problem, spelled):
    assert (describe_unstorable_char(text), make_storable(text)) == (problem, spelled)
    assert is_storable(make_storable(text))


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("no route to postgres://ada:p@ss@db/shop", "no route to postgres://ada:***@db/shop"),
        ("host=db PASSWORD = 'two words' port=1", "host=db PASSWORD = *** port=1"),
        ("db/shop?password=secret&sslmode=x", "db/shop?password=***&sslmode=x"),
        ("postgres://ada@db:5432/shop", "postgres://ada@db:5432/shop"),
    ],
)
def test_a_drivers_message_loses_only_its_passwords(text, shown):
    assert mask_passwords(text) == shown


@pytest.mark.parametrize("value", [None, 3, "text", ["a"], True])
def test_what_is_no_object_reads_as_an_empty_one(value):
    assert dict_or_empty(value) == {}


def test_only_texts_are_names():
    assert strings_in_list(["a", 1, None, ["b"], "c"]) == ["a", "c"]
    assert strings_in_list({"a": 1}) == strings_in_list("abc") == strings_in_list(None) == []
    assert dict_or_empty({"a": 1}) == {"a": 1}


def test_ascii_escapes_keep_the_value_of_json():
    document = to_ascii('["5 € 🔑"]')
    assert (document.isascii(), json.loads(document)) == (True, ["5 € 🔑"])


def test_long_and_unstorable_names_stay_distinct_when_they_are_shortened():
    names = ["a" * 40, "a" * 41, "a" * 42, "\0", b"\xff"]
    shortened = [shorten_with_hash(name, maximum=40) for name in names]
    assert shortened[0] == names[0]
    assert len(set(shortened)) == len(names)
    assert all(len(name) <= 40 and name.isalnum() for name in shortened)


def test_value_that_is_too_deep_for_repr_is_named_by_its_type():
    value = []
    for _ in range(200_000):
        value = [value]
    assert quote_start(value) == "<deeply nested list>"
