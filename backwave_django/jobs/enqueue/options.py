"""The options of one enqueue, as in ``job.options(delay=60)``, validated when they are passed.

``OptionValues`` has the keywords that callers pass, and ``Options`` their validated form. A *rule*
is the job type's own ``unique``, ``if_duplicate`` and ``debounce``, as a ``UniquenessOptions``.
"""

from collections.abc import Callable, Mapping, Sequence
from datetime import datetime, timedelta
from enum import Enum, IntEnum
from functools import partial
from typing import Any, Final, TypedDict
from uuid import UUID

from msgspec import Struct, field
from msgspec.structs import replace

from backwave_django import api_suggestions
from backwave_django.core.bounds import MAX_PRIORITY, MAX_UNIQUE_KEY_CHARS, MIN_PRIORITY
from backwave_django.core.durations import MIN_POSITIVE_DURATION, Duration, as_delay, as_duration
from backwave_django.core.errors import InvalidOption
from backwave_django.core.lifecycle.job import (
    LINE_POLICIES,
    Debounce,
    EdgeMode,
    IfDuplicate,
    IfDuplicateName,
)
from backwave_django.core.lifecycle.retries import Retry
from backwave_django.core.settings.validators import integer_validator
from backwave_django.jobs.enqueue.about import AboutSubject, format_about_subject
from backwave_django.jobs.enqueue.owners import Nobody, Owner, check_mark, check_owner_option
from backwave_django.jobs.handles import JobHandle
from backwave_django.jobs.ids import parse_id_or_none
from backwave_django.jobs.tags import TagValue, validate_tags
from backwave_django.jobs.validators import (
    check_attempts,
    check_enum_member,
    check_key,
    check_queue,
    check_retry,
    validate_instant,
)
from backwave_django.logs import warn_once


class OptionValues(TypedDict, total=False):
    """The options of one enqueue.

    ``JobType.options`` explains them. ``None`` means that an option is not set.
    """

    delay: Duration | None
    due_at: datetime | None
    queue: str | None
    priority: int | None
    tags: Mapping[str, TagValue] | None
    deadline: Duration | datetime | None
    retry: Retry | None
    max_attempts: int | None
    timeout: Duration | None
    unique: str | None
    if_duplicate: IfDuplicate | IfDuplicateName | None
    after: JobHandle | UUID | Sequence[JobHandle | UUID] | None
    after_mode: EdgeMode | str | None
    about: AboutSubject | None
    owner: Owner | Nobody | Callable[[], str | None] | None
    even_if_closed: bool | None


class UniquenessOptions(Struct, frozen=True):
    """A job type's validated ``unique``, ``if_duplicate`` and ``debounce`` options."""

    key: str | Callable[..., str | None]
    if_duplicate: IfDuplicate
    debounce: Debounce | None = None


