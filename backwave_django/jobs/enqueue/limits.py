"""Limits in code: how many jobs run at the same time, and how many start in a period.

This module has the public ``Limit``, and computes the limit keys that a new job stores. A key is
*fixed*, like ``"api"``, or a *pattern*, like ``"tenant:*"``, which each job fills in from its
arguments. All keys of a job are joined into one string, because they share one column.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import permutations
from typing import Any, Final, Literal
from uuid import UUID

from msgspec.structs import replace

from backwave_django.core.bounds import (
    MAX_CONCURRENCY_LIMIT,
    MAX_LIMIT_KEY_CHARS,
    MAX_LIMITS_PER_JOB,
)
from backwave_django.core.durations import Duration, as_duration
from backwave_django.core.errors import InvalidOption
from backwave_django.core.limits.kept import add_slot_request
from backwave_django.core.limits.keys import (
    LimitSpec,
    is_pattern,
    job_limit_keys,
    join_keys,
    parse_queue_key,
    parse_slot_key,
)
from backwave_django.core.limits.rates import MAX_MARGIN, STRICT_CHOICE_HINT, Rate, is_strict
from backwave_django.jobs.runtime.parameters import JobParameters
from backwave_django.jobs.validators import check_key, key_value_to_string

#: The default of ``by``, which tells a ``Limit`` without it from one with ``by=None``.
_NOT_GIVEN: Final[Any] = ...


@dataclass(frozen=True, slots=True)
class Limit:
    """A concurrency limit or rate limit for the jobs that share a ``key``, across all pumps.

    ``number`` is how many may run at the same time. ``rate`` is how many may start per period,
    including retries, such as ``"10/second"`` or ``"100/5 minutes"``. Pass a number, a rate or
    both. A rate needs ``strict``. With ``True``, it is never exceeded in any period. With
    ``False``, it holds on average, and allows up to twice as many starts after a quiet period. To
    count tokens or other units against a rate, pass ``False``, and call ``ctx.throttle`` or
    ``ctx.spend``.

    ``margin`` makes each start and each ``ctx.throttle`` count that many seconds longer under a
    strict rate, up to 1. The vendor then sees no more than the rate, as long as each request
    reaches it within the margin.

    A key that ends with ``*`` creates a per-tenant, per-customer or per-host limit:
    ``Limit("tenant:*", 2, by="tenant_id")``. ``by`` is the name of one of the job's parameters, or
    a function of its arguments. Its value, a string, an integer or a UUID, replaces the ``*``. The
    limit does not apply to a job for which the value is ``None``. If a fixed key is also the name
    of a parameter, pass ``by=None`` to confirm that all jobs share it.

    Job types that share a key share its limit, and must declare the same values. An operator's
    limit overrides it. A job type can have a list of up to 8 limits: its jobs start when all of
    them have capacity. Raises ``InvalidOption``.

    By default, a job has its slot only until its function has returned or begun to wait. With
    ``until="finished"``, it keeps the slot from its first start until it has finished, through all
    waits and retries. Such a *kept limit* needs a number and takes no rate, and a job type can have
    only one.

    Jobs in different queues can share a key, and each start also counts against its queue's rate.

    Under a backlog, an average rate spaces its starts evenly. A strict rate reaches about 95% of
    its number, may start all those jobs at once, and holds even through crashes.

    >>> @backwave.job("ping", limit=backwave.Limit("api", rate="2/minute", strict=False))
    ... def ping(): ...
    >>> handles = ping.enqueue_many([()] * 5)
    >>> harness.run_until_idle()
    2
    """

    key: str
    number: int | None = None
    rate: str | None = None
    by: str | Callable[..., str | int | UUID | None] | None = field(
        default=_NOT_GIVEN, kw_only=True
    )
    strict: bool | None = field(default=None, kw_only=True)
    margin: Duration = field(default=0, kw_only=True)
    until: Literal["returned", "finished"] = field(default="returned", kw_only=True)
    # The number and the parsed rate. Other modules call this a ``limit``, but ``cap`` is public.
    cap: LimitSpec = field(init=False, repr=False, compare=False)
    #: Whether the declaration says, with ``by=None``, that all jobs share the key.
    _is_explicitly_shared: bool = field(default=False, init=False, repr=False, compare=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "_is_explicitly_shared", self.by is None)
        if self.by is _NOT_GIVEN:
            object.__setattr__(self, "by", None)
        if callable(self.key):
            hint = 'use Limit("tenant:*", 2, by=function), whose function returns the part for *'
            raise InvalidOption("limit", self.key, hint)
        _validate_limit_key(self.key)
        if is_pattern(self.key) != (self.by is not None):
            hint = "end the key with * and pass by=, or do neither"
            raise InvalidOption("limit", self.key, hint)
        self._check_until()
        if self.number is None and self.rate is None:
            raise InvalidOption("limit", self.number, "pass a number, a rate=, or both")
        if self.number is not None and (
            type(self.number) is not int or not 1 <= self.number <= MAX_CONCURRENCY_LIMIT
        ):
            hint = f"must be an integer from 1 to {MAX_CONCURRENCY_LIMIT:,}"
            raise InvalidOption("limit", self.number, hint)
        rate = self._parse_rate()
        object.__setattr__(self, "strict", is_strict(rate))
        object.__setattr__(self, "cap", LimitSpec(self.number, rate))

    def _check_until(self) -> None:
        if self.until not in ("returned", "finished"):
            raise InvalidOption("until", self.until, 'must be "returned" or "finished"')
        if not is_kept(self):
            return
        if self.rate is not None:
            hint = "applies only to a number: give the rate a Limit with a key of its own"
            raise InvalidOption("until", self.until, hint)
        if self.number is None:
            raise InvalidOption(
                "until", self.until, "needs the number of jobs that may be under way"
            )
        join_limit_keys([(self, self.key)])  # This raises if the key is too long to be stored.

    def _parse_rate(self) -> Rate | None:
        if self.strict is not None and type(self.strict) is not bool:
            raise InvalidOption("strict", self.strict, "must be True or False")
        if self.strict and self.rate is None:
            raise InvalidOption("strict", self.strict, "applies only to a rate: pass rate= too")
        rate = None if self.rate is None else Rate.parse(self.rate, strict=bool(self.strict))
        if rate is not None and self.strict is None and not rate.strict:
            raise InvalidOption("strict", None, f"is required with a rate. {STRICT_CHOICE_HINT}")
        margin = as_duration(self.margin, option="margin", maximum=MAX_MARGIN)
        if is_strict(rate):
            return replace(rate, margin=margin)
        if margin:
            hint = "applies only to a strict rate: pass rate= and strict=True too"
            raise InvalidOption("margin", self.margin, hint)
        return rate

    @property
    def numbers(self) -> str:
        """The concurrency limit and the rate limit, as text for a message."""
        text = " and ".join(str(value) for value in self.cap if value is not None)
        if is_strict(self.cap.rate) and self.cap.rate.margin:
            return f"{text} (margin {self.cap.rate.margin.total_seconds():g} s)"
        return text

    def covers(self, key: str) -> bool:
        """Return whether a job's limit ``key`` matches this limit's key or pattern."""
        return key == self.key if self.by is None else key.startswith(self.key[:-1])

    def key_of(
        self, parameters: JobParameters, args: tuple[object, ...], kwargs: Mapping[str, object]
    ) -> str | None:
        """Return the limit key for a call with these arguments, or ``None``.

        Raises ``InvalidOption`` if the key is invalid.
        """
        if self.by is None:
            return self.key
        hint = "the value of by= must be a string, an integer, a UUID or None"
        name = key_value_to_string(
            "limit", parameters.evaluate_key_source(self.by, args, kwargs), hint=hint
        )
        return None if name is None else _validate_limit_key(f"{self.key[:-1]}{name}")


def is_kept(limit: Limit) -> bool:
    """Return whether jobs keep the slots of ``limit`` until they have finished."""
    return limit.until == "finished"


def check_limits(value: object, name: str) -> Limit | tuple[Limit, ...] | None:
    """Validate the ``limit`` option.

    Returns ``None``, one ``Limit``, or a tuple of several.
    """
    if value is None or isinstance(value, Limit):
        return value
    if not isinstance(value, list | tuple) or not all(isinstance(limit, Limit) for limit in value):
        raise InvalidOption(name, value, "must be a backwave.Limit(key, number), or a list of them")
    keys = [limit.key for limit in value]
    if len(keys) > MAX_LIMITS_PER_JOB:
        hint = f"must have at most {MAX_LIMITS_PER_JOB} limits, not {len(keys)}"
        raise InvalidOption(name, keys, hint)
    if len(keys) <= 1:
        return value[0] if value else None
    if len(kept := [limit.key for limit in value if is_kept(limit)]) > 1:
        raise InvalidOption(name, kept, 'can have only one limit with until="finished"')
    for inner, outer in permutations(value, 2):
        if conflict := _describe_limit_conflict(inner, outer):
            raise InvalidOption(name, inner.key, conflict)
    # This raises if the keys are too long to be stored together.
    join_limit_keys((limit, limit.key) for limit in value)
    return tuple(value)


def _describe_limit_conflict(inner: Limit, outer: Limit) -> str | None:
    """Return why one job type cannot have both limits, or ``None`` if it can."""
    if inner.key == outer.key:
        return "is listed twice: give each limit its own key"
    if outer.covers(inner.key) and outer.until != inner.until:
        return f"matches {outer.key!r}, which has another until=: use another key"
    pairs = zip(inner.cap, outer.cap, strict=True)
    # The pattern of ``outer`` matches the key of ``inner``, and has a number or a rate that
    # ``inner`` lacks.
    if outer.covers(inner.key) and any(
        inner_value is None and outer_value is not None for inner_value, outer_value in pairs
    ):
        return f"matches {outer.key!r}, whose values would apply to it too: use another key"
    return None


def limits_as_tuple(option: Limit | tuple[Limit, ...] | None) -> tuple[Limit, ...]:
    """Return the validated option ``limit`` as a tuple, which may be empty."""
    return (option,) if isinstance(option, Limit) else option or ()


def join_limit_keys(keys: Iterable[tuple[Limit, str | None]]) -> str | None:
    """Join a job's limit keys into the one string that is stored.

    Raises ``InvalidOption`` if that string is too long.
    """
    keys = list(keys)
    present_keys = [(limit.by is not None, key) for limit, key in keys if key is not None]
    fixed_keys = sorted(key for is_per_value, key in present_keys if not is_per_value)
    ordered_keys = [*fixed_keys, *(key for is_per_value, key in present_keys if is_per_value)]
    # Jobs that have the same first ``common`` keys sort together in the index. Those are the fixed
    # keys, or the first key if none is fixed.
    stored = join_keys(ordered_keys, common=len(fixed_keys) or 1)
    # A slot request tells the claim that the job has yet to take its slot of a kept limit.
    for limit, key in keys:
        if stored is not None and key is not None and is_kept(limit):
            stored = add_slot_request(stored, key)
    if stored is not None and (excess := len(stored) - MAX_LIMIT_KEY_CHARS) > 0:
        total_chars = sum(map(len, ordered_keys))
        hint = (
            f"these keys have {total_chars} characters in total, but only {total_chars - excess} "
            "fit: shorten them"
        )
        raise InvalidOption("limit", ordered_keys, hint)
    return stored


def compute_limit_key(
    limits: Iterable[Limit],
    parameters: JobParameters,
    args: tuple[object, ...],
    kwargs: Mapping[str, object],
) -> str | None:
    """Return the limit key to store for a job with these arguments.

    Raises ``InvalidOption``.
    """
    return join_limit_keys((limit, limit.key_of(parameters, args, kwargs)) for limit in limits)


def match_stored_keys_to_limits(limits: Sequence[Limit], stored: str | None) -> dict[str, str]:
    """Match a job's ``stored`` limit keys to ``limits``.

    The result maps each limit's key or pattern to the stored key that belongs to it.
    """
    key_by_pattern: dict[str, str] = {}
    # A key belongs to the limit that matches it most closely and has no key yet.
    most_specific_first = sorted(limits, key=lambda limit: (limit.by is not None, -len(limit.key)))
    for key in job_limit_keys(stored):
        for limit in most_specific_first:
            if limit.key not in key_by_pattern and limit.covers(key):
                key_by_pattern[limit.key] = key
                break
    return key_by_pattern


def _validate_limit_key(key: object) -> str:
    checked_key = check_key("limit", key, max_chars=MAX_LIMIT_KEY_CHARS)
    if parse_queue_key(checked_key) is not None:
        hint = 'set BACKWAVE["LIMITS"] to limit a queue, or use another key'
        raise InvalidOption("limit", checked_key, hint)
    if parse_slot_key(checked_key) is not None:
        raise InvalidOption("limit", checked_key, "has a reserved prefix: use another key")
    return checked_key
