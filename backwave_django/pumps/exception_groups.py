"""How an exception group ends an attempt.

A task group wraps every exception of its tasks, including the exceptions that decide how an attempt
ends.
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

_SIGNALS = (AttemptSignal, Cancelled, Suspended, CancelledError)


def leaves(error: BaseException) -> Iterator[BaseException]:
    """Yield the exceptions in an exception group at any depth, or ``error`` if it is no group."""
    left = [error]
    while left:
        each = left.pop()
        # This asks the type, because ``isinstance`` reads ``__class__``, which may raise.
        if issubclass(type(each), BaseExceptionGroup):
            left.extend(reversed(each.exceptions))  # type: ignore[attr-defined]
        else:
            yield each


def signal_of(group: BaseExceptionGroup[BaseException], *, now: datetime) -> BaseException | None:
    """Return the control exception in ``group``, such as ``Snooze``, that ends the attempt.

    Returns ``None`` if the group as a whole must fail the attempt, as when it has a real error.
    """
    found = list(leaves(group))
    if not all(isinstance(each, _SIGNALS) for each in found):
        return None
    held = [each for each in found if isinstance(each, DelaySignal) and each.hold is not None]
    held.sort(key=lambda each: each.wait_from(now), reverse=True)
    # These would take precedence over the longest hold, which would then be lost.
    stronger = GiveUp | RetryAfter | Suspended if held and isinstance(held[0], Snooze) else GiveUp
    is_overruled = any(isinstance(each, stronger) for each in found)
    if any(is_overruled or each.hold != held[0].hold for each in held):
        return None  # The group fails the attempt as a whole, so that each hold begins.
    found = [*held, *found]
    # A job that gives up must not run again. A release keeps the job, unlike a cancellation.
    for kind in (GiveUp, Released, Cancelled, RetryAfter, Suspended, Snooze):
        for each in found:
            if isinstance(each, kind):
                return each
    return None