class Options(Struct, frozen=True, kw_only=True):
    """The validated options of one enqueue. ``due`` is a delay, or a time in UTC."""

    due: timedelta | datetime | None = None
    queue: str | None = None
    priority: int | None = None
    tags: Mapping[str, TagValue] = field(default_factory=dict)
    deadline: timedelta | datetime | None = None
    retry: Retry | None = None
    max_attempts: int | None = None
    timeout: timedelta | None = None
    unique: str | None = None
    if_duplicate: IfDuplicate | None = None
    after: tuple[UUID, ...] = ()
    #: The handles that ``after`` was given as, by the ID that each had then.
    handles: Mapping[UUID, JobHandle] = {}
    after_mode: EdgeMode = EdgeMode.ON_SUCCESS
    about: str | None = None
    owner: str | Nobody | Callable[[], str | None] | None = None
    even_if_closed: bool | None = None

    def merged_with(self, options: OptionValues, rule: UniquenessOptions | None = None) -> Options:
        """Return a copy with ``options`` added or replaced. Raises ``InvalidOption``.

        ``rule`` holds the job type's options for unique keys.
        """
        values = {name: value for name, value in options.items() if value is not None}
        if unknown := values.keys() - _FIELD_AND_CHECK_BY_OPTION.keys():
            name = min(unknown)
            hint = api_suggestions.unknown_option_hint(
                name, _FIELD_AND_CHECK_BY_OPTION, api_suggestions.ENQUEUE_OPTION_SUGGESTIONS
            )
            raise InvalidOption(name, values[name], hint)
        if "delay" in values and "due_at" in values:
            hint = "cannot be combined with delay: pass one of them"
            raise InvalidOption("due_at", values["due_at"], hint)
        changes = {}
        for name, value in values.items():
            attribute, check = _FIELD_AND_CHECK_BY_OPTION[name]
            changes[attribute] = check(value)
        if "unique" in options and "unique" not in values and self.unique is None and rule is None:
            # The caller passed ``unique=None``, so this job has no key, and needs no policy.
            values.pop("if_duplicate", None)
            changes.pop("if_duplicate", None)
        if "after" in values:
            parents = _as_list(values["after"])
            changes["handles"] = {
                candidate.id: candidate for candidate in parents if isinstance(candidate, JobHandle)
            }
        merged = replace(self, **changes)
        if "tags" in changes:
            merged = replace(merged, tags={**self.tags, **merged.tags})
        _check_combination(merged, values, rule)
        if merged.after and (policy := merged.resolve_if_duplicate(rule)) in LINE_POLICIES:
            hint = (
                f"cannot be combined with debounce or if_duplicate='{policy}': "
                "enqueue from that job"
            )
            raise InvalidOption("after", [str(parent) for parent in merged.after], hint)
        return merged

    def resolve_if_duplicate(self, rule: UniquenessOptions | None) -> IfDuplicate:
        """Return the ``if_duplicate`` policy that applies.

        A policy in these options overrides the job type's. A job without a key ignores its policy.
        """
        default = IfDuplicate.ALLOW_AFTER_FAILURE if rule is None else rule.if_duplicate
        return self.if_duplicate or default

    def parents(self) -> tuple[tuple[UUID, EdgeMode], ...]:
        """Return the ID of each parent with ``after_mode``, which says whether it must succeed.

        The IDs are read at the time of this call. The ID of a handle from ``on_commit`` changes if
        its job turns out to be a duplicate.
        """
        ids = (
            self.handles[parent_id].id if parent_id in self.handles else parent_id
            for parent_id in self.after
        )
        return tuple((parent, self.after_mode) for parent in dict.fromkeys(ids))

    def one_off_option(self) -> str | None:
        """Return the name of a given option that schedules do not support, or ``None``."""
        due_option = "due_at" if isinstance(self.due, datetime) else "delay"
        unschedulable_options = {
            due_option: self.due,
            "deadline": self.deadline,
            "retry": self.retry,
            "max_attempts": self.max_attempts,
            "timeout": self.timeout,
            "unique": self.unique,
            "after": self.after,
        }
        return next((name for name, value in unschedulable_options.items() if value), None)

    def due_at(self, now: Callable[[], datetime]) -> datetime | None:
        """Return when the job becomes due, or ``None`` for immediately."""
        if isinstance(self.due, timedelta):
            return _add_duration("delay", now(), self.due) if self.due else None
        return self.due

    def deadline_at(self, due_at: datetime | None, now: Callable[[], datetime]) -> datetime | None:
        """Return the latest time at which the job may start.

        Raises ``InvalidOption`` unless that is after ``due_at``.
        """
        deadline = self.deadline
        if isinstance(deadline, timedelta):
            return _add_duration("deadline", due_at or now(), deadline)
        if deadline is not None and due_at is not None and deadline <= due_at:
            raise InvalidOption(
                "deadline",
                deadline.isoformat(),
                f"must be later than the due time, {due_at.isoformat()}",
            )
        return deadline


NO_OPTIONS: Final = Options()
_ENUM_KEY_WARNING: Final = (
    "the unique key %r is not the value of its enum member, so look for its jobs with "
    "find_jobs(unique_key=%s); pass str() of the member if you want this"
)
# No default would do: a receipt must not be sent again, but an index must be updated again.
_POLICY_REQUIRED_HINT: Final = (
    'is required with unique=, in the same call. Pass "allow_after_failure" for work that should '
    'succeed once, such as a receipt; "allow" for work that may be repeated once it has finished, '
    'such as a reindex; "reject" for work that must not be repeated even after a failure, such as '
    'a payout; or "wait" to run all jobs with the key in order'
)
_DEBOUNCE_CONFLICT_HINT: Final = "cannot be combined with debounce: remove one of them"
_CHECK_PRIORITY_RANGE: Final = integer_validator(minimum=MIN_PRIORITY, maximum=MAX_PRIORITY)


def check_priority(value: object) -> int:
    """Return a valid priority as an ``int``. Raises ``InvalidOption``."""
    # Django's tasks also accept a member of ``IntegerChoices``, and 5.0.
    if isinstance(value, IntEnum) or (isinstance(value, float) and value.is_integer()):
        value = int(value)
    return _CHECK_PRIORITY_RANGE(value, "priority")


def _check_deadline(value: object) -> timedelta | datetime:
    if isinstance(value, datetime):
        return validate_instant("deadline", value)
    return as_delay(value, option="deadline", minimum=MIN_POSITIVE_DURATION)


def check_timeout(value: object) -> timedelta:
    """Return a valid timeout as a ``timedelta``. Raises ``InvalidOption``."""
    return as_duration(value, option="timeout", minimum=MIN_POSITIVE_DURATION)


def _add_duration(option: str, start: datetime, duration: timedelta) -> datetime:
    try:
        return start + duration
    except OverflowError:
        raise InvalidOption(option, duration, "must end before the year 10000") from None


