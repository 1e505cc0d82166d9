"""Deprecated forms of ``Limit``, and deprecated functions that set limits."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from backwave_django.compat.deprecation import warn
from backwave_django.core.limits.keys import is_pattern, parse_queue_key, queue_key


@dataclass(frozen=True)
class ConstantKeyFunction:
    """A ``by`` function that always returns the same key.

    It supports the deprecated form ``Limit("x:*")``, which has a pattern but no ``by`` function.
    """

    key: str

    def __call__(self, *_args: object, **_kwargs: object) -> str:
        """Return the pattern itself, whatever the job's arguments are."""
        return self.key


def translate_deprecated_limit(key: Any, by: object) -> dict[str, object]:
    """Convert a deprecated form of ``Limit`` to the current field values.

    Returns ``{}`` if the arguments are already in the current form.
    """
    if by is not None:
        return {}
    if callable(key):
        warn("A function as the key of a Limit", 'use Limit("tenant:*", 2, by=function)')
        return _limit_fields_for_key_function(key)
    if isinstance(key, str) and is_pattern(key):
        warn(f"Limit({key!r}) without by=", "pass by=, or remove the *")
        return _limit_fields_for_key_function(ConstantKeyFunction(key))
    if isinstance(key, str) and parse_queue_key(key) is not None:
        warn(f"Limit({key!r})", 'use another key, or set BACKWAVE["LIMITS"] to limit the queue')
        return {"key": escape_queue_like_key(key)}
    return {}


def _limit_fields_for_key_function(function: Callable[..., object]) -> dict[str, object]:
    # The function returns the whole key, so only the job type shows which limit applies.
    return {"key": "*", "by": function, "is_by_job_type": True}


def escape_queue_like_key(key: str) -> str:
    """Return a limit key, with a prefix if it would otherwise look like a queue's key."""
    return key if parse_queue_key(key) is None else f"key:{key}"


def build_deprecated_limit_setter(set_limit: Callable[..., None], name: str) -> Callable[..., None]:
    """Build a deprecated function that sets a limit by calling ``set_limit``.

    ``name`` is the name of the function, such as ``rate_queue``.
    """
    # ``rate_queue`` takes the arguments ``queue`` and ``rate``, by position or by name.
    keyword, _, subject = name.partition("_")

    def deprecated_setter(*args: Any, **kwargs: Any) -> None:
        warn(f"operations.{name}()", "call operations.set_limit()")
        arguments = dict(zip((subject, keyword), args, strict=False)) | kwargs
        key = (queue_key if subject == "queue" else escape_queue_like_key)(arguments.pop(subject))
        set_limit(
            key, **{"rate" if keyword == "rate" else "number": arguments.pop(keyword)}, **arguments
        )

    return deprecated_setter
