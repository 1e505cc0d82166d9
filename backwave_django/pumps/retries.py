"""Whether and when a failed attempt is retried, according to its job type.

If neither the job nor its type gives a delay, the driver uses the retry policy's.

A job can ask for a delay by raising ``RetryAfter`` or ``Snooze``. With ``hold=``, that signal also
names one of the job's limits, under which no job is to start meanwhile. This module finds the job's
key for that limit, such as ``customer:7`` for ``customer:*``.
"""

from datetime import datetime, timedelta
from typing import cast

from backwave_django.core.durations import as_delay_or_zero
from backwave_django.core.errors import InvalidOption, JobTimedOut
from backwave_django.core.lifecycle.job import LeasedJob
from backwave_django.core.lifecycle.retries import RetryDecision, plan_retry
from backwave_django.core.limits.holds import HoldRequest
from backwave_django.core.limits.keys import job_limit_keys
from backwave_django.core.signals import DelaySignal, GiveUp, Suspended, asks_for_backoff
from backwave_django.jobs.declare.registry import AnyJobType, registry
from backwave_django.jobs.enqueue.limits import Limit, match_stored_keys_to_limits
from backwave_django.jobs.runtime.carried import warn_if_key_ignores_carried_values
from backwave_django.pumps.exception_groups import iter_leaf_exceptions
from backwave_django.pumps.reporting.variables import log_error_without_secrets


def decide_retry(
    error: BaseException,
    *,
    job: LeasedJob,
    job_type: AnyJobType | None,
    started_at: datetime,
    now: datetime,
) -> RetryDecision:
    """Return whether and when to retry ``job`` after ``error``.

    ``job_type`` is ``None`` for an error outside the job function. ``GiveUp`` and ``RetryAfter``
    from the job function override the retry rules of its type.

    The delay comes from the first of these that gives one: the signal that the job has raised, the
    type's ``retry_delay`` function, and the retry policy. In the last case, the decision has no
    ``retry_after``.
    """
    # ``followers`` are the other jobs in a call with ``batch``. A failure of such a call is never
    # final, because it may be the fault of any one of its jobs.
    is_alone = not job.followers
    if not _can_retry(error, job=job, job_type=job_type):
        return RetryDecision(final=is_alone, gave_up=True)
    delay = None
    # A ``Retry-After`` header that asks for no wait is ignored, so the policy's backoff applies.
    if isinstance(error, DelaySignal) and not asks_for_backoff(error, now=now):
        delay = error.wait_from(now)
    plan = plan_retry(job, started_at=started_at, failed_at=now, retry_after=delay)
    has_next_attempt = plan.delay is not None
    if has_next_attempt and not isinstance(error, DelaySignal):
        delay = _compute_retry_delay(error, job=job, job_type=job_type)
        # The policy's ``max_age`` ends at ``plan.until``, and the retry must be due by then.
        if delay is not None and plan.until is not None:
            delay = min(delay, plan.until - now)
    return RetryDecision(final=is_alone and not has_next_attempt, retry_after=delay)


def collect_requested_limit_pauses(
    error: BaseException, *, job: LeasedJob, now: datetime
) -> tuple[tuple[HoldRequest, ...], InvalidOption | None]:
    """Return the holds that the signals in ``error`` request.

    The second value is an error if ``hold`` names a limit that the job does not have.
    """
    # ``isinstance`` would read the exception's ``__class__``, which may raise.
    signals = [leaf for leaf in iter_leaf_exceptions(error) if issubclass(type(leaf), DelaySignal)]
    keys = map_limits_to_keys(job) if signals else {}
    holds = []
    invalid_hold = None
    for signal in cast("list[DelaySignal]", signals):
        if isinstance(signal.hold, str) and signal.hold in keys:
            key = keys[signal.hold]
            # Nothing is held if the limit exempts this job, or if the header asks for no wait.
            if key and not asks_for_backoff(signal, now=now):
                holds.append(HoldRequest(key, signal.wait_from(now), signal.outage))
                # A key that is not the limit's own has been computed by its ``by`` function. Unless
                # that key names the job's tenant, the hold may stop other tenants' jobs too.
                if key not in {limit.key for limit in _get_declared_limits(job)}:
                    warn_if_key_ignores_carried_values(key, wire_name=job.wire_name, tags=job.tags)
        elif signal.hold is not None:
            hint = f"{describe_valid_limits(job)}; no key was held"
            invalid_hold = InvalidOption("hold", signal.hold, hint)
            invalid_hold.__cause__ = error
    return tuple(holds), invalid_hold