def validate_unique_key(value: object) -> str:
    """Return ``value`` if it is a valid unique key. Raises ``InvalidOption``."""
    key = check_key("unique", value, max_chars=MAX_UNIQUE_KEY_CHARS)
    if isinstance(value, Enum) and key != value.value:
        warn_once(_ENUM_KEY_WARNING, key, key)
    return key


def build_unique_rule(
    unique: object, *, if_duplicate: object, debounce: object, max_wait: object
) -> UniquenessOptions | None:
    """Validate a job type's options for unique keys.

    Returns ``None`` if the job type has no unique key.
    """
    if debounce is None and max_wait is not None:
        raise InvalidOption("max_wait", max_wait, "needs debounce=: pass both")
    if unique is None:
        for name, value in (("debounce", debounce), ("if_duplicate", if_duplicate)):
            if value is not None:
                raise InvalidOption(name, value, "needs unique=: pass both")
        return None
    if not (callable(unique) or isinstance(unique, str)):
        function = api_suggestions.spell_key_function(_as_names(unique) or ["pk"], prefix="name:")
        hint = f"must be a string, or a function of the arguments: {function}"
        raise InvalidOption("unique", unique, hint)
    key = unique if callable(unique) else validate_unique_key(unique)
    if debounce is None:
        return UniquenessOptions(key, _require_policy(if_duplicate))
    if if_duplicate is not None:
        raise InvalidOption("if_duplicate", if_duplicate, _DEBOUNCE_CONFLICT_HINT)
    quiet_period = as_duration(debounce, option="debounce", minimum=MIN_POSITIVE_DURATION)
    max_delay = (
        None if max_wait is None else as_duration(max_wait, option="max_wait", minimum=quiet_period)
    )
    return UniquenessOptions(key, IfDuplicate.WAIT, Debounce(quiet_period, max_delay))


def _require_policy(if_duplicate: object) -> IfDuplicate:
    if if_duplicate is None:
        raise InvalidOption("if_duplicate", None, _POLICY_REQUIRED_HINT)
    return check_enum_member(IfDuplicate, if_duplicate, "if_duplicate")


def _as_names(value: object) -> list[str]:
    return [item for item in _as_list(value) if isinstance(item, str) and item.isidentifier()]


def _as_list(value: object) -> Sequence[object]:
    return value if isinstance(value, Sequence) and not isinstance(value, str) else [value]


def parse_parent_job_ids(value: object) -> tuple[UUID, ...]:
    """Return the ids of the jobs to wait for, each once. Raises ``InvalidOption``."""
    parents = _as_list(value)
    ids = [
        parent.id if isinstance(parent, JobHandle) else parse_id_or_none(parent)
        for parent in parents
    ]
    if None not in ids:
        return tuple(dict.fromkeys(filter(None, ids)))
    raise InvalidOption("after", value, "must be a list of job handles or job IDs (UUID)")


_FIELD_AND_CHECK_BY_OPTION: Final[dict[str, tuple[str, Callable[[Any], Any]]]] = {
    "delay": ("due", partial(as_delay, option="delay")),
    "due_at": ("due", partial(validate_instant, "due_at")),
    "queue": ("queue", check_queue),
    "priority": ("priority", check_priority),
    "tags": ("tags", validate_tags),
    "deadline": ("deadline", _check_deadline),
    "retry": ("retry", check_retry),
    "max_attempts": ("max_attempts", check_attempts),
    "timeout": ("timeout", check_timeout),
    "unique": ("unique", validate_unique_key),
    "if_duplicate": (
        "if_duplicate",
        partial(check_enum_member, IfDuplicate, option="if_duplicate"),
    ),
    "after": ("after", parse_parent_job_ids),
    "after_mode": ("after_mode", partial(check_enum_member, EdgeMode, option="after_mode")),
    "about": ("about", format_about_subject),
    "owner": ("owner", check_owner_option),
    "even_if_closed": ("even_if_closed", check_mark),
}


def _check_combination(
    options: Options, values: Mapping[str, object], rule: UniquenessOptions | None
) -> None:
    is_debounced = rule is not None and rule.debounce is not None
    if is_debounced and (given := values.keys() & {"delay", "due_at", "deadline", "if_duplicate"}):
        name = min(given)
        raise InvalidOption(name, values[name], _DEBOUNCE_CONFLICT_HINT)
    if "if_duplicate" in values and options.unique is None and rule is None:
        raise InvalidOption("if_duplicate", values["if_duplicate"], "needs unique=: pass both")
    if options.unique is not None and rule is None:
        _require_policy(options.if_duplicate)
    if "after_mode" in values and not options.after and "after" not in values:
        raise InvalidOption("after_mode", values["after_mode"], "needs after=: pass both")
