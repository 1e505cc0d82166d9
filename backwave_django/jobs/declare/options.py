"""The options of job types.

Each option has its type in ``JobOptions``, and its validators in ``OPTIONS``: one for the value in
a decorator, and one for the value in the ``JOB_OPTIONS`` setting. ``build_declaration`` validates
the keywords of a decorator, and returns them as a ``Declaration``.
"""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pkgutil import resolve_name
from typing import Any, Final, NamedTuple, TypedDict

from backwave_django import api_suggestions
from backwave_django.core.durations import Duration
from backwave_django.core.errors import InvalidOption, InvalidOptionType
from backwave_django.core.lifecycle.job import IfDuplicate, IfDuplicateName
from backwave_django.core.lifecycle.retries import Retry
from backwave_django.core.settings.fields import get_declared_settings
from backwave_django.core.settings.validators import allow_none, integer_validator, validate_bool
from backwave_django.core.strings import strip_invisible
from backwave_django.jobs.declare.job_type import Declaration, JobType, RetryDelay, TimeoutMode
from backwave_django.jobs.enqueue.about import AboutFunction
from backwave_django.jobs.enqueue.batches import Batch
from backwave_django.jobs.enqueue.limits import Limit, check_limits
from backwave_django.jobs.enqueue.options import build_unique_rule, check_priority, check_timeout
from backwave_django.jobs.enqueue.owners import NOBODY, Nobody, OwnerFunction
from backwave_django.jobs.enqueue.shares import Share
from backwave_django.jobs.tags import TagsFunction, TagValue, validate_tags
from backwave_django.jobs.validators import (
    check_enum_member,
    check_exceptions,
    check_queue,
    check_retry,
    check_wire_name,
)
lazy from backwave_django.jobs.declare.retention import check_retention

type ExceptionClasses = type[BaseException] | Sequence[type[BaseException]]
#: Takes an option's value and name, and returns the validated value for the ``Declaration``.
type OptionValidator = Callable[[Any, str], object]


class TaskOptions(TypedDict, total=False):
    """The options of ``@job_options``.

    These are all options of ``@backwave.job`` except ``queue``, ``priority`` and ``batch``.
    """

    retry: Retry | None
    retry_on: ExceptionClasses | None
    give_up_on: ExceptionClasses
    retry_delay: RetryDelay | None
    timeout: Duration | None
    timeout_mode: TimeoutMode | str
    limit: Limit | Sequence[Limit] | None
    share: Share | None
    aliases: Sequence[str]
    tags: Mapping[str, TagValue] | TagsFunction | None
    version: int | None
    schedulable: bool
    atomic: bool
    at_most_once: bool
    own_process: bool
    memory_limit: int | None
    about: str | AboutFunction | None
    owner: OwnerFunction | Nobody | None
    even_if_closed: bool
    secret: str | Sequence[str]
    unique: str | Callable[..., str | None] | None
    if_duplicate: IfDuplicate | IfDuplicateName | None
    debounce: Duration | None
    max_wait: Duration | None
    retention: Mapping[str, Duration | None] | None


class JobOptions(TaskOptions, total=False):
    """The options of ``@backwave.job``."""

    queue: str
    priority: int
    batch: Batch | None


class OptionSpec(NamedTuple):
    """How to validate one option of ``@job``.

    ``check`` validates a value in code. ``settings_parser`` reads a value of ``JOB_OPTIONS``, and
    is ``None`` if the option is not allowed there. With ``is_needed_for_claim``, a pump must know
    the option when it claims a job.
    """

    check: OptionValidator
    settings_parser: OptionValidator | None = None
    is_needed_for_claim: bool = False


def _make_optional_validator(check: Callable[[Any], object]) -> OptionValidator:
    return lambda value, _name: None if value is None else check(value)


def _make_predicate_validator(
    is_valid: Callable[[Any], bool], hint: str, *, or_none: bool = True
) -> OptionValidator:
    def check(value: object, name: str) -> object:
        if is_valid(value) or (or_none and value is None):
            return value
        raise InvalidOption(name, value, f"must be {hint}")

    return check


