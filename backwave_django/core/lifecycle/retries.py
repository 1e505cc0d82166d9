"""Retry policies: how often a failed job is tried again, and after which delays.

They use exponential backoff, with jitter that is derived from the job's ID and the attempt. The
same attempt always waits equally long, so a replay of the same events gives the same decisions.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from functools import lru_cache, update_wrapper
from math import log
from typing import TYPE_CHECKING, NamedTuple
from uuid import UUID
from zlib import crc32

from msgspec import Struct, field

from backwave_django import api_suggestions
from backwave_django.core.durations import MIN_POSITIVE_DURATION, format_exact_duration
from backwave_django.core.errors import InvalidOption, InvalidOptionType
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.settings.fields import DerivedDefault, SettingsSection, setting
from backwave_django.core.settings.validators import (
    allow_none,
    duration_validator,
    integer_validator,
    number_validator,
)

#: The count is kept in a small integer column.
MAX_ATTEMPTS = 32_000
_validate_age = allow_none(duration_validator(minimum=MIN_POSITIVE_DURATION))


def _default_attempts(retry: Retry) -> int:
    return MAX_ATTEMPTS if _validate_age(retry.max_age, "max_age") else 8


def _maximum_delay_problem(retry: Retry) -> str:
    if retry.maximum >= retry.initial:
        return ""
    return f"the initial delay ({format_exact_duration(retry.initial)}) or more"


@dataclass(frozen=True)
class Retry(SettingsSection):
    """A retry policy: the number of attempts, and exponential backoff with jitter between them.

    * ``max_attempts`` is the number of attempts, including the first one. It defaults to 8, or
      with ``max_age``, to the maximum of 32,000.
    * ``initial`` is the delay before the first retry. Each later delay is ``multiplier`` times the
      previous one, up to ``maximum``.
    * ``jitter`` lengthens or shortens each delay by up to this fraction, from 0 to 1, so that jobs
      that failed together do not all retry together.
    * ``max_age`` keeps retrying for this long after the first failed attempt began. The last
      backoff is shortened to fit, but a ``RetryAfter`` that ends later dead-letters the job.
      Requeuing the job or saving a step resets its age along with its attempts. The age includes
      pauses and snoozes, and is checked only after a failure, so it does not replace a deadline.

    Durations are a ``timedelta``, a number of seconds or a string such as ``"3 days"``. The delays
    also apply after a timeout, and if the job's ``retry_delay`` function raises.

    An ``ExceptionGroup`` is retried only if all its exceptions allow it, unless ``retry_on`` or
    ``give_up_on`` names the group's class. ``GiveUp`` in a group always applies, whereas
    ``Snooze``, ``RetryAfter`` and ``Cancelled`` apply only if no other task has failed.

    >>> policy = backwave.Retry(max_attempts=3, initial=60)
    >>> len(divide.options(retry=policy).enqueue(1, 0).wait(3600).history().attempts)
    3
    """

    max_attempts: int = setting(
        integer_validator(maximum=MAX_ATTEMPTS),
        DerivedDefault(_default_attempts, "8, or 32,000 with `MAX_AGE`"),
        meaning="The maximum number of attempts, including the first.",
    )
    initial: timedelta = setting(
        duration_validator(), timedelta(seconds=10), meaning="The delay before the first retry."
    )
    multiplier: float = setting(
        number_validator(minimum=1),
        3.0,
        meaning="The exponential backoff factor: each delay is this many times the previous one.",
    )
    maximum: timedelta = setting(
        duration_validator(),
        timedelta(hours=1),
        rule=_maximum_delay_problem,
        meaning="The longest delay between attempts.",
    )
    jitter: float = setting(
        number_validator(minimum=0, maximum=1),
        0.1,
        meaning=(
            "The fraction, from 0 to 1, by which each delay is randomly lengthened or shortened."
        ),
    )
    max_age: timedelta | None = setting(
        _validate_age,
        None,
        meaning="How long to keep retrying after the first failed attempt began.",
    )

    if TYPE_CHECKING:
        # Waits may be passed as seconds, but are always read as a timedelta.
        def __init__(
            self,
            max_attempts: int = ...,
            initial: timedelta | float | str = ...,
            multiplier: float = ...,
            maximum: timedelta | float | str = ...,
            jitter: float = ...,
            *,
            max_age: timedelta | float | str | None = ...,
        ) -> None: ...

    else:

        def __new__(cls, *args: object, **options: object) -> Retry:
            """Refuse an unknown option with advice, which the generated ``__init__`` lacks."""
            if unknown := options.keys() - cls.__dataclass_fields__.keys():
                name = min(unknown)
                hint = api_suggestions.unknown_option_hint(
                    name, cls.__dataclass_fields__, api_suggestions.RETRY_OPTION_SUGGESTIONS
                )
                raise InvalidOptionType(name, options[name], hint)
            given = dict(zip(cls.__dataclass_fields__, args, strict=False)) | options
            # In other queues, None means "forever", so it must not quietly select the default.
            if given.get("max_attempts", ...) is None and not given.get("max_age"):
                hint = f"must be an integer from 1 to {MAX_ATTEMPTS:,}, unless you pass max_age"
                raise InvalidOptionType("max_attempts", None, hint)
            return super().__new__(cls)

    def __post_init__(self) -> None:
        try:
            super().__post_init__()
        except InvalidOption as error:
            # A number or a duration is just invalid. Any other value counts as the wrong type.
            if isinstance(error.value, int | float | timedelta):
                raise
            raise InvalidOptionType(error.option, error.value, error.hint) from None

    def delay(self, *, job_id: UUID, attempt: int) -> timedelta:
        """Return the delay after ``attempt`` (1 is the first) of this job."""
        # The maximum leaves room for the jitter. Otherwise half of all long waits would be equal.
        seconds = self.maximum.total_seconds() / (1 + self.jitter)
        initial_seconds = self.initial.total_seconds()
        exponent = attempt - 1
        if not initial_seconds:
            seconds = 0.0
        # By logarithms, since the power itself may be more than a float or a timedelta holds.
        elif exponent * log(self.multiplier) < log(seconds / initial_seconds):
            seconds = initial_seconds * self.multiplier**exponent
        # This lies between -1 and 1.
        jitter_factor = 2 * _jitter_fraction(job_id, attempt) - 1
        jittered = seconds * (1 + self.jitter * jitter_factor)
        return min(timedelta(seconds=jittered), self.maximum)

    def encode(self) -> str:
        """Return the policy as a short string, which is stored with a lease."""
        return _encode_policy_cached(self)

    @staticmethod
    @lru_cache(maxsize=1024)
    def decode(text: str, *, instead: Retry | None = None) -> Retry:
        """Parse a policy that ``encode`` wrote. Extra numbers from a newer release are ignored.

        An unreadable string gives ``instead``, or else the default policy, because each job has to
        end somehow.
        """
        try:
            attempts, initial, multiplier, maximum, jitter, *rest = text.split(";")
            return Retry(
                max_attempts=int(attempts),
                initial=timedelta(seconds=float(initial)),
                multiplier=float(multiplier),
                maximum=timedelta(seconds=float(maximum)),
                jitter=float(jitter),
                max_age=timedelta(seconds=float(rest[0])) if rest and rest[0] else None,
            )
        except ValueError, OverflowError:
            return instead or Retry()


# ``inspect.signature`` reads ``__new__`` first, and would show editors none of the parameters.
update_wrapper(Retry.__new__, Retry.__init__, assigned=())


@lru_cache(maxsize=1024)
def _encode_policy_cached(policy: Retry) -> str:
    age = "" if policy.max_age is None else f";{policy.max_age.total_seconds()!r}"
    return (
        f"{policy.max_attempts};{policy.initial.total_seconds()!r};{policy.multiplier!r};"
        f"{policy.maximum.total_seconds()!r};{policy.jitter!r}{age}"
    )


class RetryDecision(NamedTuple):
    """The retry decision after a failure.

    - ``final``: there will be no further attempt.
    - ``gave_up``: the job ends even if attempts are left.
    - ``retry_after``: a wait that replaces the policy's.
    """

    final: bool
    gave_up: bool = False
    retry_after: timedelta | None = None


class RetryPolicies(Struct, frozen=True):
    """A pump's retry policies: ``own`` by job name, and the group's ``default`` for the rest.

    ``at_most_once`` names the job types whose functions must not start a second time by themselves.
    """

    default: Retry = field(default_factory=Retry)
    own: Mapping[str, Retry] = field(default_factory=dict)
    at_most_once: frozenset[str] = frozenset()

    def policy_for(
        self, wire_name: str, *, own_retry: str | None = None, own_attempts: int | None = None
    ) -> Retry:
        """Return the policy for a job of the type ``wire_name``.

        ``own_retry`` (as ``Retry.encode`` writes it) and ``own_attempts`` were set for this single
        job. They take precedence over those of its type and of the group.
        """
        policy = self.own.get(wire_name, self.default)
        if own_retry is not None:
            policy = Retry.decode(own_retry, instead=policy)
        if own_attempts is None or not 1 <= own_attempts <= MAX_ATTEMPTS:
            return policy
        return replace(policy, max_attempts=own_attempts)


class RetryPlan(NamedTuple):
    """The ``delay`` before a failed job's next attempt, which is ``None`` if it gets none.

    Under a ``max_age``, the job's age counts from ``since``, and it is retried ``until`` then.
    """

    delay: timedelta | None
    since: datetime | None = None
    until: datetime | None = None

    def due_at(self, now: datetime) -> datetime | None:
        """Return when the next attempt is due, if there is one."""
        return None if self.delay is None else now + self.delay


def plan_retry(
    job: LeasedJob,
    *,
    started_at: datetime,
    failed_at: datetime,
    retry_after: timedelta | None = None,
) -> RetryPlan:
    """Apply the job's policy to its failed attempt. ``retry_after`` replaces the backoff."""
    policy = Retry.decode(job.retry)
    is_last = job.attempt >= policy.max_attempts
    if retry_after is None:
        delay = policy.delay(job_id=job.job_id, attempt=job.attempt)
    else:
        delay = max(retry_after, timedelta(0))
    if policy.max_age is None:
        return RetryPlan(None if is_last else delay)
    if job.spent and job.retrying_since:
        since = job.retrying_since
    else:
        # This is the first failure, so the job's age starts here. If the attempt has saved
        # progress, it starts at the attempt's end: hours of work are not hours of failing.
        since = failed_at if job.has_progressed else started_at
    until = since + policy.max_age
    time_left = until - failed_at
    is_too_late = failed_at >= until or (retry_after is not None and delay > time_left)
    return RetryPlan(None if is_last or is_too_late else min(delay, time_left), since, until)


def _jitter_fraction(job_id: UUID, attempt: int) -> float:
    """Return a number from 0 to 1 that is always the same for this job and attempt."""
    return crc32(job_id.bytes + attempt.to_bytes(4, "big")) / 2**32
