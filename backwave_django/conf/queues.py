"""Parsers for the per-queue settings: ``LIMITS``, ``WINDOWS`` and ``MAX_WAIT``."""

from collections.abc import Mapping
from datetime import timedelta
from typing import Final

from backwave_django.core.bounds import MAX_CAP, MAX_QUEUE_CHARS
from backwave_django.core.durations import ABOVE_ZERO
from backwave_django.core.errors import InvalidOption
from backwave_django.core.limits.keys import UNLIMITED, Cap
from backwave_django.core.limits.rates import Rate
from backwave_django.core.limits.windows import Window
from backwave_django.core.settings.validators import by_name, duration, flag, refusal, text, whole

#: Stands for all queues that ``MAX_WAIT`` does not name.
ANY_QUEUE: Final = "*"
_parse_wait_duration: Final = duration(minimum=ABOVE_ZERO)
_parse_concurrency: Final = whole(minimum=0, maximum=MAX_CAP)
_parse_queue_name: Final = text(maximum=MAX_QUEUE_CHARS)


def _parse_window(value: object, name: str) -> str:
    try:
        return str(Window.parse(value))
    except InvalidOption as error:
        raise InvalidOption(name, value, error.hint) from None


def _parse_rate(limit: Mapping[str, object], name: str) -> Rate | None:
    """Parse the ``RATE`` and ``STRICT`` keys of one queue's limit."""
    strict_name = f'{name}["STRICT"]'
    strict = flag(limit["STRICT"], strict_name) if "STRICT" in limit else None
    if "RATE" not in limit:
        if strict:
            raise InvalidOption(strict_name, strict, 'add a "RATE": only a rate can be strict')
        return None
    try:
        rate = Rate.parse(limit["RATE"], strict=bool(strict))
    except InvalidOption as error:
        raise InvalidOption(f'{name}["RATE"]', limit["RATE"], error.hint) from None
    if rate.strict and strict is False:
        raise InvalidOption(strict_name, strict, 'remove it, or the word "strict" from "RATE"')
    return rate


def _parse_queue_limit(value: object, name: str) -> Cap:
    if isinstance(value, Cap):
        return value
    if not isinstance(value, Mapping):
        return Cap(_parse_concurrency(value, name))
    limit = Cap(
        _parse_concurrency(value["LIMIT"], f'{name}["LIMIT"]') if "LIMIT" in value else None,
        _parse_rate(value, name),
    )
    if limit == UNLIMITED or not value.keys() <= {"LIMIT", "RATE", "STRICT"}:
        expected = 'a number, or a dict of "LIMIT", "RATE" or both, and optionally "STRICT"'
        raise refusal(name, value, expected)
    return limit


def waits(value: object, name: str) -> Mapping[str, timedelta]:
    """Parse the ``MAX_WAIT`` setting.

    Its value is either one duration for all queues, or a dict of durations by queue.
    """
    if isinstance(value, Mapping):
        return by_name(_parse_wait_duration, named=_parse_queue_name, example='{"mail": "5m"}')(
            value, name
        )
    return {} if value is None else {ANY_QUEUE: _parse_wait_duration(value, name)}


windows: Final = by_name(
    _parse_window, named=_parse_queue_name, example='{"reports": "20:00-06:00 Europe/Zurich"}'
)
limits: Final = by_name(
    _parse_queue_limit,
    named=_parse_queue_name,
    example='{"mail": 20, "crawl": {"LIMIT": 5, "RATE": "10/second"}}',
)
