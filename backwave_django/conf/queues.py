"""Readers of the settings for single queues: their limits, windows and waits."""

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
_WAIT: Final = duration(minimum=ABOVE_ZERO)
_NUMBER: Final = whole(minimum=0, maximum=MAX_CAP)
_QUEUE: Final = text(maximum=MAX_QUEUE_CHARS)


def _window(value: object, name: str) -> str:
    try:
        return str(Window.parse(value))
    except InvalidOption as error:
        raise InvalidOption(name, value, error.hint) from None


def _rate(limit: Mapping[str, object], name: str) -> Rate | None:
    """Read the keys ``RATE`` and ``STRICT`` of one queue's limit."""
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


def _cap(value: object, name: str) -> Cap:
    if isinstance(value, Cap):
        return value
    if not isinstance(value, Mapping):
        return Cap(_NUMBER(value, name))
    cap = Cap(
        _NUMBER(value["LIMIT"], f'{name}["LIMIT"]') if "LIMIT" in value else None,
        _rate(value, name),
    )
    if cap == UNLIMITED or not value.keys() <= {"LIMIT", "RATE", "STRICT"}:
        valid = 'a number, or a dict of "LIMIT", "RATE" or both, and optionally "STRICT"'
        raise refusal(name, value, valid)
    return cap


def waits(value: object, name: str) -> Mapping[str, timedelta]:
    """Read ``MAX_WAIT``, which is one duration for all queues, or a dict of durations by queue."""
    if isinstance(value, Mapping):
        return by_name(_WAIT, named=_QUEUE, example='{"mail": "5m"}')(value, name)
    return {} if value is None else {ANY_QUEUE: _WAIT(value, name)}


windows: Final = by_name(_window, named=_QUEUE, example='{"reports": "20:00-06:00 Europe/Zurich"}')
limits: Final = by_name(
    _cap, named=_QUEUE, example='{"mail": 20, "crawl": {"LIMIT": 5, "RATE": "10/second"}}'
)
