"""Checks of what callers and declarations say about retries and timeouts."""

from __future__ import annotations

from backwave_django.core.errors import InvalidOption
from backwave_django.core.kinds import whole
from backwave_django.core.retries import MOST_ATTEMPTS, Retry


def check_retry(value: object) -> Retry:
    """Return ``value`` if it is a retry policy; else raise ``InvalidOption``."""
    if isinstance(value, Retry):
        return value
    raise InvalidOption("retry", value, "must be a backwave.Retry(max_attempts=...)")


def check_attempts(value: object) -> int:
    """Return ``value`` if it can be a number of attempts; else raise ``InvalidOption``."""
    return whole(most=MOST_ATTEMPTS)(value, "max_attempts")


def check_exceptions(option: str, value: object) -> tuple[type[BaseException], ...]:
    """Return one exception class, or a sequence of them, as a tuple; else ``InvalidOption``."""
    listed = value if isinstance(value, tuple | list) else (value,)
    if all(isinstance(each, type) and issubclass(each, BaseException) for each in listed):
        return tuple(listed)
    raise InvalidOption(option, value, "must be a tuple of exception classes, such as (OSError,)")
