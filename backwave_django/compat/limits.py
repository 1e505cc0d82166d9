"""Deprecated forms of ``Limit``, and deprecated functions that set limits."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from backwave_django.compat.deprecation import warn
from backwave_django.core.limits.keys import is_pattern, queue_key, queue_of


@dataclass(frozen=True)
class SameKey:
    """A ``by`` function with a constant result, for the deprecated ``Limit("x:*")`` without one."""

    key: str

    def __call__(self, *_args: object, **_kwargs: object) -> str:
        """Return the pattern itself, whatever the job's arguments are."""
        return self.key


def translate_limit(key: Any, by: object) -> dict[str, object]:
    """Convert a deprecated form of ``Limit`` to current field values; ``{}`` if it is current."""
    if by is not None:
        return {}
    if callable(key):
        warn("A function as the key of a Limit", 'use Limit("tenant:*", 2, by=function)')
        return _fields_for_function(key)
    if isinstance(key, str) and is_pattern(key):
        warn(f"Limit({key!r}) without by=", "pass by=, or remove the *")
        return _fields_for_function(SameKey(key))
    if isinstance(key, str) and queue_of(key) is not None:
        warn(f"Limit({key!r})", 'use another key, or set BACKWAVE["LIMITS"] to limit the queue')
        return {"key": literal_key(key)}
    return {}


def _fields_for_function(function: Callable[..., object]) -> dict[str, object]:
    # The function returns the whole key, so only the job type shows which limit applies.
    return {"key": "*", "by": function, "is_by_job_type": True}


def literal_key(key: str) -> str:
    """Return a limit key, with a prefix if it would otherwise look like a queue's key."""
    return key if queue_of(key) is None else f"key:{key}"


def old_setter(set_limit: Callable[..., None], name: str) -> Callable[..., None]:
    """Build the deprecated function ``name``, such as ``rate_queue``, on top of ``set_limit``."""
    keyword, _, subject = name.partition("_")

    def call(*args: Any, **kwargs: Any) -> None:
        warn(f"operations.{name}()", "call operations.set_limit()")
        given = dict(zip((subject, keyword), args, strict=False)) | kwargs
        key = (queue_key if subject == "queue" else literal_key)(given.pop(subject))
        set_limit(key, **{"rate" if keyword == "rate" else "number": given.pop(keyword)}, **given)

    return call
