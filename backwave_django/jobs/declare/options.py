"""The options of job types. Each has its type in ``JobOptions``, and its check in ``OPTIONS``."""

from __future__ import annotations

import difflib
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, TypeAlias, TypedDict

from backwave_django.core.durations import Duration
from backwave_django.core.errors import InvalidOption, InvalidOptionType
from backwave_django.core.lifecycle.job import IfDuplicate
from backwave_django.core.lifecycle.retries import Retry
from backwave_django.jobs.declare.job_type import Declaration, RetryDelay, TimeoutMode
from backwave_django.jobs.enqueue.about import AboutFunction
from backwave_django.jobs.enqueue.limits import Limit
from backwave_django.jobs.enqueue.options import check_priority, check_timeout, unique_rule
from backwave_django.jobs.enqueue.shares import Share
from backwave_django.jobs.tags import TagValue, validate_tags
from backwave_django.jobs.validators import (
    check_exceptions,
    check_queue,
    check_retry,
    check_wire_name,
)

Exceptions: TypeAlias = type[BaseException] | Sequence[type[BaseException]]
#: Returns the value of an option as a declaration keeps it. Its second argument is the name.
Check: TypeAlias = Callable[[Any, str], object]


class TaskOptions(TypedDict, total=False):
    """The options of ``job_options``: those of ``@backwave.job`` that ``@task`` does not have."""

    retry: Retry | None
    retry_on: Exceptions | None
    give_up_on: Exceptions
    retry_delay: RetryDelay | None
    timeout: Duration | None
    timeout_mode: TimeoutMode | str
    limit: Limit | None
    share: Share | None
    aliases: Sequence[str]
    tags: Mapping[str, TagValue] | None
    version: int | None
    schedulable: bool
    atomic: bool
    at_most_once: bool
    own_process: bool
    memory_limit: int | None
    about: AboutFunction | None
    secret: str | Sequence[str]
    unique: str | Callable[..., str | None] | None
    if_duplicate: IfDuplicate | str | None
    debounce: Duration | None
    max_wait: Duration | None


class JobOptions(TaskOptions, total=False):
    """The options of ``@backwave.job``."""

    queue: str
    priority: int


def _optional(check: Callable[[Any], object]) -> Check:
    return lambda value, _name: None if value is None else check(value)


def _accepting(is_valid: Callable[[Any], bool], hint: str, *, or_none: bool = True) -> Check:
    def check(value: object, name: str) -> object:
        if is_valid(value) or (or_none and value is None):
            return value
        raise InvalidOption(name, value, f"must be {hint}")

    return check


def _checked_later(value: object, _name: str) -> object:
    """Return a value whose check needs other options, or the job function."""
    return value


def _aliases(aliases: object, _name: str) -> tuple[str, ...]:
    if isinstance(aliases, list | tuple):
        return tuple(check_wire_name(alias) for alias in aliases)
    raise InvalidOption(
        "aliases", aliases, 'must be a tuple of wire names, such as ("orders.charge_card",)'
    )


def _timeout_mode(mode: object, _name: str) -> TimeoutMode:
    if not isinstance(mode, str) or mode not in {each.value for each in TimeoutMode}:
        raise InvalidOption("timeout_mode", mode, "must be 'signal' or 'raise'")
    return TimeoutMode(mode)


def _secret(names: object, _name: str) -> tuple[str, ...]:
    listed = (names,) if isinstance(names, str) else names
    if isinstance(listed, list | tuple | set) and all(isinstance(name, str) for name in listed):
        return tuple(listed)
    raise InvalidOption("secret", names, 'must be names of parameters, such as ["token"]')


_FLAG: Final = _accepting(lambda value: isinstance(value, bool), "True or False", or_none=False)

OPTIONS: Final[Mapping[str, Check]] = {
    "queue": lambda value, _name: check_queue(value),
    "priority": lambda value, _name: check_priority(value),
    "retry": _optional(check_retry),
    "retry_on": _optional(lambda value: check_exceptions("retry_on", value)),
    "give_up_on": lambda value, name: check_exceptions(name, value),
    "retry_delay": _accepting(callable, "a function(attempt, error)"),
    "timeout": _optional(check_timeout),
    "timeout_mode": _timeout_mode,
    "limit": _accepting(lambda value: isinstance(value, Limit), "a backwave.Limit(key, number)"),
    "share": _checked_later,
    "aliases": _aliases,
    "tags": lambda value, _name: validate_tags(value or {}),
    "version": _accepting(
        lambda value: type(value) is int and 1 <= value < 2**31, "a whole number, 1 or more"
    ),
    "schedulable": _FLAG,
    "atomic": _FLAG,
    "at_most_once": _FLAG,
    "own_process": _FLAG,
    "memory_limit": _accepting(
        lambda value: type(value) is int and 1 <= value < 2**63,
        "a number of bytes, such as 512 * 2**20",
    ),
    "about": _accepting(
        callable, "a function of the arguments: lambda order_id: Order(pk=order_id)"
    ),
    "unique": _checked_later,
    "if_duplicate": _checked_later,
    "debounce": _checked_later,
    "max_wait": _checked_later,
    "secret": _secret,
}


def build_declaration(wire_name: str | None, /, **options: object) -> Declaration:
    """Validate the options of ``job`` and return a declaration. Raises ``InvalidOption``."""
    for name in sorted(options.keys() - OPTIONS.keys()):
        near = difflib.get_close_matches(name, OPTIONS, n=1)
        hint = f"did you mean {near[0]}?" if near else f"valid options: {', '.join(OPTIONS)}"
        raise InvalidOptionType(name, options[name], f"is not an option; {hint}")
    values = {name: OPTIONS[name](value, name) for name, value in options.items()}
    named = None if wire_name is None else check_wire_name(wire_name)
    return Declaration(wire_name=named, **_combine(values))


def _combine(values: dict[str, Any]) -> dict[str, Any]:
    """Apply the rules between options, and return the fields of their declaration."""
    if values.get("at_most_once") and values.get("retry_on") is None:
        if values.get("retry") is not None:
            hint = "has no effect with at_most_once: pass retry_on, or remove it"
            raise InvalidOption("retry", values["retry"], hint)
        values["retry_on"] = ()
    if values.get("memory_limit") is not None and not values.get("own_process"):
        hint = "needs own_process=True: pass both"
        raise InvalidOption("memory_limit", values["memory_limit"], hint)
    of_key = {name: values.pop(name, None) for name in ("if_duplicate", "debounce", "max_wait")}
    return values | {"unique": unique_rule(values.get("unique"), **of_key)}
