import pytest

from backwave_django.core.texts import names_in, object_in


@pytest.mark.parametrize("value", [None, 3, "text", ["a"], True])
def test_what_is_no_object_reads_as_an_empty_one(value):
    assert object_in(value) == {}


def test_only_texts_are_names():
    assert names_in(["a", 1, None, ["b"], "c"]) == ["a", "c"]
    assert names_in({"a": 1}) == names_in("abc") == names_in(None) == []
    assert object_in({"a": 1}) == {"a": 1}
