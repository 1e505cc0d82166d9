"""How an exception group ends an attempt.

``asyncio.TaskGroup`` wraps every exception of its tasks in a group. That includes the *control
exceptions*, such as ``Snooze`` and ``GiveUp``, which are not errors, but say how the attempt ends.
If a group has only those, this module picks the one that is raised in place of the group.

``Snooze`` and ``RetryAfter`` can also ask for a hold on a limit key, and no hold may get lost. So
if no single exception can stand for all holds, the group stays whole, and fails the attempt.
"""

from asyncio import CancelledError
from collections.abc import Iterator
from datetime import datetime

from backwave_django.core.signals import (
    AttemptSignal,
    Cancelled,
    DelaySignal,
    GiveUp,
    Released,
    RetryAfter,
    Snooze,
    Suspended,
)

_CONTROL_EXCEPTIONS = (AttemptSignal, Cancelled, Suspended, CancelledError)


def iter_leaf_exceptions(error: BaseException) -> Iterator[BaseException]:
    """Yield the exceptions in an exception group, at any depth.

    If ``error`` is not a group, this yields ``error`` itself.
    """
    pending = [error]
    while pending:
        exception = pending.pop()
        # This checks the type, because ``isinstance`` reads ``__class__``, which may raise.
        if issubclass(type(exception), BaseExceptionGroup):
            pending.extend(reversed(exception.exceptions))  # type: ignore[attr-defined]
        else:
            yield exception


def find_control_exception(
    group: BaseExceptionGroup[BaseException], *, now: datetime
) -> BaseException | None:
    """Return the control exception in ``group``, such as ``Snooze``, that ends the attempt.

    Returns ``None`` if the group as a whole must fail the attempt, as when it has a real error.
    """
    exceptions = list(iter_leaf_exceptions(group))
    if not all(isinstance(exception, _CONTROL_EXCEPTIONS) for exception in exceptions):
        return None
    # The longest hold is sorted first. Of two equally long ones, that for an outage comes first.
    with_hold = [
        exception
        for exception in exceptions
        if isinstance(exception, DelaySignal) and exception.hold is not None
    ]
    with_hold.sort(key=lambda exception: (exception.wait_from(now), exception.outage), reverse=True)
    # The loop at the end of this function prefers these types to the exception with the longest
    # hold, so that hold would be lost.
    overriding_types: tuple[type[BaseException], ...] = (GiveUp,)
    if with_hold and isinstance(with_hold[0], Snooze):
        overriding_types += (RetryAfter, Suspended)
    is_overruled = any(isinstance(exception, overriding_types) for exception in exceptions)
    # One exception can stand for all holds only if it wins, and covers each of them.
    covers_all_holds = all(_covers_hold(with_hold[0], other) for other in with_hold)
    if with_hold and (is_overruled or not covers_all_holds):
        return None  # The group fails the attempt as a whole, so that each hold begins.
    exceptions = [*with_hold, *exceptions]
    # A job that gives up must not run again. A release keeps the job, unlike a cancellation.
    for exception_type in (GiveUp, Released, Cancelled, RetryAfter, Suspended, Snooze):
        for exception in exceptions:
            if isinstance(exception, exception_type):
                return exception
    return None


def _covers_hold(longest: DelaySignal, other: DelaySignal) -> bool:
    """Return whether the hold of ``longest`` does all that the hold of ``other`` would."""
    return longest.hold == other.hold and (longest.outage or not other.outage)
