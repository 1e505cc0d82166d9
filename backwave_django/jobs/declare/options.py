"""The options of job types. Each has its type in ``JobOptions``, and its check in ``OPTIONS``."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pkgutil import resolve_name
from typing import Any, Final, NamedTuple, TypeAlias, TypedDict

from backwave_django.core import habits
from backwave_django.core.durations import Duration
from backwave_django.core.errors import InvalidOption, InvalidOptionType
from backwave_django.core.lifecycle.job import IfDuplicate, IfDuplicateName
from backwave_django.core.lifecycle.retries import Retry
from backwave_django.core.settings.fields import settings_of
from backwave_django.core.settings.validators import flag, optional, whole
from backwave_django.core.texts import trim
from backwave_django.jobs.declare.job_type import Declaration, JobType, RetryDelay, TimeoutMode
from backwave_django.jobs.enqueue.about import AboutFunction
from backwave_django.jobs.enqueue.limits import Limit, check_limits
from backwave_django.jobs.enqueue.options import check_priority, check_timeout, unique_rule
from backwave_django.jobs.enqueue.shares import Share
from backwave_django.jobs.tags import TagValue, validate_tags
from backwave_django.jobs.validators import (
    check_exceptions,
    check_member,
    check_queue,
    check_retry,
    check_wire_name,
)

Exceptions: TypeAlias = type[BaseException] | Sequence[type[BaseException]]
#: Takes an option's value and name, and returns the validated value for the ``Declaration``.
Check: TypeAlias = Callable[[Any, str], object]


class TaskOptions(TypedDict, total=False):
    """The options of ``@job_options``: all of ``@backwave.job`` except queue and priority."""

    retry: Retry | None
    retry_on: Exceptions | None
    give_up_on: Exceptions
    retry_delay: RetryDelay | None
    timeout: Duration | None
    timeout_mode: TimeoutMode | str
    limit: Limit | Sequence[Limit] | None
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
    if_duplicate: IfDuplicate | IfDuplicateName | None
    debounce: Duration | None
    max_wait: Duration | None


class JobOptions(TaskOptions, total=False):
    """The options of ``@backwave.job``."""

    queue: str
    priority: int


class Option(NamedTuple):
    """How to validate one option of ``@job``.

    ``check`` validates a value in code. ``in_settings`` reads a value of ``JOB_OPTIONS``, and is
    ``None`` if the option is not allowed there. With ``in_claim``, a pump must know the option when
    it claims a job.
    """

    check: Check
    in_settings: Check | None = None
    in_claim: bool = False


def _optional(check: Callable[[Any], object]) -> Check:
    return lambda value, _name: None if value is None else check(value)


def _accepting(is_valid: Callable[[Any], bool], hint: str, *, or_none: bool = True) -> Check:
    def check(value: object, name: str) -> object:
        if is_valid(value) or (or_none and value is None):
            return value
        raise InvalidOption(name, value, f"must be {hint}")

    return check


def _as_given(value: object, _name: str) -> object:
    """Return ``value`` unchecked, because its check needs other options or the job function."""
    return value


def _aliases(aliases: object, _name: str) -> tuple[str, ...]:
    if isinstance(aliases, list | tuple):
        return tuple(check_wire_name(alias) for alias in aliases)
    raise InvalidOption(
        "aliases", aliases, 'must be a tuple of wire names, such as ("orders.charge_card",)'
    )


def _secret(names: object, _name: str) -> tuple[str, ...]:
    listed = (names,) if isinstance(names, str) else names
    if isinstance(listed, list | tuple | set) and all(isinstance(name, str) for name in listed):
        return tuple(listed)
    raise InvalidOption("secret", names, 'must be names of parameters, such as ["token"]')


def _imported(value: object, name: str) -> object:
    """Import a dotted path or a list of paths, as settings cannot import from apps themselves."""
    if isinstance(value, list | tuple):
        return [_imported(each, name) for each in value]
    try:
        return resolve_name(trim(value)) if isinstance(value, str) else value
    except (ImportError, AttributeError, ValueError) as error:
        hint = f'must be a dotted path such as "builtins.OSError" ({error})'
        raise InvalidOption(name, value, hint) from None


def _retry_of_dict(value: object, name: str) -> object:
    if not isinstance(value, dict):
        return value
    given = {str(key).lower(): each for key, each in value.items()}
    valid = [each.attribute for each in settings_of(Retry)]
    if not given.keys() <= set(valid):
        raise InvalidOption(name, value, f"must be a dict of {', '.join(valid)}")
    return Retry(**given)


_FLAG: Final = _accepting(lambda value: isinstance(value, bool), "True or False", or_none=False)

_A_DELAY: Final = "a function(attempt, error); for a number, pass retry=backwave.Retry(initial=...)"
OPTIONS: Final[Mapping[str, Option]] = {
    "queue": Option(lambda value, _name: check_queue(value), _as_given),
    "priority": Option(
        lambda value, _name: check_priority(value), whole(minimum=-100, maximum=100)
    ),
    "retry": Option(_optional(check_retry), _retry_of_dict, in_claim=True),
    "retry_on": Option(_optional(lambda value: check_exceptions("retry_on", value)), _imported),
    "give_up_on": Option(lambda value, name: check_exceptions(name, value), _imported),
    "retry_delay": Option(_accepting(callable, _A_DELAY)),
    "timeout": Option(_optional(check_timeout), _as_given, in_claim=True),
    "timeout_mode": Option(partial(check_member, TimeoutMode), _as_given),
    "limit": Option(check_limits, _as_given, in_claim=True),
    "share": Option(_as_given),
    "aliases": Option(_aliases),
    "tags": Option(lambda value, _name: validate_tags(value or {})),
    "version": Option(
        _accepting(
            lambda value: type(value) is int and 1 <= value < 2**31, "a whole number, 1 or more"
        )
    ),
    "schedulable": Option(_FLAG),
    "atomic": Option(_FLAG),
    "at_most_once": Option(_FLAG, flag, in_claim=True),
    "own_process": Option(_FLAG, flag, in_claim=True),
    "memory_limit": Option(
        _accepting(
            lambda value: type(value) is int and 1 <= value < 2**63,
            "a number of bytes, such as 512 * 2**20",
        ),
        optional(whole()),
    ),
    "about": Option(
        _accepting(callable, "a function of the arguments: lambda order_id: Order(pk=order_id)")
    ),
    "unique": Option(_as_given),
    "if_duplicate": Option(_as_given),
    "debounce": Option(_as_given),
    "max_wait": Option(_as_given),
    "secret": Option(_secret),
}
IN_SETTINGS: Final = {name: each.in_settings for name, each in OPTIONS.items() if each.in_settings}


def has_claim_option(job_type: JobType[Any, Any]) -> bool:
    """Return whether ``job_type`` sets an option that a pump must know when it claims a job."""
    defaults = Declaration()
    names = (name for name, option in OPTIONS.items() if option.in_claim)
    return any(job_type.option(name) != getattr(defaults, name) for name in names)


def build_declaration(wire_name: str | None, /, **options: object) -> Declaration:
    """Validate the options of ``job`` and return a declaration. Raises ``InvalidOption``."""
    for name in sorted(options.keys() - OPTIONS.keys()):
        hint = habits.not_an_option(name, OPTIONS, habits.JOB_OPTIONS)
        raise InvalidOptionType(name, options[name], hint)
    values = {name: OPTIONS[name].check(value, name) for name, value in options.items()}
    named = None if wire_name is None else check_wire_name(wire_name)
    return Declaration(wire_name=named, **_combine(values))


def _combine(values: dict[str, Any]) -> dict[str, Any]:
    """Check that the options fit together, and return them as the fields of a ``Declaration``."""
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