def _accept_unchecked(value: object, _name: str) -> object:
    """Return ``value`` without validating it.

    It is validated later, because that needs other options or the job function.
    """
    return value


def _check_aliases(aliases: object, _name: str) -> tuple[str, ...]:
    if isinstance(aliases, list | tuple):
        return tuple(check_wire_name(alias) for alias in aliases)
    raise InvalidOption(
        "aliases", aliases, 'must be a tuple of job names, such as ("orders.charge_card",)'
    )


def _check_secret_names(names: object, _name: str) -> tuple[str, ...]:
    name_list = (names,) if isinstance(names, str) else names
    if isinstance(name_list, list | tuple | set) and all(
        isinstance(name, str) for name in name_list
    ):
        return tuple(name_list)
    raise InvalidOption("secret", names, 'must be names of parameters, such as ["token"]')


def _check_retention(value: object, name: str) -> object:
    # Naming ``check_retention`` in ``OPTIONS`` would load its module at startup.
    return check_retention(value, name)


def _import_dotted_paths(value: object, name: str) -> object:
    """Import a dotted path, or a list of them.

    Settings use dotted paths because they cannot import from apps themselves.
    """
    if isinstance(value, list | tuple):
        return [_import_dotted_paths(path, name) for path in value]
    try:
        return resolve_name(strip_invisible(value)) if isinstance(value, str) else value
    except (ImportError, AttributeError, ValueError) as error:
        hint = f'must be a dotted path such as "builtins.OSError" ({error})'
        raise InvalidOption(name, value, hint) from None


def _parse_retry_setting(value: object, name: str) -> object:
    if not isinstance(value, Mapping):
        return value
    retry_options = {str(key).lower(): item for key, item in value.items()}
    valid_keys = [item.attribute for item in get_declared_settings(Retry)]
    if not retry_options.keys() <= set(valid_keys):
        raise InvalidOption(name, value, f"must be a dict of {', '.join(valid_keys)}")
    return Retry(**retry_options)


_CHECK_BOOLEAN: Final = _make_predicate_validator(
    lambda value: isinstance(value, bool), "True or False", or_none=False
)

_RETRY_DELAY_HINT: Final = (
    "a function(attempt, error); for a number, pass retry=backwave.Retry(initial=...)"
)
OPTIONS: Final[Mapping[str, OptionSpec]] = {
    "queue": OptionSpec(lambda value, _name: check_queue(value), _accept_unchecked),
    "priority": OptionSpec(
        lambda value, _name: check_priority(value), integer_validator(minimum=-100, maximum=100)
    ),
    "retry": OptionSpec(
        _make_optional_validator(check_retry), _parse_retry_setting, is_needed_for_claim=True
    ),
    "retry_on": OptionSpec(
        _make_optional_validator(lambda value: check_exceptions("retry_on", value)),
        _import_dotted_paths,
    ),
    "give_up_on": OptionSpec(
        lambda value, name: check_exceptions(name, value), _import_dotted_paths
    ),
    "retry_delay": OptionSpec(_make_predicate_validator(callable, _RETRY_DELAY_HINT)),
    "timeout": OptionSpec(
        _make_optional_validator(check_timeout), _accept_unchecked, is_needed_for_claim=True
    ),
    "timeout_mode": OptionSpec(partial(check_enum_member, TimeoutMode), _accept_unchecked),
    "limit": OptionSpec(check_limits, _accept_unchecked, is_needed_for_claim=True),
    "share": OptionSpec(_accept_unchecked),
    "aliases": OptionSpec(_check_aliases),
    "tags": OptionSpec(
        lambda value, _name: value if callable(value) else validate_tags(value or {})
    ),
    "version": OptionSpec(
        _make_predicate_validator(
            lambda value: type(value) is int and 1 <= value < 2**31, "an integer, 1 or more"
        )
    ),
    "schedulable": OptionSpec(_CHECK_BOOLEAN),
    "atomic": OptionSpec(_CHECK_BOOLEAN),
    "at_most_once": OptionSpec(_CHECK_BOOLEAN, validate_bool, is_needed_for_claim=True),
    "own_process": OptionSpec(_CHECK_BOOLEAN, validate_bool, is_needed_for_claim=True),
    "memory_limit": OptionSpec(
        _make_predicate_validator(
            lambda value: type(value) is int and 1 <= value < 2**63,
            "a number of bytes, such as 512 * 2**20",
        ),
        allow_none(integer_validator()),
    ),
    "about": OptionSpec(
        _make_predicate_validator(
            lambda value: callable(value) or (isinstance(value, str) and value.isidentifier()),
            'the name of a parameter, as in about="reference", or a function of the arguments: '
            "lambda order_id: Order(pk=order_id)",
        )
    ),
    "owner": OptionSpec(
        _make_predicate_validator(
            lambda value: value is NOBODY or (callable(value) and not isinstance(value, type)),
            "backwave.NOBODY, or a function of the arguments: lambda customer_id: "
            "Customer(pk=customer_id). A parameter's value would not tell customer 42 from user 42",
        ),
        _make_predicate_validator(lambda value: value is NOBODY, "backwave.NOBODY", or_none=False),
    ),
    "even_if_closed": OptionSpec(_CHECK_BOOLEAN, validate_bool),
    "unique": OptionSpec(_accept_unchecked),
    "if_duplicate": OptionSpec(_accept_unchecked),
    "debounce": OptionSpec(_accept_unchecked),
    "max_wait": OptionSpec(_accept_unchecked),
    "secret": OptionSpec(_check_secret_names),
    "retention": OptionSpec(_check_retention, _accept_unchecked),
    "batch": OptionSpec(
        _make_predicate_validator(
            lambda value: isinstance(value, Batch), "a Batch, such as backwave.Batch(200, wait=1)"
        ),
        _accept_unchecked,
        is_needed_for_claim=True,
    ),
}
SETTINGS_PARSERS_BY_OPTION: Final = {
    name: each.settings_parser for name, each in OPTIONS.items() if each.settings_parser
}