def map_limits_to_keys(job: LeasedJob) -> dict[str, str | None]:
    """Map each name for one of a job's limits to its key, or ``None`` if ``by`` exempts the job.

    For a job of customer 7, both ``customer:*`` and ``customer:7`` map to ``customer:7``.
    """
    limits = _get_declared_limits(job)
    # A name is the key of a declared limit, or one of the job's stored keys. Later entries win, so
    # ``None`` remains only for a limit under which the job has no key.
    return {
        **{limit.key: None for limit in limits},
        **{key: key for key in job_limit_keys(job.limit_key)},
        **match_stored_keys_to_limits(limits, job.limit_key),
    }


def describe_valid_limits(job: LeasedJob) -> str:
    """Return the hint for an argument that should have named one of the job's limits."""
    names = ", ".join(repr(limit.key) for limit in _get_declared_limits(job)) or "it has none"
    return f"must be the key of a limit of {job.wire_name} ({names})"


def _get_declared_limits(job: LeasedJob) -> tuple[Limit, ...]:
    job_type = registry.declared(job.wire_name)
    return () if job_type is None else job_type.limits


def _can_retry(error: BaseException, *, job: LeasedJob, job_type: AnyJobType | None) -> bool:
    """Return whether ``error`` allows another attempt.

    In an exception group, every exception must allow it.
    """

    def is_retryable(error_type: type[BaseException]) -> bool:
        # These exceptions say themselves whether the job is to run again, whatever its type says.
        if issubclass(error_type, GiveUp | DelaySignal | Suspended):
            return not issubclass(error_type, GiveUp)
        # The author's retry rules apply only to errors known to come from the job function. Any
        # other error is retried, unless the job is ``at_most_once``.
        return not job.at_most_once if job_type is None else job_type.retries(error_type)

    error_types = [type(leaf) for leaf in iter_leaf_exceptions(error)]
    # If ``retry_on`` or ``give_up_on`` lists the group's own class, that decides. Only a ``GiveUp``
    # in the group overrides it.
    if job_type is not None and job_type.names_group(type(error)):
        return is_retryable(type(error)) and not any(
            issubclass(error_type, GiveUp) for error_type in error_types
        )
    return all(map(is_retryable, error_types))


def is_final_timeout(job: LeasedJob, *, started_at: datetime | None, now: datetime) -> bool:
    """Return whether ``job`` gets no further attempt if its current attempt times out ``now``.

    A timeout has no exception to pass to ``decide_retry``, but its log line and its error report
    must also say whether the failure is final. ``started_at`` is ``None`` if it is not known.
    """
    if job.followers:  # As in ``decide_retry``, the failure of a batch call is never final.
        return False
    job_type = registry.declared(job.wire_name)
    retries = not job.at_most_once and (job_type is None or job_type.retries(JobTimedOut))
    return not retries or plan_retry(job, started_at=started_at or now, failed_at=now).delay is None


def _compute_retry_delay(
    error: BaseException, *, job: LeasedJob, job_type: AnyJobType | None
) -> timedelta | None:
    """Return the wait from the type's ``retry_delay``, or ``None`` to use the retry policy."""
    if job_type is None or job_type.retry_delay is None:
        return None
    try:
        delay = job_type.retry_delay(job.attempt, error)
        return None if delay is None else as_delay_or_zero(delay, option="retry_delay")
    except Exception as delay_error:
        message = "retry_delay of %s failed, using the retry policy"
        log_error_without_secrets(message, job.wire_name, error=delay_error, job=job)
        return None
