"""Operator actions on limits, holds and windows."""

from collections.abc import Mapping
from datetime import datetime
from typing import Unpack

from backwave_django.conf import get_config
from backwave_django.core import bounds
from backwave_django.core.actions import Actor
from backwave_django.core.errors import InvalidOption, InvalidOptionType
from backwave_django.core.limits.keys import (
    PATTERN_SOURCE,
    LimitChange,
    LimitSpec,
    LimitTable,
    parse_queue_key,
    queue_key,
)
from backwave_django.core.limits.rates import Rate, is_strict, parse_stored_rate
from backwave_django.core.settings.validators import integer_validator
from backwave_django.jobs.declare.registry import declared_limits
from backwave_django.models import Limit, Queue
from backwave_django.operations.arguments import to_actor, to_time, validate_queue_name
from backwave_django.store import default_store
from backwave_django.store.pooled import releases_pooled_connection


@releases_pooled_connection
def set_limit(
    key: str,
    *,
    actor: Actor | str,
    reason: str = "",
    now: datetime | None = None,
    **change: Unpack[LimitChange],
) -> bool:
    """Limit how many jobs run at the same time (``number``), start in a period (``rate``), or both.

    ``key`` is a limit key, a pattern like ``tenant:*``, or ``queue:NAME`` for a queue. A
    value that is not given does not change. ``None`` removes the operators' limit: the declared
    one applies again, if any. Returns whether anything has changed. Only a change gets an entry in
    the audit log.

    ``strict`` says whether the operators' rate is strict. Raises ``InvalidOption`` if there is no
    such rate, and for ``strict=False`` if it overrides a strict rate.

    >>> backwave.operations.set_limit("tenant:42", number=2, rate="10/minute", actor="maria")
    True
    """
    actor = to_actor(actor, reason)
    now = to_time(now)
    _validate_limit_change(change)
    key = _validate_limit_key(key, is_removal=all(value is None for value in change.values()))
    _check_override_of_strict_rate(key, change)
    has_changed = default_store().set_limit(key, actor=actor, now=now, **change)
    default_store().warn_of_unknown_limit_key(key, actor)
    return has_changed


@releases_pooled_connection
def lift_hold(
    key: str, *, actor: Actor | str, reason: str = "", now: datetime | None = None
) -> bool:
    """End the hold on a limit key, so that its jobs can start.

    After an outage, the jobs start at full speed, and those that have met the outage become due.
    Returns whether the key was on hold, or in the slow minute after a hold for an outage.

    >>> backwave.operations.lift_hold("tenant:42", actor="maria")
    False
    """
    actor = to_actor(actor, reason)
    now = to_time(now)
    return default_store().lift_hold(
        _validate_limit_key(key, is_removal=True), actor=actor, now=now
    )


@releases_pooled_connection
def open_queue(
    queue: str,
    window: str | None,
    *,
    actor: Actor | str,
    reason: str = "",
    now: datetime | None = None,
) -> None:
    """Set the hours in which ``queue`` is open: a window, or ``always``.

    ``None`` removes the operators' window: the settings apply again. Running jobs continue.

    >>> backwave.operations.open_queue("default", "always", actor="maria")
    """
    actor = to_actor(actor, reason)
    now = to_time(now)
    rows_with_window = Queue.objects.filter(pk=queue, window__isnull=False)
    queue = validate_queue_name(queue, existing_rows=rows_with_window if window is None else None)
    default_store().set_window(queue, window, actor=actor, now=now)
    default_store().warn_of_unknown_queue(queue, actor)


def _validate_limit_key(key: str, *, is_removal: bool) -> str:
    queue = parse_queue_key(key)
    if queue is not None:
        queue = validate_queue_name(
            queue, existing_rows=Limit.objects.filter(pk=key) if is_removal else None
        )
        if queue.endswith("*"):
            raise InvalidOption("queue", queue, "must name one queue: * matches limit keys only")
        return queue_key(queue)
    if not key or len(key) > bounds.MAX_LIMIT_KEY_CHARS:
        raise InvalidOption("key", key, f"must have 1 to {bounds.MAX_LIMIT_KEY_CHARS} characters")
    return key


def _validate_limit_change(change: Mapping[str, object]) -> None:
    if unknown := change.keys() - LimitChange.__annotations__.keys():
        name = min(unknown)
        raise InvalidOptionType(
            name, change[name], "is not an option; pass number=, rate= or strict="
        )
    if (number := change.get("number")) is not None:
        integer_validator(minimum=0, maximum=bounds.MAX_CONCURRENCY_LIMIT)(number, "number")


def _check_override_of_strict_rate(key: str, change: LimitChange) -> None:
    """Check a change to a limit against any strict rate that it overrides.

    Raises ``InvalidOption`` if they conflict.
    """
    rate = change.get("rate")
    strict = change.get("strict")
    if rate is None and strict is not False:
        return  # The change neither sets a rate nor turns strictness off.
    if (reason := _explain_inherited_strict_rate(key)) is None:
        return
    if strict is False:
        raise InvalidOption("strict", strict, reason)
    # The new rate will be strict too. This raises an error if it is one that cannot be.
    Rate.parse(str(rate), strict=True)


def _explain_inherited_strict_rate(key: str) -> str | None:
    """Explain why any rate that an operator sets for ``key`` is strict, and how to change that.

    Returns ``None`` if the key inherits no strict rate.
    """
    declared = declared_limits().limits
    for name in declared.iter_matching_keys(key):
        if is_strict(declared.by_key[name].rate):
            if parse_queue_key(key) is None:
                return f"the code declares a strict rate for {name}: pass strict=False there"
            return 'BACKWAVE["LIMITS"] declares a strict rate: set "STRICT": False there'
    rows = Limit.objects.using(get_config().database).filter(source=PATTERN_SOURCE).exclude(pk=key)
    patterns = LimitTable(
        {row.key: LimitSpec(row.limit, parse_stored_rate(row.rate)) for row in rows}
    )
    for name in patterns.iter_matching_keys(key):
        if is_strict(patterns.by_key[name].rate):
            return f"the pattern {name} makes this rate strict: change the rate of the pattern"
    return None
