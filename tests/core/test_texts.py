import pytest

from backwave_django.core.texts import (
    flaw,
    is_storable,
    make_storable,
    names_in,
    object_in,
    without_passwords,
)


@pytest.mark.parametrize("text", ["", "plain", "\x01\x7f", "häß 🜂", "\ue000"])
def test_text_is_kept_as_it_is(text):
    assert (flaw(text), is_storable(text), make_storable(text)) == (None, True, text)


@pytest.mark.parametrize(
    ("text", "problem", "spelled"),
    [
        ("a\0b", "a NUL character at index 1", "a\\x00b"),
        ("\ud800", "a lone surrogate at index 0", "\\ud800"),
        ("é\udcff\0", "a lone surrogate at index 1", "é\\udcff\\x00"),
    ],
)
def test_what_databases_refuse_is_found_and_spelled_out(text, problem, spelled):
    assert (flaw(text), make_storable(text)) == (problem, spelled)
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
    assert without_passwords(text) == shown


@pytest.mark.parametrize("value", [None, 3, "text", ["a"], True])
def test_what_is_no_object_reads_as_an_empty_one(value):
    assert object_in(value) == {}


def test_only_texts_are_names():
    assert names_in(["a", 1, None, ["b"], "c"]) == ["a", "c"]
    assert names_in({"a": 1}) == names_in("abc") == names_in(None) == []
    assert object_in({"a": 1}) == {"a": 1}
