"""Parsers for the per-queue settings: ``LIMITS``, ``WINDOWS`` and ``MAX_WAIT``."""

from collections.abc import Mapping
from datetime import timedelta
from typing import Final

from backwave_django.core.bounds import MAX_CONCURRENCY_LIMIT, MAX_QUEUE_CHARS
from backwave_django.core.durations import MIN_POSITIVE_DURATION
from backwave_django.core.errors import InvalidOption
from backwave_django.core.limits.keys import UNLIMITED, LimitSpec
from backwave_django.core.limits.rates import STRICT_CHOICE_HINT, Rate
from backwave_django.core.limits.windows import Window
from backwave_django.core.settings.validators import (
    dict_validator,
    duration_validator,
    integer_validator,
    invalid_value_error,
    string_validator,
    validate_bool,
)

#: Stands for all queues that ``MAX_WAIT`` does not name.
ANY_QUEUE: Final = "*"
_parse_wait_duration: Final = duration_validator(minimum=MIN_POSITIVE_DURATION)
_parse_concurrency: Final = integer_validator(minimum=0, maximum=MAX_CONCURRENCY_LIMIT)
_parse_queue_name: Final = string_validator(maximum=MAX_QUEUE_CHARS)


def _parse_window(value: object, name: str) -> str:
    try:
        return str(Window.parse(value))
    except InvalidOption as error:
        raise InvalidOption(name, value, error.hint) from None


def _parse_rate(limit: Mapping[str, object], name: str) -> Rate | None:
    """Parse the ``RATE`` and ``STRICT`` keys of one queue's limit."""
    strict_name = f'{name}["STRICT"]'
    strict = validate_bool(limit["STRICT"], strict_name) if "STRICT" in limit else None
    if "RATE" not in limit:
        if strict:
            raise InvalidOption(strict_name, strict, 'add a "RATE": only a rate can be strict')
        return None
    try:
        rate = Rate.parse(limit["RATE"], strict=bool(strict))
    except InvalidOption as error:
        raise InvalidOption(f'{name}["RATE"]', limit["RATE"], error.hint) from None
    if strict is None and not rate.strict:
        raise InvalidOption(strict_name, None, f'add it to each "RATE". {STRICT_CHOICE_HINT}')
    if rate.strict and strict is False:
        raise InvalidOption(strict_name, strict, 'remove it, or the word "strict" from "RATE"')
    return rate


def _parse_queue_limit(value: object, name: str) -> LimitSpec:
    if isinstance(value, LimitSpec):
        return value
    if not isinstance(value, Mapping):
        return LimitSpec(_parse_concurrency(value, name))
    limit = LimitSpec(
        _parse_concurrency(value["LIMIT"], f'{name}["LIMIT"]') if "LIMIT" in value else None,
        _parse_rate(value, name),
    )
    if limit == UNLIMITED or not value.keys() <= {"LIMIT", "RATE", "STRICT"}:
        expected = 'a number, or a dict of "LIMIT", "RATE" or both, and optionally "STRICT"'
        raise invalid_value_error(name, value, expected)
    return limit


def parse_max_wait(value: object, name: str) -> Mapping[str, timedelta]:
    """Parse the ``MAX_WAIT`` setting.

    Its value is either one duration for all queues, or a dict of durations by queue.
    """
    if isinstance(value, Mapping):
        return dict_validator(
            _parse_wait_duration, named=_parse_queue_name, example='{"mail": "5m"}'
        )(value, name)
    return {} if value is None else {ANY_QUEUE: _parse_wait_duration(value, name)}


windows: Final = dict_validator(
    _parse_window, named=_parse_queue_name, example='{"reports": "20:00-06:00 Europe/Zurich"}'
)
limits: Final = dict_validator(
    _parse_queue_limit,
    named=_parse_queue_name,
    example='{"mail": 20, "crawl": {"LIMIT": 5, "RATE": "10/second", "STRICT": True}}',
)
