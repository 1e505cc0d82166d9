"""What may be seen of values: their shape, or the values less the secrets."""

import pytest

from backwave_django.jobs.masking.names import is_secret
from backwave_django.jobs.payload.extended_types import MASK
from backwave_django.monitor.redaction import (
    render_masked_values,
    render_types_without_values,
    utf8_size,
)


@pytest.mark.parametrize(
    "name", ["password", "API_KEY", "accessToken", "client_secret", "Cookie", "signature", "pass"]
)
def test_names_of_secrets_are_known(name):
    assert is_secret(name)


@pytest.mark.parametrize("name", ["order_id", "user", 7, None, ""])
def test_other_names_are_not_secrets(name):
    assert not is_secret(name)


@pytest.mark.parametrize("name", ["tokens", "token_count", "reasoning_tokens", "cachedTokens"])
def test_a_count_of_tokens_is_shown_but_a_token_under_that_name_is_not(name):
    assert "4711" in render_masked_values(f'{{"{name}": 4711}}')
    assert "4711" not in render_masked_values(f'[{{"{name}": "4711"}}, {{"{name}": [4711]}}]')


@pytest.mark.parametrize("name", ["token", "otp", "password", "key"])
def test_a_number_may_be_a_secret(name):
    assert "4711" not in render_masked_values(f'[{{"{name}": 4711}}, "{name}=4711"]')


def test_a_header_is_masked_whatever_else_its_list_contains():
    assert "hunter" not in render_masked_values('[["a b", 1], null, ["Cookie", "hunter2"], []]')


def test_values_are_shown_at_the_greatest_depth():
    text = render_masked_values('{"a":' * 195 + '{"key": 1}' + "}" * 195, is_whole=True)
    assert MASK in text


def test_secrets_are_masked_however_deep_they_are():
    text = render_masked_values(
        '{"a": [{"token": "hunter2", "b": {"password": {"c": "hunter3"}}}]}'
    )
    assert "hunter" not in text
    assert text.count(MASK) == 2


def test_shape_shows_keys_types_and_sizes_only():
    text = render_types_without_values(
        '{"a": "hunter2", "b": [1, "x"], "c": null, "d": {"e": 1.5}, "f": []}'
    )
    for words in ("str(7)", "list(2) of int, str", "NoneType", "float", "list(0) of nothing"):
        assert words in text
    assert "hunter2" not in text


def test_call_by_names_is_shown_as_its_arguments():
    assert '"args"' not in render_masked_values('{"args": [], "kwargs": {"order_id": 42}}')
    assert '"args"' in render_masked_values('{"args": [42], "kwargs": {}}')


def test_how_a_task_was_called_is_not_an_argument():
    assert '"positional"' not in render_masked_values(
        '{"args": [], "kwargs": {"a": 1}, "positional": 1}'
    )
    assert '"positional"' not in render_masked_values(
        '{"args": [2], "kwargs": {}, "positional": 1}'
    )


def test_shape_of_many_keys_is_summed_up():
    keys = ", ".join(f'"k{n}": 1' for n in range(60))
    assert "10 more" in render_types_without_values(f"{{{keys}}}")


def test_nothing_is_nothing():
    assert (render_types_without_values(None), render_masked_values(None), utf8_size(None)) == (
        "",
        "",
        0,
    )
    assert utf8_size('"é"') == 4
