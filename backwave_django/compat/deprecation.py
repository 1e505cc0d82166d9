"""Deprecation warnings, and deprecated aliases for attributes and keyword arguments."""

from __future__ import annotations

import sys
import warnings
from collections.abc import Callable
from functools import wraps
from typing import Any, ParamSpec, TypeVar

P = ParamSpec("P")
R = TypeVar("R")


def deprecation_message(old: str, advice: str) -> str:
    """Return the deprecation message for ``old``.

    ``advice`` says what to do instead, and begins with a verb.
    """
    return f"{old} is deprecated: {advice}."


def warn(old: str, advice: str) -> None:
    """Issue a ``DeprecationWarning`` that points to the first caller outside this package."""
    frame = sys._getframe()  # noqa: SLF001 - documented
    level = 1
    while frame.f_back and frame.f_globals.get("__name__", "").startswith("backwave_django."):
        frame = frame.f_back
        level = level + 1
    warnings.warn(deprecation_message(old, advice), DeprecationWarning, stacklevel=level)


def deprecated_property(old: str, advice: str, getter: Callable[[Any], object]) -> Any:
    """Return a property for a deprecated attribute.

    The property issues a warning, and then returns the result of ``getter``.
    """

    def get(instance: object) -> object:
        warn(old, advice)
        return getter(instance)

    return property(get, doc=deprecation_message(old, advice))


def accept_deprecated_keyword(old: str, *, new: str) -> Callable[[Callable[P, R]], Callable[P, R]]:
    """Let a function accept the keyword ``old`` for its parameter ``new``."""

    def decorate(function: Callable[P, R]) -> Callable[P, R]:
        @wraps(function)
        def wrapper(*args: P.args, **kwargs: P.kwargs) -> R:
            if old in kwargs and new not in kwargs:
                warn(f"{function.__qualname__}({old}=...)", f"pass {new}=")
                kwargs[new] = kwargs.pop(old)
            return function(*args, **kwargs)

        # The tests that list the public API read this attribute.
        vars(wrapper)["old_keyword"] = old
        return wrapper

    return decorate
