"""Validates the options of a schedule with ``each``, as far as that needs no model."""

import inspect
from collections.abc import Callable, Sequence
from typing import Any, Final

from django.db.models import F, Manager, QuerySet
from msgspec import Struct

from backwave_django.core.durations import as_duration
from backwave_django.core.errors import InvalidOption
from backwave_django.core.schedules.row_runs import SECOND, SECONDS_PER_DAY, Timing
from backwave_django.core.schedules.rules import MAX_INTERVAL, format_interval

_DEFAULT_LOOK: Final = 60


class RowOptions(Struct, frozen=True, kw_only=True):
    """The validated options. ``every`` is the schedule's interval, or with ``at`` that of walks."""

    each: Callable[..., Any]
    takes_time: bool
    at: str
    zone_field: str
    fields: tuple[str, ...]
    timing: Timing
    every: object

    @property
    def polls(self) -> bool:
        """Whether the rows have their own times, so that walks must look for them."""
        return bool(self.at or self.zone_field)


def parse_row_options(cron: object, *, each: object, **given: Any) -> RowOptions:
    """Return the options of ``schedule`` that concern rows. Raises ``InvalidOption``."""
    function = _check_function(each)
    every, timezone = given["every"], given["timezone"]
    options = RowOptions(
        each=function,
        takes_time=_takes_time(function),
        at=_check_at(given.get("at")),
        zone_field=timezone.name if isinstance(timezone, F) else "",  # type: ignore[attr-defined]
        fields=_check_fields(given.get("fields", ())),
        timing=_parse_timing(given),
        every=_DEFAULT_LOOK if every is None and "at" in given else every,
    )
    if options.at:
        _refuse_options_of_ticks(options, cron=cron, given=given)
    elif options.zone_field and every is not None:
        is_daily = not _to_seconds(given, "every") % SECONDS_PER_DAY
        if not (is_daily and given["start_at"]):
            hint = "changes nothing for this interval: use a cron expression, or remove it"
            raise InvalidOption("timezone", timezone, hint)
    timing = options.timing
    if options.polls and 0 < timing.within < 2 * timing.look:
        option = "within" if "within" in given else "before"
        hint = (
            f"must be at least twice the time between looks, which come every "
            f"{format_interval(timing.look * SECOND)}: make it longer"
        )
        raise InvalidOption(
            option, given[option], hint + (", or pass a shorter every=" * bool(options.at))
        )
    return options


def _check_function(each: object) -> Callable[..., Any]:
    if callable(each) and not isinstance(each, type | Manager | QuerySet):
        return each
    # The ``repr`` of a queryset would run it.
    shown = each.__name__ if isinstance(each, type) else type(each).__name__
    hint = "must be a function that returns a queryset: pass each=lambda: Shop.objects.filter(...)"
    raise InvalidOption("each", shown, hint)


def _takes_time(function: Callable[..., Any]) -> bool:
    signature = inspect.signature(function)
    for arguments in ((), (None,)):
        try:
            signature.bind(*arguments)
        except TypeError:
            continue
        return bool(arguments)
    raise InvalidOption("each", function, "must take no argument, or only the time of the run")


def _check_at(at: object) -> str:
    if at is None or (isinstance(at, str) and at.isidentifier()):
        return at or ""
    hint = 'must name a datetime or date field, as in at="starts_at": for a time of day, use cron'
    raise InvalidOption("at", at, hint)


def _check_fields(fields: object) -> tuple[str, ...]:
    is_list = isinstance(fields, Sequence) and not isinstance(fields, str)
    if is_list and isinstance(fields, Sequence) and all(isinstance(name, str) for name in fields):
        return tuple(fields)
    raise InvalidOption("fields", fields, 'must be a list of names, such as ["practice_id"]')


def _parse_timing(given: dict[str, Any]) -> Timing:
    before, after, within, spread = (
        _to_seconds(given, option) for option in ("before", "after", "within", "spread")
    )
    if "at" not in given:
        if before or after:
            option = "before" if before else "after"
            raise InvalidOption(option, given[option], 'needs a field: pass at="starts_at" too')
        return Timing(within=within, spread=spread)
    if before and after:
        raise InvalidOption("after", given["after"], "cannot be combined with before: pass one")
    if not (within or before):
        hint = (
            "is required with at=, so that a new schedule does not run for all past rows: say how "
            'late a run may start, as in within="1 day"'
        )
        raise InvalidOption("within", None, hint)
    look = _to_seconds(given, "every") or _DEFAULT_LOOK
    return Timing(after - before, within or before, spread, look)


def _to_seconds(given: dict[str, Any], option: str) -> int:
    """Return a duration in whole seconds, or 0 if it is not given."""
    if given.get(option) is None:
        return 0
    duration = as_duration(given[option], option=option)
    if not SECOND <= duration <= MAX_INTERVAL:
        hint = "must be from one second to ten years: for none, leave it out"
        raise InvalidOption(option, given[option], hint)
    return duration // SECOND


def _refuse_options_of_ticks(options: RowOptions, *, cron: object, given: dict[str, Any]) -> None:
    if cron is not None:
        hint = "cannot be combined with at=: for a time of day, shift a date with before= or after="
        raise InvalidOption("cron", cron, hint)
    if given["catch_up"] is not None:
        hint = "cannot be combined with at=: say how late a run may start with within="
        raise InvalidOption("catch_up", given["catch_up"], hint)
    if given["no_overlap"]:
        hint = "cannot be combined with at=: give the job type a Limit with concurrency=1 and by="
        raise InvalidOption("no_overlap", given["no_overlap"], hint)
    if options.takes_time:
        hint = "takes no argument with at=, because each row has its own time: remove the parameter"
        raise InvalidOption("each", options.each, hint)