def has_option_needed_at_claim(job_type: JobType[Any, Any]) -> bool:
    """Return whether ``job_type`` sets an option that a pump needs at claim time."""
    defaults = Declaration()
    names = (name for name, option in OPTIONS.items() if option.is_needed_for_claim)
    has_option = any(job_type.option(name) != getattr(defaults, name) for name in names)
    return has_option or job_type.own_process  # The timeout mode can ask for a process too.


def build_declaration(wire_name: str | None, /, **options: object) -> Declaration:
    """Validate the options of ``job`` and return them as a ``Declaration``.

    Raises ``InvalidOption``.
    """
    if unknown := options.keys() - OPTIONS.keys():
        name = min(unknown)
        hint = api_suggestions.unknown_option_hint(
            name, OPTIONS, api_suggestions.JOB_OPTION_SUGGESTIONS
        )
        raise InvalidOptionType(name, options[name], hint)
    values = {name: OPTIONS[name].check(value, name) for name, value in options.items()}
    checked_name = None if wire_name is None else check_wire_name(wire_name)
    return Declaration(wire_name=checked_name, **_combine_dependent_options(values))


def _combine_dependent_options(values: dict[str, Any]) -> dict[str, Any]:
    """Return the options as the fields of a ``Declaration``.

    This also validates the options that depend on each other.
    """
    if values.get("at_most_once") and values.get("retry_on") is None:
        if values.get("retry") is not None:
            hint = "has no effect with at_most_once: pass retry_on, or remove it"
            raise InvalidOption("retry", values["retry"], hint)
        # An at-most-once job retries only the exceptions that it lists.
        values["retry_on"] = ()
    kills = values.get("timeout_mode") is TimeoutMode.KILL
    if kills and values.get("own_process") is False:
        hint = 'contradicts timeout_mode="kill", which needs a process to kill: remove one of them'
        raise InvalidOption("own_process", values["own_process"], hint)
    if values.get("memory_limit") is not None and not (kills or values.get("own_process")):
        hint = "needs own_process=True: pass both"
        raise InvalidOption("memory_limit", values["memory_limit"], hint)
    unique_options = {
        name: values.pop(name, None) for name in ("if_duplicate", "debounce", "max_wait")
    }
    return values | {"unique": build_unique_rule(values.get("unique"), **unique_options)}
