"""Warnings about old forms, and old names for attributes and arguments."""

from __future__ import annotations

import sys
import warnings
from collections.abc import Callable
from functools import wraps
from typing import Any, ParamSpec, TypeVar

P = ParamSpec("P")
R = TypeVar("R")


def describe(old: str, instead: str) -> str:
    """Return the sentence that says that ``old`` is deprecated. ``instead`` begins with a verb."""
    return f"{old} is deprecated: {instead}."


def warn(old: str, instead: str) -> None:
    """Issue a ``DeprecationWarning`` that points to the first caller outside this package."""
    frame, level = sys._getframe(), 1  # noqa: SLF001 - documented
    while frame.f_back and frame.f_globals.get("__name__", "").startswith("backwave_django."):
        frame, level = frame.f_back, level + 1
    warnings.warn(describe(old, instead), DeprecationWarning, stacklevel=level)


def old_attribute(old: str, instead: str, read: Callable[[Any], object]) -> Any:
    """Return a property that warns that an attribute is deprecated, and then calls ``read``."""

    def get(instance: object) -> object:
        warn(old, instead)
        return read(instance)

    return property(get, doc=describe(old, instead))


def old_keyword(old: str, *, new: str) -> Callable[[Callable[P, R]], Callable[P, R]]:
    """Let a function accept the keyword ``old`` for its parameter ``new``."""

    def decorate(function: Callable[P, R]) -> Callable[P, R]:
        @wraps(function)
        def call(*args: P.args, **kwargs: P.kwargs) -> R:
            if old in kwargs and new not in kwargs:
                warn(f"{function.__qualname__}({old}=...)", f"pass {new}=")
                kwargs[new] = kwargs.pop(old)
            return function(*args, **kwargs)

        vars(call)["old_keyword"] = old
        return call

    return decorate
