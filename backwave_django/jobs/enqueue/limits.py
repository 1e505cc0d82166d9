"""Limits in code: how many jobs run at the same time, and how many start in a period."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from uuid import UUID

from backwave_django.compat.limits import literal_key, translate_limit
from backwave_django.core.bounds import MAX_CAP, MAX_LIMIT_KEY_CHARS
from backwave_django.core.errors import InvalidOption
from backwave_django.core.limits.keys import Cap, is_pattern, own_key, queue_of
from backwave_django.core.limits.rates import Rate
from backwave_django.jobs.validators import as_name, check_key


@dataclass(frozen=True, slots=True)
class Limit:
    """At most ``number`` jobs under ``key`` run at the same time, on all pumps together.

    ``rate`` is how many may start in a period, such as ``"10/second"`` or ``"100/5 minutes"``,
    retries included. Give a number, a rate or both.

    A key with a ``*`` at its end makes a limit for each tenant, customer or host:
    ``Limit("tenant:*", 2, by=lambda tenant_id: tenant_id)``. ``by`` gets the arguments of each
    enqueue. The text, number or UUID that it returns takes the place of the ``*``; a job for which
    it returns ``None`` has no limit.

    Job types that share a key share its limit, and declare the same one. An operator's limit
    overrides it. Raises ``InvalidOption``.

    >>> @backwave.job("ping", limit=backwave.Limit("api", rate="2/minute"))
    ... def ping(): ...
    >>> handles = ping.enqueue_many([()] * 5)
    >>> harness.run_until_idle()
    2
    """

    key: str
    number: int | None = None
    rate: str | None = None
    by: Callable[..., str | int | UUID | None] | None = field(default=None, kw_only=True)
    cap: Cap = field(init=False, repr=False, compare=False)
    #: Whether the numbers belong to the job type, whatever its keys are.
    is_by_job_type: bool = field(default=False, init=False, repr=False)

    def __post_init__(self) -> None:
        for name, value in translate_limit(self.key, self.by).items():
            object.__setattr__(self, name, value)
        _validate_key(self.key)
        if is_pattern(self.key) != callable(self.by):
            hint = "end the key with * and pass a function as by=, or do neither"
            raise InvalidOption("limit", self.key, hint)
        if self.number is None and self.rate is None:
            raise InvalidOption("limit", self.number, "pass a number, a rate=, or both")
        if self.number is not None and (
            type(self.number) is not int or not 1 <= self.number <= MAX_CAP
        ):
            hint = f"must be a whole number from 1 to {MAX_CAP:,}"
            raise InvalidOption("limit", self.number, hint)
        rate = None if self.rate is None else Rate.parse(self.rate)
        object.__setattr__(self, "cap", Cap(self.number, rate))

    @property
    def numbers(self) -> str:
        """The number and the rate, in words."""
        return " and ".join(str(each) for each in self.cap if each is not None)

    def covers(self, stored: str | None) -> bool:
        """Return whether a job that is stored with this limit key counts against the limit."""
        key = own_key(stored)
        if key is None or self.by is None:
            return key == self.key
        return key.startswith(self.key[:-1])

    def key_of(self, args: tuple[object, ...], kwargs: Mapping[str, object]) -> str | None:
        """Return the key for one call. Raises ``InvalidOption`` if ``by`` returns a bad value."""
        if self.by is None:
            return self.key
        hint = "return a text, a whole number, a UUID or None from by="
        name = as_name("limit", self.by(*args, **kwargs), hint=hint)
        if name is not None and self.is_by_job_type:
            name = literal_key(name)
        return None if name is None else _validate_key(f"{self.key[:-1]}{name}")


def _validate_key(key: object) -> str:
    text = check_key("limit", key, cap=MAX_LIMIT_KEY_CHARS)
    if queue_of(text) is not None:
        hint = 'set BACKWAVE["LIMITS"] to limit a queue, or use another key'
        raise InvalidOption("limit", text, hint)
    return text
